"""Reads that wait for a leader's confirmation: all reads that arrive during one round share the next one.

A read must see every acknowledged write. So it needs a *read index*: the leader's commit index, confirmed after the read has
arrived. In a *round*, this node requests one read index for many reads, and the leader confirms it with a quorum. At most
one round is in progress, and one is forming, so any number of reads takes at most two round trips.

Each request has a number, its *context*, which the response repeats. If a round gets no response (lost message, new leader),
its request is repeated with a new context. A response to any of these requests completes the round, because the round's
reads had arrived before each of them. Deadlines are checked together with these repetitions, so a read needs no timer.

The owner (`driver.py`, or `external/replica.py`) sends the requests. It calls `advance` after `join`, and `retry` at
intervals. With Raft, contexts start at a random value, so that a response to an earlier process matches nothing.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final, NamedTuple

from conclave.cluster.errors import ClusterError, NoQuorum

RETRY_SECONDS: Final = 0.1


class _Read(NamedTuple):
    response: asyncio.Future[int]
    deadline: float


class _Round:
    """Reads that are confirmed together."""

    __slots__ = ("contexts", "requested_at", "waiting")

    def __init__(self, waiting: list[_Read]) -> None:
        self.waiting = waiting
        self.contexts: set[int] = set()
        self.requested_at = 0.0


class ReadRounds:
    """The rounds of one node.

    Args:
        request_index: requests a read index from the leader, with this context.
        clock: seconds, monotone.
        first_context: the contexts count up from here.
    """

    def __init__(self, request_index: Callable[[int], None], clock: Callable[[], float], first_context: int) -> None:
        self._request_index = request_index
        self._clock = clock
        self._context = first_context
        self._forming: list[_Read] = []
        self._outstanding: _Round | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether a round is in progress, which may need a `retry`."""
        return self._outstanding is not None

    def join(self, deadline: float = math.inf) -> asyncio.Future[int]:
        """Wait for the next round; the result is the index up to which the state must be applied.

        The first call of `retry` after the deadline ends the wait with `NoQuorum`.
        """
        response: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        self._forming.append(_Read(response, deadline))
        return response

    def advance(self) -> None:
        """Start the forming round, if none is in progress."""
        if self._outstanding is None and self._forming:
            self._outstanding = _Round(self._forming)
            self._forming = []
            self._send(self._outstanding)

    def response_received(self, context: int, index: int) -> None:
        """Complete the round in progress with a read index, if the context is one of that round's."""
        outstanding = self._outstanding
        if outstanding is None or context not in outstanding.contexts:
            return
        self._outstanding = None
        for response, _ in outstanding.waiting:
            if not response.done():
                response.set_result(index)
        self.advance()

    def retry(self, *, at_once: bool) -> None:
        """Repeat a request that may have been lost: after a while, or at once after a change of leader."""
        outstanding = self._outstanding
        if outstanding is None:
            return
        outstanding.waiting = self._drop_overdue(outstanding.waiting)
        self._forming = self._drop_overdue(self._forming)
        if not outstanding.waiting:
            self._outstanding = None  # all of its reads have given up
            self.advance()
        elif at_once or self._clock() - outstanding.requested_at >= RETRY_SECONDS:
            self._send(outstanding)

    def close(self, error: ClusterError) -> None:
        """Fail every wait with an error."""
        outstanding = [] if self._outstanding is None else self._outstanding.waiting
        for response, _ in (*outstanding, *self._forming):
            if not response.done():
                response.set_exception(error)
        self._outstanding = None
        self._forming = []

    def _drop_overdue(self, reads: list[_Read]) -> list[_Read]:
        """Fail the reads that are past their deadline, and return those that still wait."""
        now = self._clock()
        for response, deadline in reads:
            if now >= deadline and not response.done():
                response.set_exception(NoQuorum("no leader has confirmed in time"))
        return [read for read in reads if not read.response.done()]

    def _send(self, request: _Round) -> None:
        self._context += 1
        request.contexts.add(self._context)
        request.requested_at = self._clock()
        self._request_index(self._context)
