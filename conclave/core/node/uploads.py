"""Forwards a body that is too long for one frame to the leader, piece by piece.

    forwarding node: request and first piece, then the others ─▶ leader: handles the request while it reads the pieces
                ◀─ to each piece: continue, or the outcome of the request

The first call carries the request without its body. The last call has an empty piece, which marks the end. A reply without
an outcome means "continue".

Rules it enforces:

* The leader authorizes and audits the request like a direct one, with the same token, before it accepts more pieces.
* Only one piece is in transit at a time, so the client is read as fast as the leader can store the pieces.
* Nothing is sent twice. A piece without a response aborts the upload: nothing has happened, unless it was the last one;
  then only the log knows the outcome.
* If the client fails, the leader is told at once, so that the next upload need not wait.
* The number of simultaneous uploads and the pauses between pieces are limited.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from os import urandom
from typing import Any, Final

import msgspec
from msgspec import structs

from conclave.cluster.errors import NotLeader, Unreachable
from conclave.cluster.replica import Peers
from conclave.core.node.forwarding import NO_LEADER, UNKNOWN_OUTCOME, VERSION, LeaderReply, Reply, RpcKind, RpcRequest
from conclave.core.request.outcomes import Outcome, decode, encode
from conclave.sdk.engine import Request
from conclave.sdk.errors import InvalidRequest, Unavailable

PIECE_BYTES: Final = 512 * 1024
PIECE_SECONDS_MAX: Final = 30.0
"""Time limit for the leader to store one piece."""
END_SECONDS_MAX: Final = 3600.0
"""Time limit for the whole request after the last piece; if the leader fails, the broken connection shows it at once."""
SILENCE_SECONDS_MAX: Final = 60.0
"""How long the leader waits for the next piece, and keeps an outcome that was not fetched."""
ARRIVING_MAX: Final = 4
UPLOAD_ID_BYTES: Final = 16

BROKEN_OFF: Final = "the upload was interrupted; nothing has changed"
TOO_MANY: Final = "too many uploads are in progress; try again"

Handle = Callable[[Request, Callable[[Outcome], None]], None]


_encode = msgspec.msgpack.Encoder().encode
_decode_response = msgspec.msgpack.Decoder(LeaderReply).decode


class Uploads:
    """Both sides of uploads on one node. Every method runs on the event loop.

    Args:
        peers: the connection to the leader.
        handle: serves a request.
    """

    def __init__(self, peers: Peers, handle: Handle) -> None:
        self._peers = peers
        self._handle = handle
        self._arriving: dict[bytes, _Arriving] = {}

    # -- the forwarding node --

    async def send(self, request: Request) -> Outcome:
        """Let the leader handle a request with its upload, and return the outcome.

        Raises:
            Unavailable: there is no leader, or the connection to it was lost; the message tells the outcome of the request.
        """
        assert request.upload is not None, "only for requests with an upload"
        upload_id = urandom(UPLOAD_ID_BYTES)
        unsent_request: Request | None = structs.replace(request, upload=None)  # None after the first call
        try:
            async for piece in _in_pieces(request.upload):
                rpc = RpcRequest(VERSION, RpcKind.UPLOAD, upload_id, unsent_request, piece=piece)
                outcome = await self._call(rpc, PIECE_SECONDS_MAX)
                if outcome is not None:  # The request has ended before its body, as after a denial.
                    return outcome
                unsent_request = None
        except InvalidRequest:  # Reading the client's body has failed.
            abort = RpcRequest(VERSION, RpcKind.UPLOAD, upload_id, is_aborted=True)
            with contextlib.suppress(Unavailable):
                await self._call(abort, PIECE_SECONDS_MAX)
            raise
        end = RpcRequest(VERSION, RpcKind.UPLOAD, upload_id, unsent_request, piece=b"")
        outcome = await self._call(end, END_SECONDS_MAX)
        return outcome if outcome is not None else Unavailable(UNKNOWN_OUTCOME)

    async def _call(self, rpc: RpcRequest, seconds_max: float) -> Outcome | None:
        # Returns None if the leader wants the next piece.
        is_first = rpc.request is not None
        is_last = not rpc.piece
        try:
            response = _decode_response(await self._peers.call_leader(_encode(rpc), timeout_seconds=seconds_max))
        except NotLeader:
            raise Unavailable(NO_LEADER if is_first else BROKEN_OFF) from None
        except Unreachable:
            raise Unavailable(UNKNOWN_OUTCOME if is_last else BROKEN_OFF) from None
        return decode(response.outcome) if response.outcome else None

    # -- the leader --

    async def serve(self, rpc: RpcRequest, sender: str) -> LeaderReply:
        """Receive one piece; the response contains the outcome, if it is known."""
        upload_id = rpc.request_id
        request = rpc.request
        arriving = self._arriving.get(upload_id)
        if arriving is None:
            if request is None:
                return _respond(Unavailable(BROKEN_OFF))  # it began under another leader
            if len(self._arriving) >= ARRIVING_MAX:
                return _respond(Unavailable(TOO_MANY))
            arriving = self._begin(upload_id, request, sender)
        arriving.is_aborted = rpc.is_aborted
        outcome = await arriving.take(b"" if rpc.is_aborted else rpc.piece)
        if outcome is None:
            return LeaderReply(VERSION, Reply.RESPONSE)
        self._arriving.pop(upload_id, None)
        return _respond(outcome)

    def _begin(self, upload_id: bytes, request: Request, sender: str) -> _Arriving:
        loop = asyncio.get_running_loop()
        arriving = self._arriving[upload_id] = _Arriving(loop.create_future())
        # `serve` removes the upload when it reports the outcome. This timer does so if no further call comes to fetch it.
        arriving.outcome.add_done_callback(
            lambda _: loop.call_later(SILENCE_SECONDS_MAX, self._arriving.pop, upload_id, None)
        )
        request.forwarded_by = sender
        request.upload = arriving
        self._handle(request, arriving.done)
        return arriving


class _Arriving:
    """An upload on the leader. `take` puts each piece in, and the request's handler iterates over them.

    Args:
        outcome: the outcome of the request, once known.
    """

    def __init__(self, outcome: asyncio.Future[Outcome]) -> None:
        self.outcome = outcome
        self.is_aborted = False
        self._pieces: asyncio.Queue[bytes] = asyncio.Queue(maxsize=1)

    def done(self, outcome: Outcome) -> None:
        """Set the outcome of the request."""
        if not self.outcome.done():
            self.outcome.set_result(outcome)

    async def take(self, piece: bytes) -> Outcome | None:
        """Pass on a piece (an empty one is the end); return the outcome if it is known, or after the last piece."""
        # A handler that has ended reads no more pieces, so the wait for room in the queue also ends with the outcome.
        putting = asyncio.ensure_future(self._pieces.put(piece))
        either: set[asyncio.Future[Any]] = {putting, self.outcome}
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if piece and not self.outcome.done():
                return None
            return await asyncio.shield(self.outcome)
        finally:
            putting.cancel()

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        try:
            async with asyncio.timeout(SILENCE_SECONDS_MAX):
                piece = await self._pieces.get()
        except TimeoutError:
            raise InvalidRequest(BROKEN_OFF) from None
        if self.is_aborted:
            raise InvalidRequest(BROKEN_OFF)
        if not piece:
            raise StopAsyncIteration
        return piece


async def _in_pieces(upload: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield an upload in pieces of `PIECE_BYTES`. The last one may be shorter, but none is empty."""
    collected = bytearray()
    async for piece in upload:
        collected += piece
        while len(collected) >= PIECE_BYTES:
            yield bytes(collected[:PIECE_BYTES])
            del collected[:PIECE_BYTES]
    if collected:
        yield bytes(collected)


def _respond(outcome: Outcome) -> LeaderReply:
    return LeaderReply(VERSION, Reply.RESPONSE, encode(outcome))
