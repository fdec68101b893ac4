"""Connections that move between a worker and the main process, to where their requests cost less.

A worker serves most reads alone. A request that waits there, such as a write, waits for the main process, and the messages
cost more processor time than the main process would need for all of it. So a worker returns a connection whose requests
mostly wait, unless the node has cores to spare. The main process passes it on again when that changes, or when its
requests have stopped waiting.

For the same reason, a new plain connection starts in the main process. Writers and clients with a single request stay there.

A connection moves between two requests, when this process holds none of its bytes; later bytes stay in the socket. The state
of TLS or of a PROXY header cannot move. Such a connection is closed with a response, and the other process gets the next
new one.
"""

import asyncio
from typing import Final, NamedTuple

from typing_extensions import override

from conclave.api.connection import Connection
from conclave.api.listener_context import ListenerContext, Passage
from conclave.api.protocol.envelope import HttpResponse
from conclave.sdk.engine import Request


class Rule(NamedTuple):
    """When a connection leaves a process: each request adds to a score, which never falls below 0."""

    waiting_points: int
    prompt_points: int
    score_to_move: int
    score_to_reconnect: int  # higher, because the next connection needs a handshake


TO_MAIN: Final = Rule(waiting_points=1, prompt_points=-1, score_to_move=16, score_to_reconnect=32)
"""More than half of the requests wait."""
TO_WORKER: Final = Rule(waiting_points=-4, prompt_points=1, score_to_move=1024, score_to_reconnect=8192)
"""Less than a fifth wait. Some reads wait only in a worker; the high scores keep the cost of their moves near 1 %."""


class MovableConnection(Connection):
    """A connection that may leave this process.

    Args:
        is_plain: its socket is all that another process needs.
    """

    def __init__(self, context: ListenerContext, passage: Passage, *, is_plain: bool) -> None:
        super().__init__(context)
        self._passage = passage
        self._is_plain = is_plain
        self._rule = TO_MAIN if passage.leads_to_main else TO_WORKER
        self._must_reconnect = False
        self._score = 0
        self._score_max = self._rule.score_to_move if is_plain else self._rule.score_to_reconnect

    def _is_due(self) -> bool:
        passage, is_misplaced = self._passage, self._score >= self._score_max
        if passage.leads_to_main:
            return is_misplaced and not passage.has_spare_cores()
        return is_misplaced or passage.has_spare_cores()

    @override
    def _serve(self, parsed: Request | HttpResponse, body: bytes, *, is_counted: bool = False) -> None:
        self._when_idle = None
        if not self._is_plain and self._is_due() and not (self._is_last or self._received):
            self._is_last = self._must_reconnect = self._passage.send(None)
        super()._serve(parsed, body, is_counted=is_counted)
        if self._context.admission.requests.waiting:  # Then every request waits, in any process.
            return
        if self._request is parsed:  # An audited read gets its response at the end of this iteration.
            self._loop.call_soon(self._count, parsed)
        else:
            self._count(parsed)

    def _count(self, parsed: Request | HttpResponse) -> None:
        points = self._rule.waiting_points if self._request is parsed else self._rule.prompt_points
        self._score = max(0, min(self._score_max, self._score + points))
        if self._is_plain and self._is_due() and not self.is_closing():
            self._when_idle = self._move
            self._advance()

    @override
    def _close(self) -> None:
        # The client does not expect this end, and its next request would cause a reset that cuts off the response.
        # TLS cannot close one half, and itself waits for the client.
        if self._must_reconnect and not (self._is_half_closed or self.is_closing()) and self.transport.can_write_eof():
            self._linger()
        else:
            super()._close()

    def _move(self) -> None:
        self._when_idle = None
        self._context.outgoing.flush()
        transport = self.transport
        if transport.is_closing() or transport.get_write_buffer_size():
            return
        if self._offer(transport.get_extra_info("socket").fileno()):
            transport.close()

    def _offer(self, descriptor: int) -> bool:
        return self._passage.send(descriptor)


class NewConnection(MovableConnection):
    """A plain connection in the main process, which is offered to the workers once.

    That is before its first byte if there are spare cores, and otherwise as soon as its requests do not wait.
    """

    def __init__(self, context: ListenerContext, passage: Passage) -> None:
        super().__init__(context, passage, is_plain=True)
        self._score = self._score_max - 1
        self._is_offered = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if self._is_due() and self._offer(transport.get_extra_info("socket").fileno()):
            transport.close()
        else:
            super().connection_made(transport)

    @override
    def _is_due(self) -> bool:
        return not self._is_offered and super()._is_due()

    @override
    def _offer(self, descriptor: int) -> bool:
        assert self._context.hand_over is not None, "it comes with the passage"
        self._is_offered = True
        return self._context.hand_over(descriptor, self)
