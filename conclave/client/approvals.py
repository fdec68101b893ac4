"""Waits for the approval of a request, and releases it.

If a policy requires an approval (a control group), the server does not run a request. It *holds* the request, and responds
with a wrapping token. After the approval, unwrapping that token *releases* the request: it runs, and its response comes back.

The wait uses only the wrapping token, whose lookup fails until the approval. So it needs no rule in a policy, and spends no
use of the requester's token. OpenBao rejects that lookup with the same words whether the request is pending or gone.
"""

import math
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from conclave.client.api import Client
from conclave.client.errors import Held, NoResponse, Rejected, ServerError
from conclave.client.responses import HttpReply
from conclave.client.settings import Settings
from conclave.formats.backoff import backoff_seconds
from conclave.formats.durations import format_short
from conclave.formats.text import printable

ROUTES: Final = "sys/control-group/"
POLL_SECONDS_MAX: Final = 5.0
"""The pause between two lookups grows to this, because each lookup leaves records in the audit log."""
WITHDRAW_SECONDS_MAX: Final = 5.0
_OUTAGES: Final = frozenset({412, 429, 502, 503, 504})


class _Denied(ServerError):
    """An approver has denied the request."""


def wait_for_result(warn: Callable[[str], None], settings: Settings, held: Held) -> HttpReply:
    """Return the response of a request after its approval.

    If the wait ends without an approval or a denial, as by Ctrl-C, the request is withdrawn. Only this process has its
    wrapping token, so nobody could release it. Call this only on the main thread, because it sets a signal handler.

    Raises:
        ServerError: it was denied, has ended, or has failed.
    """
    info = held.response["wrap_info"]
    client = Client(settings).without_approvals().replaced(wrap_ttl="")
    which = {"accessor": info["accessor"]}
    # SIGTERM raises `SystemExit`, so that the request is withdrawn below. 128 + N is a shell's exit code for signal N.
    before = signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    try:
        warn(f"{held}\nWaiting for at most {format_short(info['ttl'])}.")
        return released(client, info["token"], warn, seconds_max=info["ttl"], is_conclave=held.is_from_conclave)
    except _Denied as error:  # Add who has denied it and why, if the server tells.
        with suppress(ServerError):
            denial = client.fetch("PUT", ROUTES + "request", which)["data"]["denial"]
            error.args = (printable(f"{error} by {denial['entity_name']}: {denial['reason'] or 'no reason given'}"),)
        raise
    except BaseException:
        with suppress(ServerError):  # it expires instead
            client.replaced(timeout_seconds=WITHDRAW_SECONDS_MAX, retries_max=0).write(ROUTES + "withdraw", which)
        raise
    finally:
        signal.signal(signal.SIGTERM, before)


def released(
    client: Client, token: str, warn: Callable[[str], None], *, seconds_max: float = math.inf, is_conclave: bool = False
) -> HttpReply:
    """Poll until the request of a wrapping token is approved, then unwrap the token, which runs the request.

    The polling continues through outages. But an unwrap that meets an outage may have run the request, and OpenBao would run
    it a second time. So the unwrap is only repeated if the server is known to be Conclave: from `is_conclave`, or from its
    message "needs further approval".

    Raises:
        ServerError: the request was denied, has ended, or has failed.
    """
    with_token = client.replaced(token=token, retries_max=0)
    body = {"token": token}
    deadline = time.monotonic() + seconds_max
    attempts = 0
    may_have_run = False  # whether an unwrap has met an outage
    outage = ""  # the last error of the present outage; only its first error is shown as a warning
    while time.monotonic() < deadline and (is_conclave or not may_have_run):
        is_approved = False  # True once the lookup has succeeded, so that an error is known to come from the unwrap
        try:
            with_token.replaced(wrap_ttl="").write("sys/wrapping/lookup", body)
            is_approved = True
            return with_token.request("PUT", "sys/wrapping/unwrap", body=body)
        except (NoResponse, Rejected) as error:
            if isinstance(error, NoResponse) or error.status in _OUTAGES:
                if is_approved:
                    may_have_run = True
                if not outage:
                    warn(f"Warning: {' '.join(str(error).split())}")
                outage = str(error)
            elif "its request was denied" in error.cause:
                raise _Denied("the request was denied") from None
            elif "needs further approval" in error.cause:
                is_conclave = True
                outage = ""
            elif is_approved or "wrapping token is not valid" not in error.cause:
                raise
            # Only a lookup that says "not valid" gets here. From Conclave, that means the request is gone. From OpenBao, it
            # may be pending. So with a server that is not known to be Conclave, the polling continues until the deadline.
            elif is_conclave:
                break
            elif seconds_max == math.inf:  # Without a deadline, a mistyped token would wait for ever.
                raise
        attempts += 1
        time.sleep(backoff_seconds(attempts, longest_seconds=POLL_SECONDS_MAX))
    if may_have_run:
        raise ServerError(f"the request was approved and may have run; check that before you send it again: {outage}")
    raise ServerError("the request has expired, was withdrawn or used, or has ended with its requester's token")
