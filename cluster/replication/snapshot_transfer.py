"""Snapshot transfer: a follower that is behind the start of the log fetches the state, chunk by chunk.

In this file, "the core" is the Raft algorithm (`cluster/raft/`). It only handles a descriptor (`raft.Snapshot`, with the
snapshot's id as its data). The state is sent separately, as frames on the bulk connection. Each request of the follower has
its *progress*, which says what it has stored durably, and the sender responds with the next chunk. This provides flow
control, back pressure and resumption, and a lost frame costs one repeated request. An empty chunk means that the sender
cannot send this snapshot any more.

Rules enforced here:

* A sender holds at most one snapshot: one read transaction, shared by all requesters. It is closed when every requester has
  received its end, or when none makes progress (one with a full disk requests the same chunk repeatedly). Until then, the log
  must be kept (`pinned_index`), and no freed page of the state is reused, so its file grows with each write.
* Reading uses at most half of one core, in a thread, one chunk at a time; so does writing on the other side.
* A sender must not spread a state that has diverged. So the first request starts a comparison with a third member's state
  (the *confirmation*, `StateMachine.confirm_state`). The last chunk, the *end*, is *held* until the comparison is over.
* A receiver gives up (`TransferFailed`) when the sender is silent or has closed the snapshot. It keeps what it has received,
  and the next `fetch` of the same snapshot continues there.

It does not interpret the chunks (`storage/snapshot/stream.py`), and installs nothing: the node does that.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, Protocol

import msgspec
from msgspec import Struct

from conclave.cluster.errors import ClusterError
from conclave.cluster.membership.records import decode_record
from conclave.cluster.raft import Snapshot, SnapshotMeta, SnapshotTemporarilyUnavailable
from conclave.cluster.replica import StateMachine
from conclave.cluster.transport.frames import ChunkReply, ChunkRequest
from conclave.cluster.waiting import to_the_end
from conclave.storage.errors import Corrupt, SnapshotMismatch, StorageError, is_corruption
from conclave.storage.snapshot.stream import SNAPSHOT_ID_BYTES, ChunkKind, Installation, Pairs, Stream, sequence_of
from conclave.storage.state.store import StateReader, StateStore

log = logging.getLogger(__name__)

IDLE_SECONDS_MAX: Final = 30.0
"""How long a snapshot stays open while no receiver makes progress: a receiver may be restarting, or installing the snapshot.

Once all requesters have the last chunk, it closes after only `REPEAT_SECONDS_MAX`, unless this node leads and still waits for
a member to acknowledge the snapshot.
"""
SILENCE_SECONDS_MAX: Final = 5.0
"""A receiver that is silent for this long, and is not installing the snapshot, has died or given up."""
REQUESTS_MAX: Final = 16
"""Requests that wait for the reader; further ones are dropped, and will be repeated."""
REPLY_SECONDS_MAX: Final = 5.0
"""How long to wait for a response before the request is repeated."""
REPEAT_SECONDS_MAX: Final = REPLY_SECONDS_MAX + 1.0
"""A request that was not repeated by then was most likely served."""
ATTEMPTS_MAX: Final = 6
"""How often a chunk is requested, or received corrupt, before the transfer is given up."""
CONFIRMATION_SECONDS_MAX: Final = (ATTEMPTS_MAX - 2) * REPLY_SECONDS_MAX
"""How long the last chunk waits for the comparison. It is then sent unconfirmed, because the receiver would soon give up."""
RESTARTS_MAX: Final = 2
"""How often one fetch starts again because the received data does not match the sender's snapshot."""


class TransferFailed(ClusterError):
    """A snapshot could not be received; the message says why. The received part is kept."""


class RunInThread(Protocol):
    """Runs a function that blocks on the disk off the event loop; each in one executor thread, or inline in tests."""

    def __call__[T](self, function: Callable[[], T], /) -> Awaitable[T]:
        """Return the result of `function`."""


class Descriptor(Struct, frozen=True, array_like=True):
    """The descriptor of the state in a `raft.Snapshot`."""

    snapshot_id: bytes


_encode = msgspec.msgpack.Encoder().encode
_decode_descriptor = msgspec.msgpack.Decoder(Descriptor).decode


class _Offer:
    """The open snapshot of a sender."""

    def __init__(self, reader: StateReader, snapshot_id: bytes, now: float) -> None:
        self.reader = reader
        self.records: Pairs = []  # `stream` adds those of the chunk that it reads, so that they can be checked for damage
        self.stream = Stream(reader, snapshot_id, self.records.extend)
        self.snapshot_id = snapshot_id
        self.requested_at = now
        self.advanced_at = now  # when a peer last got a chunk that it had not got before
        self.sequences: dict[int, int] = {}  # the number of the furthest chunk sent to each peer
        self.at_end: set[int] = set()  # the peers whose last chunk was the end, which may still be held
        self.lock = asyncio.Lock()  # the reader is used by one thread at a time
        self.waiting_count = 0  # the requests that hold the lock or wait for it
        self.confirmation: asyncio.Task[bool] | None = None  # from the first request on

    def note_sent(self, peer: int, sequence: int, chunk: bytes, now: float) -> None:
        """Record a chunk sent to a peer."""
        if sequence > self.sequences.get(peer, -1):
            self.sequences[peer] = sequence
            self.advanced_at = now
        if chunk[0] == ChunkKind.END:
            self.at_end.add(peer)
        else:
            self.at_end.discard(peer)

    @property
    def is_finished(self) -> bool:
        """Whether every requester has received the end."""
        # `at_end` is a subset of the peers in `sequences`. A peer enters it when the end is read, before the end is sent.
        # So the peer has not received the end while that is held.
        return bool(self.at_end) and len(self.at_end) == len(self.sequences) and not self.is_held

    @property
    def is_held(self) -> bool:
        """Whether the end has to wait for the comparison."""
        return self.confirmation is not None and not self.confirmation.done()

    async def wait_for_confirmation(self) -> bool:
        """Wait for the comparison, and tell whether the end may be sent."""
        task = self.confirmation
        if task is None:
            return True
        if not task.done():
            await asyncio.wait([task], timeout=CONFIRMATION_SECONDS_MAX)
        if not task.done():  # The receiver would give up if the end waited longer.
            return True
        return not task.cancelled() and task.result()

    def descriptor(self) -> Snapshot:
        applied = self.stream.manifest.applied
        conf_state = decode_record(applied.membership).conf_state
        return Snapshot(SnapshotMeta(applied.index, applied.term, conf_state), _encode(Descriptor(self.snapshot_id)))


class SnapshotSender:
    """The sending side of one node. Every method is called on the event loop.

    Args:
        state: where snapshots are read.
        machine: checks the records, so that damage is not passed on.
        run_in_thread: runs one read.
        clock: seconds, monotone.
        random_bytes: for the ids of snapshots.
        is_in_doubt: whether the state may be corrupt; nothing of it is sent then.
    """

    def __init__(
        self,
        state: StateStore,
        machine: StateMachine,
        run_in_thread: RunInThread,
        clock: Callable[[], float],
        random_bytes: Callable[[int], bytes] = os.urandom,
        is_in_doubt: Callable[[], bool] = lambda: False,
    ) -> None:
        self._machine = machine
        self._is_in_doubt = is_in_doubt
        self._state = state
        self._run_in_thread = run_in_thread
        self._clock = clock
        self._random_bytes = random_bytes
        self._offer: _Offer | None = None
        self._requested_at: dict[int, float] = {}  # by peer, for any snapshot
        self._tasks: set[asyncio.Task[Any]] = set()

    @property
    def pinned_index(self) -> int | None:
        """The index after which the log must be kept, because a follower may be receiving the snapshot; None if none is."""
        return None if self._offer is None else self._offer.stream.manifest.applied.index

    def take(self, *, index_min: int = 0) -> Snapshot:
        """Return the descriptor of a snapshot that can be requested: the current one, or a new one.

        Args:
            index_min: the lowest index from which the log can continue, `first_index - 1`; an older snapshot is replaced.

        Raises:
            SnapshotTemporarilyUnavailable: the durable state is older than that, or in doubt.
        """
        if self._is_in_doubt():
            raise SnapshotTemporarilyUnavailable("the state may be corrupt")
        offer = self._offer
        if offer is None or offer.stream.manifest.applied.index < index_min:
            offer = self._renewed(index_min)
        return offer.descriptor()

    def take_for_repair(self, index_min: int) -> Snapshot:
        """Do as `take`, for a member that replaces its corrupt state (`cluster/node/repair.py`).

        Unlike `take`, this never replaces a snapshot that is still being received. Otherwise the repairs of two members
        would replace each other's snapshot again and again.
        """
        offer = self._offer
        now = self._clock()
        if offer is not None:
            is_stalled = now - offer.advanced_at > SILENCE_SECONDS_MAX
            is_unused = not offer.is_held and (offer.is_finished or is_stalled)
            if is_unused:
                self._drop()
            elif offer.stream.manifest.applied.index < index_min:
                raise SnapshotTemporarilyUnavailable("another member is receiving an older snapshot")
        return self.take(index_min=index_min)

    def is_at_end(self, peer: int) -> bool:
        """Tell whether a peer has received all of the current snapshot: it is installing it, or no longer needs it."""
        return self._offer is not None and peer in self._offer.at_end

    def is_silent(self, peer: int, since: float) -> bool:
        """Tell whether a peer has requested nothing for too long, so that the core should probe it.

        `since` is the time at which the peer was offered a snapshot; earlier silence does not count.
        """
        # A peer that has the end requests nothing while it installs the snapshot, so it gets more time.
        seconds_max = IDLE_SECONDS_MAX if self.is_at_end(peer) else SILENCE_SECONDS_MAX
        return self._clock() - max(since, self._requested_at.get(peer, since)) > seconds_max

    def requested(self, peer: int, frame: ChunkRequest, reply: Callable[[ChunkReply], object]) -> None:
        """Serve a follower's request later; an empty chunk means that the snapshot does not exist, or no longer."""
        self._requested_at[peer] = now = self._clock()
        if self._is_in_doubt():
            self._drop()
        offer = self._offer
        if offer is None or offer.snapshot_id != frame.snapshot_id:
            reply(ChunkReply(frame.snapshot_id, frame.progress, b""))
            return
        offer.requested_at = now
        if offer.waiting_count >= REQUESTS_MAX:
            return
        offer.waiting_count += 1
        if offer.confirmation is None:
            offer.confirmation = self._spawn(self._machine.confirm_state(peer), "snapshot confirmation")
        self._spawn(self._respond(offer, peer, frame, reply), "snapshot chunk")

    def _spawn[T](self, work: Coroutine[Any, Any, T], name: str) -> asyncio.Task[T]:
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def expire(self, *, has_receiver: bool) -> None:
        """Close a snapshot that is no longer needed, or whose receivers make no progress. Called regularly.

        Args:
            has_receiver: whether this node leads, and a member is receiving the snapshot.
        """
        offer = self._offer
        if offer is None or offer.waiting_count:
            return
        now = self._clock()
        is_delivered = offer.is_finished and not has_receiver and now - offer.requested_at > REPEAT_SECONDS_MAX
        is_idle = now - offer.advanced_at > IDLE_SECONDS_MAX
        if is_delivered or is_idle:
            self._drop()

    async def close(self) -> None:
        """Close the snapshot, and wait until no thread reads the state. A later `take` opens a new one."""
        self._drop()
        while self._tasks:
            await asyncio.gather(*self._tasks, return_exceptions=True)

    def _renewed(self, index_min: int) -> _Offer:
        """Replace the current snapshot by a new one."""
        reader = self._state.open_reader()
        if reader.applied.index < max(1, index_min):
            reader.close()
            raise SnapshotTemporarilyUnavailable("the state on disk is older than the log")
        # A restore stages its records before they replace the state, and a snapshot would lack the staged records.
        if reader.is_staging:
            reader.close()
            raise SnapshotTemporarilyUnavailable("a snapshot is being restored")
        self._drop()
        self._offer = offer = _Offer(reader, self._random_bytes(SNAPSHOT_ID_BYTES), self._clock())
        log.info("opened a snapshot for a follower", extra={"index": reader.applied.index, "records": reader.count})
        return offer

    def _drop(self) -> None:
        """Stop offering the snapshot; its reader is closed once no thread uses it."""
        offer, self._offer = self._offer, None
        if offer is not None and offer.confirmation is not None:
            offer.confirmation.cancel()
        if offer is not None and offer.waiting_count == 0:
            offer.reader.close()

    async def _respond(
        self, offer: _Offer, peer: int, frame: ChunkRequest, reply: Callable[[ChunkReply], object]
    ) -> None:
        try:
            async with offer.lock:
                if offer is not self._offer:  # The snapshot was dropped while this request waited.
                    chunk = b""
                    seconds = 0.0
                else:
                    chunk, seconds = await self._read(offer, peer, frame.progress)
        finally:
            offer.waiting_count -= 1
            if offer is not self._offer and offer.waiting_count == 0:
                offer.reader.close()  # `_drop` has left this to the last request.
        await asyncio.sleep(seconds)  # as long as the read took: at most half of one core
        if chunk and chunk[0] == ChunkKind.END and not await offer.wait_for_confirmation():
            chunk = b""
            if offer is self._offer:
                log.warning("cannot send a snapshot: the other members do not confirm this node's state")
                self._drop()
        reply(ChunkReply(frame.snapshot_id, frame.progress, chunk))

    async def _read(self, offer: _Offer, peer: int, progress: bytes) -> tuple[bytes, float]:
        """Return a chunk (empty if the snapshot is not available) and how long reading it took."""
        began = self._clock()
        try:
            chunk = await to_the_end(self._run_in_thread(lambda: offer.stream.chunk(progress)))
            self._machine.check_records(offer.reader.applied.index, offer.records)
        except StorageError as error:
            log.warning("cannot send a chunk of a snapshot", extra={"reason": str(error)})
            if is_corruption(error):
                self._machine.note_corruption(error)
            return b"", 0.0
        finally:
            offer.records.clear()
        now = self._clock()
        offer.note_sent(peer, sequence_of(progress), chunk, now)
        return chunk, now - began


class SnapshotReceiver:
    """The receiving side of one node: one snapshot at a time. Every method is called on the event loop.

    Args:
        state: receives the snapshot; it is unchanged until its `install` is called.
        send: sends a request to a peer; False if it was dropped.
        run_in_thread: runs one write.
        reply_seconds_max: how long to wait for a response.
    """

    def __init__(
        self,
        state: StateStore,
        send: Callable[[int, ChunkRequest], bool],
        run_in_thread: RunInThread,
        *,
        reply_seconds_max: float = REPLY_SECONDS_MAX,
    ) -> None:
        self._state = state
        self._send = send
        self._run_in_thread = run_in_thread
        self._reply_seconds_max = reply_seconds_max
        self._request: tuple[int, ChunkRequest] | None = None
        self._reply: asyncio.Future[bytes] | None = None
        self._is_fetching = False
        self._is_closed = False

    async def fetch(self, peer: int, snapshot: Snapshot) -> None:
        """Receive a snapshot completely; then `state.install()` may be called.

        Raises:
            TransferFailed: this peer cannot send it, or there is no space for it.
        """
        assert not self._is_fetching, "one snapshot at a time"
        self._is_fetching = True
        try:
            snapshot_id = _decode_descriptor(snapshot.data).snapshot_id
            # The thread itself puts the installer on this stack. So it is closed even if this task is cancelled meanwhile,
            # and never gets the thread's result.
            opened = contextlib.ExitStack()
            try:
                installation = await to_the_end(self._run_in_thread(lambda: self._open(opened, snapshot_id)))
                await self._pull(peer, snapshot, snapshot_id, installation)
            finally:
                await to_the_end(self._run_in_thread(opened.close))
        except (OSError, StorageError, msgspec.DecodeError) as error:
            raise TransferFailed(f"cannot take a snapshot: {error}") from error
        finally:
            self._is_fetching = False

    def reply_received(self, peer: int, reply: ChunkReply) -> None:
        """Handle a response; one that matches no open request is dropped."""
        if self._request is None or self._reply is None or self._reply.done():
            return
        to, request = self._request
        if to == peer and (request.snapshot_id, request.progress) == (reply.snapshot_id, reply.progress):
            self._reply.set_result(reply.chunk)

    def give_up(self, text: str) -> None:
        """End a fetch that waits for a response."""
        if self._reply is not None and not self._reply.done():
            self._reply.set_exception(TransferFailed(text))

    def close(self) -> None:
        """End a fetch that waits for a response, and reject later ones."""
        self._is_closed = True
        self.give_up("this node is stopping")

    def _open(self, opened: contextlib.ExitStack, snapshot_id: bytes) -> Installation:
        """Open the installer, to be closed by `opened`; in a thread."""
        installer = opened.enter_context(contextlib.closing(self._state.open_installer()))
        return Installation(installer, snapshot_id)

    async def _pull(self, peer: int, snapshot: Snapshot, snapshot_id: bytes, installation: Installation) -> None:
        """Request chunk after chunk until the end."""
        corrupt_count = restart_count = 0
        while not installation.is_complete:
            chunk = await self._request_chunk(peer, ChunkRequest(snapshot_id, installation.progress))
            try:
                await to_the_end(self._run_in_thread(_taking(installation, chunk)))
            except Corrupt as error:
                corrupt_count += 1
                if corrupt_count >= ATTEMPTS_MAX:
                    raise TransferFailed(f"a chunk keeps being corrupt: {error}") from error
            except SnapshotMismatch as error:
                restart_count += 1
                if restart_count > RESTARTS_MAX:
                    raise TransferFailed(f"the received chunks do not match: {error}") from error
                await to_the_end(self._run_in_thread(installation.restart))
            else:
                corrupt_count = 0
        _check_log_position(snapshot, installation)

    async def _request_chunk(self, peer: int, request: ChunkRequest) -> bytes:
        for _ in range(ATTEMPTS_MAX):
            if self._is_closed:
                raise TransferFailed("this node is stopping")
            self._request = (peer, request)
            self._reply = asyncio.get_running_loop().create_future()
            self._send(peer, request)  # a dropped request counts as lost: it is repeated
            try:
                async with asyncio.timeout(self._reply_seconds_max):
                    chunk = await self._reply
            except TimeoutError:
                continue
            finally:
                self._request = self._reply = None
            if not chunk:
                raise TransferFailed("the sender no longer has this snapshot")
            return chunk
        raise TransferFailed("the sender does not respond")


def _taking(installation: Installation, chunk: bytes) -> Callable[[], None]:
    return lambda: installation.take(chunk)


def _check_log_position(snapshot: Snapshot, installation: Installation) -> None:
    """Raise unless the received snapshot is the one that was offered to the core."""
    manifest = installation.manifest
    assert manifest is not None, "a complete installation has a manifest"
    if (manifest.applied.index, manifest.applied.term) != (snapshot.meta.index, snapshot.meta.term):
        raise TransferFailed("the received snapshot is of another log position")
