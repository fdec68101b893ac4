"""Forwarding: requests that another node must serve are sent to the leader once, and never blindly repeated.

A standby sends each request with an id. If there is no response (the leader failed, the connection broke), the outcome is
unknown, and the log decides. The next leader has applied every committed entry. Either it finds the id among the recent
outcomes and returns the recorded response, or it reports that the request did not happen, and rejects this id from then
on, so that a delayed copy cannot be executed. Only then is the request sent again.

A leader may also reply that it does not know the outcome:

* It does not remember outcomes that far back, after a restart or a snapshot. It sees that from `RpcRequest.after_index`.
* It is sealed, and cannot read the outcome.
* It gave up waiting for the request's entry, which may still be committed.

A frame contains the term of the intended leader (`Peers.call_leader`), so a deposed leader never processes it. See
docs/internals/adr/0004-execution-on-the-leader.md.
"""

import asyncio
import logging
import uuid
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from enum import IntEnum
from typing import Final, Protocol

import msgspec
from msgspec import Struct

from conclave.cluster.errors import NotLeader, Unreachable
from conclave.cluster.replica import Peers
from conclave.core.request import outcomes
from conclave.core.request.observer import Observer
from conclave.core.request.outcomes import Outcome
from conclave.core.state.state_machine import STORE_HOLD_SECONDS_MAX
from conclave.sdk.engine import Request, Response
from conclave.sdk.errors import TooLarge, Unavailable

log = logging.getLogger(__name__)

HOLD_SECONDS_MAX: Final = 12.0
"""How long a request waits for a leader and for its outcome."""
RESPONSE_SECONDS_MAX: Final = 11.0
"""Time limit for the leader's response; longer than the store's deadline, so that the leader reports that first."""
RETRY_SECONDS: Final = 0.01
"""Pause before looking for a leader again."""
FORWARDED_BYTES_MAX: Final = 34 << 20
"""Limit of the body sent to the leader, and of its response: above the default limit of a request, and below that of a frame,
which would break the connection for entries."""
REMEMBERED_MAX: Final = 65_536
"""Limit of ids that a leader has reported as not happened, and of unknown ones."""

NO_LEADER: Final = "local node not active but active cluster node not found"
RESPONSE_TOO_LARGE: Final = "the response is too large to come through a standby; send the request to the active node"
UNKNOWN_OUTCOME: Final = (
    "the outcome of this request is unknown: the cluster did not settle it in time; read before you repeat it"
)


class RpcKind(IntEnum):
    """What an RPC asks the leader to do."""

    EXECUTE = 0  # execute a client's request
    OUTCOME = 1  # tell what has become of an earlier RPC with the same id
    UPLOAD = 2  # take a piece of a streamed body; see uploads.py
    WRAP = 3  # put the sender's own response into a wrapping token
    DEMAND = 4  # keep recording events, because the sender has subscribers; see event_demand.py
    USES = 5  # store the times of reads; see system/events/reports/recording.py
    AUDIT_CHECKPOINTS = 6  # store the checkpoints of the sender's audit chains
    # The next two require the same protocol on both nodes; see submissions.py.
    PREPARED = 7  # commit a batch of prepared writes
    BORROW = 8  # return the copy of a resource that preparing needs, such as a provider's public keys
    MARK_TIME = 9  # commit the cluster's time; see system/lifecycle/clocks/timekeeper.py


class Reply(IntEnum):
    """What the leader knows about a request. Only `RESPONSE` comes with an outcome."""

    RESPONSE = 0
    NOT_HAPPENED = 1
    UNKNOWN = 2


class RpcRequest(Struct, array_like=True, frozen=True):
    """One frame to the leader.

    Attributes:
        after_index: the forwarding node's applied index before the first attempt; the request's entry can only be after it.
        piece: the payload, which depends on `kind`. For `UPLOAD`, it is a piece of the body, and an empty one is the end.
            For `WRAP`, it is the encoded response, and for `PREPARED` the batch. `submit` and `ask` put their message here.
        is_aborted: the upload's client has failed.
    """

    version: int
    kind: RpcKind
    request_id: bytes
    request: Request | None = None
    after_index: int = 0
    piece: bytes = b""
    is_aborted: bool = False


class LeaderReply(Struct, array_like=True, frozen=True):
    """The response frame."""

    version: int
    reply: Reply
    outcome: bytes = b""


VERSION: Final = 1
_rpc = msgspec.msgpack.Decoder(RpcRequest)
_response = msgspec.msgpack.Decoder(LeaderReply)


class Executor(Protocol):
    """The leader's interface for this module."""

    def execute(self, request: Request, request_id: bytes, done: Callable[[Outcome | Reply], None]) -> None:
        """Execute a request that may write; `done` gets its outcome once that is certain, or the reason for its absence.

        `request_id` has 16 bytes if the request was forwarded, and is empty otherwise.
        """

    def wrap(
        self, request: Request, response: Response, request_id: bytes, done: Callable[[Outcome | Reply], None]
    ) -> None:
        """Wrap another node's response about itself, which that node records in its audit log."""

    def outcome(self, request_id: bytes, after_index: int) -> bytes | Reply:
        """Return the encoded outcome of a committed forwarded request, or the reason for its absence.

        `NOT_HAPPENED` is certain: the leader's log has nothing of this request after `after_index`.
        """

    @property
    def applied_index(self) -> int:
        """The index up to which this node has applied the log."""


class Validator(Protocol):
    """The leader's interface for prepared writes."""

    def commit_encoded(self, batch: bytes, request_id: bytes, done: Callable[[Outcome | Reply], None]) -> None:
        """Commit the valid writes of a standby's batch; otherwise like `Executor.execute`."""

    def lend(self, message: bytes, request_id: bytes) -> bytes:
        """Return the encrypted copy of a resource; empty if there is none."""


class UploadReceiver(Protocol):
    """The interface for receiving uploads."""

    async def serve(self, rpc: RpcRequest, sender: str) -> LeaderReply:
        """Receive one piece."""


class Forwarder:
    """Both sides of forwarding on one node.

    Args:
        store_fault: returns why the external store is failing; empty if it works, and with Raft.

    Attributes:
        writers: for each kind that `submit` sends, the leader's function that commits the message, and tells whether it
            has. `vault.py` sets these, `uploads` and `validator` after the construction.
    """

    uploads: UploadReceiver
    validator: Validator

    def __init__(
        self, peers: Peers, executor: Executor, monotonic_seconds: Callable[[], float], store_fault: Callable[[], str]
    ) -> None:
        self._store_fault = store_fault
        self.writers: dict[RpcKind, Callable[[bytes], Awaitable[bool]]] = {}
        self.observer: Observer | None = None
        self._peers = peers
        self._executor = executor
        self._now = monotonic_seconds
        self._in_flight: dict[bytes, asyncio.Future[Outcome | Reply]] = {}
        self._rejected: OrderedDict[bytes, None] = OrderedDict()  # ids that were reported as `NOT_HAPPENED`
        self._given_up: OrderedDict[bytes, None] = OrderedDict()  # ids whose execution has ended as `UNKNOWN`

    # -- the forwarding node --

    async def forward(
        self,
        request: Request,
        *,
        retry_here: Callable[[], bool],
        response: Response | None = None,
        extra_seconds: float = 0,
    ) -> Outcome | None:
        """Let the leader serve `request`.

        Args:
            request: the client's request.
            response: this node's own response, if the leader only has to wrap it.
            retry_here: called before each attempt; True if this node has become the leader.
            extra_seconds: how much longer the leader may take to respond. The wait for a leader stays the same.

        Returns:
            the outcome, or None if nothing has happened yet, and this node leads or redirects its clients: start again.

        Raises:
            TooLarge: it does not fit into a frame; the leader would accept it directly.
            Unavailable: there was no leader, or no certain outcome, within `HOLD_SECONDS_MAX`; or within
                `STORE_HOLD_SECONDS_MAX`, and the external store is failing.
        """
        if len(request.body) > FORWARDED_BYTES_MAX:
            raise TooLarge(f"http: request body too large: a standby forwards at most {FORWARDED_BYTES_MAX} bytes")
        if request.upload is not None:  # The leader only authorizes or rejects it here; `uploads.py` sends bodies.
            request = msgspec.structs.replace(request, upload=None)
        kind = RpcKind.EXECUTE if response is None else RpcKind.WRAP
        piece = b"" if response is None else outcomes.encode(response)
        exchange = self._exchange(kind, request, piece, retry_here, extra_seconds)
        return await (exchange if self.observer is None else self.observer.forward(request, exchange))

    async def forward_batch(self, batch: bytes, *, retry_here: Callable[[], bool]) -> Outcome | None:
        """Let the leader commit a batch of prepared writes, like `forward`. A batch that is too large gives None."""
        if len(batch) > FORWARDED_BYTES_MAX:
            return None
        return await self._exchange(RpcKind.PREPARED, request=None, piece=batch, retry_here=retry_here, extra_seconds=0)

    async def _exchange(
        self,
        kind: RpcKind,
        request: Request | None,
        piece: bytes,
        retry_here: Callable[[], bool],
        extra_seconds: float,
    ) -> Outcome | None:
        """Send a request to the leader until its outcome is known, or the time is over.

        Each round sends the request, or, while `is_uncertain`, asks what has become of it:

            result of a round    the next round
            RESPONSE             none
            NotLeader            does the same again
            Unreachable          asks
            UNKNOWN              asks
            NOT_HAPPENED         sends the request; after a question, with a new id

        The first `extra_seconds` of the calls do not count against the deadlines.
        """
        request_id = uuid.uuid4().bytes
        after_index = self._executor.applied_index
        deadline = self._now() + HOLD_SECONDS_MAX
        store_deadline = self._now() + STORE_HOLD_SECONDS_MAX
        spare_seconds = extra_seconds
        is_uncertain = False
        while self._now() < (store_deadline if self._store_fault() else deadline):
            leads = retry_here()
            if (leads or self._peers.redirect_address) and not is_uncertain:
                return None  # Nothing has happened yet, so the caller can serve or redirect the request itself.
            if is_uncertain:
                rpc = RpcRequest(VERSION, RpcKind.OUTCOME, request_id, after_index=after_index)
            else:
                rpc = RpcRequest(VERSION, kind, request_id, request, after_index, piece)
            began = self._now()
            try:
                if leads:  # This node has become the leader while the outcome is uncertain, so it asks itself.
                    reply = await self._find(rpc)
                else:
                    seconds = min(RESPONSE_SECONDS_MAX, deadline - began) + spare_seconds
                    reply = await self._call(rpc, timeout_seconds=seconds)
            except NotLeader:
                await asyncio.sleep(RETRY_SECONDS)
                continue
            except Unreachable:
                is_uncertain = True
                await asyncio.sleep(RETRY_SECONDS)
                continue
            finally:
                uncounted_seconds = min(spare_seconds, self._now() - began)
                spare_seconds -= uncounted_seconds
                deadline += uncounted_seconds
                store_deadline += uncounted_seconds
            if reply.reply is Reply.RESPONSE:
                return outcomes.decode(reply.outcome)
            if reply.reply is Reply.NOT_HAPPENED and is_uncertain:
                # The leader rejects the old id from now on.
                request_id = uuid.uuid4().bytes
                after_index = self._executor.applied_index
            is_uncertain = reply.reply is Reply.UNKNOWN
            await asyncio.sleep(RETRY_SECONDS)
        raise unavailable(UNKNOWN_OUTCOME if is_uncertain else NO_LEADER, self._store_fault())

    async def submit(self, kind: RpcKind, message: bytes, timeout_seconds: float = RESPONSE_SECONDS_MAX) -> bool:
        """Let the leader commit a write of this node itself, which must be safe to repeat; return whether it has.

        Raises:
            NotLeader, Unreachable: as for `Peers.call_leader`.
        """
        rpc = RpcRequest(VERSION, kind, b"", piece=message)
        return (await self._call(rpc, timeout_seconds=timeout_seconds)).reply is Reply.RESPONSE

    async def ask(self, kind: RpcKind, message: bytes, request_id: bytes) -> bytes:
        """Return the leader's response to a message without an effect; raises like `submit`."""
        rpc = RpcRequest(VERSION, kind, request_id, piece=message)
        return (await self._call(rpc, timeout_seconds=RESPONSE_SECONDS_MAX)).outcome

    async def _call(self, rpc: RpcRequest, *, timeout_seconds: float) -> LeaderReply:
        body = msgspec.msgpack.encode(rpc)
        return _response.decode(await self._peers.call_leader(body, timeout_seconds=timeout_seconds))

    # -- the leader (the node has checked that it leads the requested term) --

    async def serve(self, body: bytes, sender: str) -> bytes:
        """Serve one RPC of another node."""
        rpc = _rpc.decode(body)
        if rpc.kind is RpcKind.UPLOAD:
            return msgspec.msgpack.encode(await self.uploads.serve(rpc, sender))
        if rpc.kind in self.writers:
            is_committed = await self.writers[rpc.kind](rpc.piece)
            return msgspec.msgpack.encode(LeaderReply(VERSION, Reply.RESPONSE if is_committed else Reply.UNKNOWN))
        if rpc.kind is RpcKind.BORROW:
            response = LeaderReply(VERSION, Reply.RESPONSE, self.validator.lend(rpc.piece, rpc.request_id))
        elif rpc.kind is RpcKind.PREPARED or (rpc.kind in (RpcKind.EXECUTE, RpcKind.WRAP) and rpc.request is not None):
            response = await self._execute(rpc, sender)
        else:  # `OUTCOME`
            response = await self._find(rpc)
        return msgspec.msgpack.encode(response)

    async def _execute(self, rpc: RpcRequest, sender: str) -> LeaderReply:
        request_id = rpc.request_id
        if request_id in self._rejected:
            return LeaderReply(VERSION, Reply.NOT_HAPPENED)
        if request_id in self._in_flight:
            return await self._wait(self._in_flight[request_id])
        future: asyncio.Future[Outcome | Reply] = asyncio.get_running_loop().create_future()
        self._in_flight[request_id] = future
        future.add_done_callback(lambda _: self._in_flight.pop(request_id, None))

        def done(outcome: Outcome | Reply) -> None:
            if outcome is Reply.UNKNOWN:  # its entry may still be committed
                _remember(self._given_up, request_id)
            if not future.done():
                future.set_result(outcome)

        try:
            self._start(rpc, sender, done)
        except Exception:
            done(Reply.UNKNOWN)
            raise
        return await self._wait(future)

    def _start(self, rpc: RpcRequest, sender: str, done: Callable[[Outcome | Reply], None]) -> None:
        request = rpc.request
        if request is None:  # `PREPARED`
            self.validator.commit_encoded(rpc.piece, rpc.request_id, done)
            return
        request.forwarded_by = sender
        if rpc.kind is RpcKind.WRAP:
            response = outcomes.decode(rpc.piece)
            assert isinstance(response, Response), "a rejection is not wrapped"
            self._executor.wrap(request, response, rpc.request_id, done)
        else:
            self._executor.execute(request, rpc.request_id, done)

    async def _find(self, rpc: RpcRequest) -> LeaderReply:
        """Report the outcome of a request. If it has certainly not happened, reject its id, so that it never will."""
        request_id = rpc.request_id
        if request_id in self._in_flight:
            return await self._wait(self._in_flight[request_id])
        found = self._executor.outcome(request_id, rpc.after_index)
        if isinstance(found, bytes):
            return LeaderReply(VERSION, Reply.RESPONSE, found)
        if found is Reply.UNKNOWN or request_id in self._given_up:
            return LeaderReply(VERSION, Reply.UNKNOWN)
        _remember(self._rejected, request_id)
        return LeaderReply(VERSION, Reply.NOT_HAPPENED)

    @staticmethod
    async def _wait(future: Awaitable[Outcome | Reply]) -> LeaderReply:
        # Several RPCs can wait for the same execution, so the cancellation of one must not cancel the future.
        outcome = await asyncio.shield(asyncio.ensure_future(future))
        if isinstance(outcome, Reply):
            return LeaderReply(VERSION, outcome)
        encoded = outcomes.encode(outcome)
        if len(encoded) > FORWARDED_BYTES_MAX:  # it would break the connection, and the request would be sent again
            encoded = outcomes.encode(TooLarge(RESPONSE_TOO_LARGE))
        return LeaderReply(VERSION, Reply.RESPONSE, encoded)


def unavailable(reason: str, store_fault: str) -> Unavailable:
    """Return the error for a request that the cluster could not serve. Clients recognize the reason, so it comes first."""
    return Unavailable(f"{reason}; {store_fault}" if store_fault else reason)


def _remember(ids: OrderedDict[bytes, None], request_id: bytes) -> None:
    ids[request_id] = None
    if len(ids) > REMEMBERED_MAX:
        ids.popitem(last=False)
