"""The interface between HTTP and the core: the handler of requests, and a coroutine that waits for a response."""

import asyncio
import os
from collections.abc import Callable
from typing import Final, Protocol

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Request, Response
from conclave.sdk.errors import Unavailable

_IDS_PER_DRAW: Final = 128
_ID_LINE: Final = b"xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx\n"

_unused_ids: list[str] = []
os.register_at_fork(after_in_child=_unused_ids.clear)  # A forked process must not repeat its parent's ids.


class Handler(Protocol):
    """Serves requests: the core of a node, a worker, or a fake in a test."""

    def handle(self, request: Request, done: Callable[[Outcome], None], /) -> None:
        """Serve a request: `done` gets its outcome exactly once, either before this returns or later on the event loop."""


async def outcome_of(handler: Handler, request: Request) -> Outcome:
    """Return the outcome of a request. Cancelling the wait does not roll the request back."""
    future: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()

    def done(outcome: Outcome) -> None:
        if not future.done():
            future.set_result(outcome)
        elif isinstance(outcome, Response) and outcome.download is not None:
            outcome.download.close()  # the waiting caller is gone

    handler.handle(request, done)
    return await future


def too_late(seconds: int) -> Unavailable:
    """Return the rejection of a request that took too long; its effects, if any, remain."""
    return Unavailable(f"no response within {seconds} seconds; read before you repeat a write")


def new_request_id() -> str:
    """Return 128 random bits in the spelling of a UUID. They are drawn in bulk, so they must not serve as a secret."""
    while True:
        try:
            return _unused_ids.pop()
        except IndexError:
            # To format all ids at once, fill their lines with random hex digits. Then overwrite each column in which
            # `_ID_LINE` has a dash or the line break, in all lines with one assignment.
            lines = bytearray(os.urandom(_IDS_PER_DRAW * len(_ID_LINE) // 2).hex(), "ascii")
            for column, character in enumerate(_ID_LINE):
                if character in b"-\n":
                    lines[column :: len(_ID_LINE)] = bytes([character]) * _IDS_PER_DRAW
            _unused_ids.extend(lines.decode().splitlines())
