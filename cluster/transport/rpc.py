"""RPCs from node to node: sent to the leader of one term, and served at most once.

A standby uses them to forward a write to the leader, which must not execute that write twice. So the caller must be able to
tell "certainly not processed" (`NotLeader`) from "unknown" (`Unreachable`).

A request names the term that its sender knows; a node that does not lead *that* term responds with NOT_LEADER without
processing the body. After a request was sent, only a response tells its outcome: if the connection breaks, the time runs out,
or a new leader is elected, the outcome is unknown. This module never repeats a request.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from conclave.cluster.errors import ClusterError, NotLeader, Unreachable
from conclave.cluster.transport.frames import Forward, ForwardReply, Frame, Outcome, Service

log = logging.getLogger(__name__)

SERVED_MAX: Final = 4096
"""Requests served at the same time. Further ones get NOT_LEADER, which tells their sender that a retry is safe."""
LONG_SECONDS_MIN: Final = 1800.0
"""A request with at least this time limit is *long*: a restore or an import.

Such a request can end its leader's term just before the response is sent. So its sender keeps waiting for a while after an
election, whereas it gives up other requests at once.
"""
LATE_SECONDS_MAX: Final = 10.0
"""How long a long request still waits for its response after another node has become the leader."""

Respond = Callable[[ForwardReply], object]


class Rpcs:
    """The requests that one node has sent, and those that it is serving.

    Args:
        send: sends a frame to the peer with a Raft id, on the connection for large frames; False if the frame was dropped.
        first_id: the number of the first request; random, so that a late response to an earlier process matches no request.
    """

    def __init__(self, send: Callable[[int, Frame], bool], first_id: int) -> None:
        self._send = send
        self._next_id = first_id
        # By request id: the Raft id of the called peer, and the future of its response.
        self._waiting: dict[int, tuple[int, asyncio.Future[bytes]]] = {}
        # By request id: the time limits of the long requests, which `superseded` moves.
        self._long: dict[int, asyncio.Timeout] = {}
        self._serving: set[asyncio.Task[None]] = set()

    # -- calling --

    async def call(self, to: int, term: int, service: Service, body: bytes, *, timeout_seconds: float) -> bytes:
        """Send a request to the leader of `term`.

        Raises:
            NotLeader: the request was not sent, or not processed.
            Unreachable: the outcome is unknown.
        """
        self._next_id += 1
        request_id = self._next_id
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._waiting[request_id] = (to, future)
        try:
            if not self._send(to, Forward(request_id, term, service, body)):
                raise NotLeader("the leader is not connected")
            async with asyncio.timeout(timeout_seconds) as limit:
                if timeout_seconds >= LONG_SECONDS_MIN:
                    self._long[request_id] = limit
                return await future
        except TimeoutError:
            raise Unreachable("the leader did not respond in time") from None
        finally:
            del self._waiting[request_id]
            self._long.pop(request_id, None)

    def response_received(self, peer: int, response: ForwardReply) -> None:
        """Handle a response; late ones are dropped."""
        waiting = self._waiting.get(response.request_id)
        if waiting is None:
            return
        to, future = waiting
        if future.done() or to != peer:
            return
        if response.outcome is Outcome.OK:
            future.set_result(response.body)
        elif response.outcome is Outcome.NOT_LEADER:
            future.set_exception(NotLeader("the called node does not lead this term"))
        else:
            future.set_exception(Unreachable("the leader could not serve the request"))

    def broken(self, peer: int) -> None:
        """Give up the requests to a peer whose connection broke."""
        self._give_up(lambda to: to == peer, "the connection to the leader broke")

    def superseded(self, leader: int) -> None:
        """Give up the requests to all nodes but the new leader: earlier leaders can no longer commit anything."""
        for request_id, (to, future) in self._waiting.items():
            if to == leader or future.done():
                continue
            if limit := self._long.get(request_id):
                limit.reschedule(asyncio.get_running_loop().time() + LATE_SECONDS_MAX)
            else:
                future.set_exception(Unreachable("another node has become the leader"))

    def give_up(self, text: str) -> None:
        """Give up all requests; their outcome stays unknown."""
        self._give_up(lambda _: True, text)

    def _give_up(self, concerns: Callable[[int], bool], text: str) -> None:
        for to, future in list(self._waiting.values()):
            if concerns(to) and not future.done():
                future.set_exception(Unreachable(text))

    # -- serving --

    def serve(self, request: Forward, reply: Respond, handler: Callable[[bytes], Awaitable[bytes]] | None) -> None:
        """Serve a request with `handler`; None rejects it unread, because this node does not lead that term."""
        if handler is None or len(self._serving) >= SERVED_MAX:
            reply(ForwardReply(request.request_id, Outcome.NOT_LEADER))
            return
        task = asyncio.get_running_loop().create_task(_serve(request, reply, handler), name="rpc")
        self._serving.add(task)
        task.add_done_callback(self._serving.discard)

    async def close(self) -> None:
        """Stop: sent requests have an unknown outcome, and served ones are cancelled."""
        self.give_up("this node is stopping")
        serving = list(self._serving)
        for task in serving:
            task.cancel()
        await asyncio.gather(*serving, return_exceptions=True)


async def _serve(request: Forward, reply: Respond, handler: Callable[[bytes], Awaitable[bytes]]) -> None:
    try:
        body = await handler(request.body)
    except ClusterError as error:
        log.info("could not serve a request of another node", extra={"reason": str(error)})
        reply(ForwardReply(request.request_id, Outcome.FAILED))
    except Exception:  # the edge of a request: its sender needs a response, whatever went wrong
        log.exception("a request of another node failed")
        reply(ForwardReply(request.request_id, Outcome.FAILED))
    else:
        reply(ForwardReply(request.request_id, Outcome.OK, body))
