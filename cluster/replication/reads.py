"""Reads that wait for a leader's confirmation: all reads that arrive during one round share the next one.

In a round, this node requests a read index from the core, the core forwards that to the leader, and the leader confirms
it with a quorum. At most one round is in progress, and one is forming, so any number of reads takes at most two round
trips. If a round gets no response (lost message, new leader), its request is repeated with a new number. A response to
any of these numbers completes the round, because its reads had arrived before each of them.

Numbers start at a random value, so that a response to an earlier process of this node matches nothing.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from conclave.cluster.errors import ClusterError

RETRY_SECONDS: Final = 0.1


class _Round:
    """Reads that are confirmed together."""

    __slots__ = ("contexts", "requested_at", "waiting")

    def __init__(self, waiting: list[asyncio.Future[int]]) -> None:
        self.waiting = waiting
        self.contexts: set[int] = set()
        self.requested_at = 0.0


class ReadRounds:
    """The rounds of one node.

    Args:
        request_index: requests a read index from the core, with this number.
        clock: seconds, monotone.
        first_context: the first number; random.
    """

    def __init__(self, request_index: Callable[[int], None], clock: Callable[[], float], first_context: int) -> None:
        self._request_index = request_index
        self._clock = clock
        self._context = first_context
        self._forming: list[asyncio.Future[int]] = []
        self._outstanding: _Round | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether a round is in progress, which may need a `retry`."""
        return self._outstanding is not None

    def join(self) -> asyncio.Future[int]:
        """Wait for the next round; the result is the index up to which the state must be applied."""
        future: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._forming.append(future)
        return future

    def advance(self) -> None:
        """Start the forming round, if none is in progress."""
        if self._outstanding is None and self._forming:
            self._outstanding = _Round(self._forming)
            self._forming = []
            self._send(self._outstanding)

    def response_received(self, context: int, index: int) -> None:
        """Handle a response of the core."""
        outstanding = self._outstanding
        if outstanding is None or context not in outstanding.contexts:
            return
        self._outstanding = None
        _resolve(outstanding.waiting, index)
        self.advance()

    def retry(self, *, at_once: bool) -> None:
        """Repeat a request that may have been lost: after a while, or at once after a change of leader."""
        outstanding = self._outstanding
        if outstanding is None:
            return
        outstanding.waiting = [future for future in outstanding.waiting if not future.done()]
        if not outstanding.waiting:
            self._outstanding = None  # all of its reads have given up
            self.advance()
        elif at_once or self._clock() - outstanding.requested_at >= RETRY_SECONDS:
            self._send(outstanding)

    def close(self, error: ClusterError) -> None:
        """Fail every wait with an error."""
        outstanding = [] if self._outstanding is None else self._outstanding.waiting
        for future in (*outstanding, *self._forming):
            if not future.done():
                future.set_exception(error)
        self._outstanding, self._forming = None, []

    def _send(self, request: _Round) -> None:
        self._context += 1
        request.contexts.add(self._context)
        request.requested_at = self._clock()
        self._request_index(self._context)


def _resolve(waiting: Iterable[asyncio.Future[int]], index: int) -> None:
    for future in waiting:
        if not future.done():
            future.set_result(index)
