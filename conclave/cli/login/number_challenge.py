"""Shows the number that a person must tap in Okta Verify, while the login waits for that."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from conclave.cli.command import Call
from conclave.client.errors import CommandError

POLL_SECONDS: Final = 1.0


@contextmanager
def showing_number(call: Call, path: str) -> Iterator[None]:
    """Poll `path` in the background until the block ends, and print each new number.

    `path` is the login's `auth/MOUNT/verify/NONCE`, which needs no token. Polling goes on after the first number, because
    a failover of the server causes a second push notification, with a number of its own.
    """
    client = call.client.replaced(token="", wrap_ttl="")
    ended = threading.Event()

    def watch() -> None:
        shown = None
        while not ended.wait(POLL_SECONDS):
            with suppress(CommandError):  # The login itself reports a server that fails.
                secret = client.read(path)
                if not secret or not isinstance(secret.data, dict):
                    continue
                number = secret.data.get("correct_answer")
                is_new = isinstance(number, int) and number != shown
                if is_new and not ended.is_set():  # The login may have ended during the read.
                    call.warn(f'In Okta Verify, tap the number "{number}"')
                    shown = number

    threading.Thread(target=watch, name="number challenge", daemon=True).start()
    try:
        yield
    finally:
        ended.set()
