"""Saving the whole state to a file, and restoring it atomically on every node.

    save      read barrier ▸ flush ▸ one read transaction, streamed during further writes; on any node
    restore   spool ▸ check everything (`opening.py`) ▸ copy ▸ freeze ▸ compare (`setbacks/`) ▸ stage ▸ swap; on the leader
    found     spool ▸ check everything ▸ found a cluster with it (`founding.py`); on a node that is not initialised

The *spool* is a temporary file with the upload. The *freeze* rejects all other writes. The comparison finds the *setbacks*:
the changes that the restore undoes. The records are *staged* through the log, and the *swap* replaces the state by them
(`staging.py`).

A restore takes one of three ways, by the keys of the file:

    this cluster's keys              `_bring_in`: the nodes stay unsealed
    other keys, and one member       `_replace_keys`: the records are staged without being opened, and the node seals itself
    other keys, and several members  `_replace_keys_of_all`: the automatic seal opens the file, and unseals each member again

Rules it enforces:

* A saved file contains every write that was acknowledged before the request.
* A damaged state gives no file, except by `salvage.py`. The records are counted and authenticated, for a client before the
  response begins.
* No check of a file can find a missing record. So the whole state is compared with a member meanwhile, and a difference ends
  the file before its last bytes. If no member responds in time, this node has the only usable state, and completes the file.
* Nothing changes before the uploaded file was read to its last byte, its checksums were compared, and its keys were found to
  be those of this cluster. Forcing skips the last check: a snapshot with other keys also replaces keys and shares, and this
  node seals itself in the same step. Several members accept that only if the automatic seal of each opens the file.
  The leader then puts the key of their authority into the new state, so that their certificates can still be renewed.
* Restored records reach every node as log entries, staged beside the live state. One last entry replaces the state by them,
  so each node has either the old state or the new one, at the same index. During that time nothing else can be proposed, so
  no acknowledged write is lost.
* The cluster keeps its own records: its key shares with their backups, its root keys, and the secrets for joining. A
  snapshot from before a change of the shares would otherwise need shares that nobody may have any more. Its keyring is opened
  with the root key of its time, which the state still has.
* Each restore adds a key term, because the records encrypted after the snapshot with the old terms are no longer counted.
* A snapshot names the cluster version that wrote it. A cluster with an older version rejects it.
* An interrupted restore (lost leadership, full disk) changes nothing; the staged records are dropped.
* Writing and checking a file uses at most half of one core, so that writes continue.
* Memory and disk space are limited: one chunk in memory, a few entries in flight, one upload at a time, and a reserve on the
  disk so that the node can continue.

`storage/snapshot/archive.py` has the file format, `storage/state/overlay.py` the staging; see
docs/internals/adr/0009-restoring-through-the-log.md.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from itertools import chain
from pathlib import Path
from typing import IO, Final
lazy import tempfile

from msgspec import structs

from conclave.cluster.errors import ClusterError, JoinRejected
from conclave.cluster.replica import SnapshotStatus
from conclave.core.background.comparison import Match
from conclave.core.levels import Level
from conclave.core.seal.batch_keys import close_earlier_terms
from conclave.core.seal.keys import Keys
from conclave.core.seal.member_secrets import read_secret, store_secret, was_exposed
from conclave.core.state.clock import has_other_pause, note_restore
from conclave.core.state.local_records import (
    AUTHORITY_KEY,
    CLUSTER_INFO,
    LISTENER_CA,
    REPLICATION_DIRECTORY,
    cluster_key,
)
from conclave.core.state.state_machine import RESTORING, ReplicatedState
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.errors import InternalError, InvalidRequest, RequestError, Unavailable
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import unwrap_keyring, wrap_keyring
from conclave.storage.barrier.seal import CLEAR_KEYS, KEYRING_KEY, authenticate, check_clear_records
from conclave.storage.errors import Corrupt, SnapshotMismatch, StorageError, WrongKey, is_corruption
from conclave.storage.snapshot.stream import SNAPSHOT_ID_BYTES, Pairs
from conclave.storage.state.store import StateReader
from conclave.system.lifecycle.node import Lifecycle
from conclave.system.lifecycle.seals.choice import Seals
from conclave.system.lifecycle.tls.records import known_listener_ca, read_listener_ca, store_listener_ca
from conclave.system.lifecycle.unseal.foreign_seal import open_root_key, unable_members
lazy from conclave.core.audit.chain.table import keep_checkpoints
lazy from conclave.core.node.vault import Vault
lazy from conclave.storage.archive.replay import Replay, Replayed
lazy from conclave.storage.snapshot.archive import SEAL_LOCATION, Server, write_file
lazy from conclave.system.backup.founding import bounded, found_with
lazy from conclave.system.backup.kept_seals import keep_seals
lazy from conclave.system.backup.opening import (
    StateCopy,
    clear_records,
    copy_of,
    paced,
    receive,
    records_with_tag,
    rejecting,
    replaying,
    require_space,
    unpaced,
    verify,
)
lazy from conclave.system.backup.salvage import SalvageReader
lazy from conclave.system.backup.setbacks.audit import require_working_device
lazy from conclave.system.backup.setbacks.report import Setbacks
lazy from conclave.system.backup.setbacks.survey import find_setbacks
lazy from conclave.system.backup.staging import (
    flush_new_state,
    next_chunk,
    own_records,
    portions_of,
    replacing_state,
    require_alone,
    without_events,
)

log = logging.getLogger(__name__)

DOWNLOADS_MAX: Final = 4
"""Simultaneous downloads. Each holds a read transaction, which keeps LMDB from reusing the pages that it sees."""
FIRST_MEMBER_BYTES: Final = 512
"""If a check fails before this position in a file, only the compression was checked, so the file may have another format."""

# A cluster is *paused* if all its nodes are suspended for a while. Its time then misses that period (`core/state/clock.py`).
OTHER_PAUSE: Final = (
    "the snapshot's cluster was paused, and this one was not, so its tokens and leases would end early here; "
    "restore it into a node that is not initialized, or use -force if its clocks were only wrong"
)
NOT_ALONE: Final = (
    "the snapshot was taken from a cluster with other keys, which the other members of this cluster could not open; "
    "remove them first (operator raft remove-peer), restore, and let them join again with wiped data directories; "
    "on an external store, stop them instead. Or restore it on a new node that is not initialized "
    '(see "Restore a lost cluster" in the manual)'
)
UNABLE: Final = "{}. These members lack its automatic seal, or are unreachable: {}"
JOINING: Final = "a node is joining the cluster; nothing has changed, try again"
COMPARISON_SECONDS_MAX: Final = 20.0
"""How long the end of a file waits for the comparison. So does the start of a download, to give its client the reason."""
CORRUPT_HERE: Final = (
    "the state of this node is corrupt: save a snapshot on another node; if no node is healthy, "
    "`conclave operator raft snapshot save -salvage` saves the intact records"
)
DIFFERS_HERE: Final = "the state of this node differs from that of another member, and may be corrupt; try again"
MAYBE_OF_VAULT: Final = "a snapshot of Vault or OpenBao needs `conclave operator import` instead"
INTERRUPTED: Final = (
    "the restore was interrupted; run `conclave status`: if the node is not initialized, restore again; if it shows a "
    "warning, follow that; otherwise the restore is complete. The cause: {cause}"
)


class Snapshots:
    """Saves and restores the state of one node. Every method runs on the event loop.

    Args:
        vault: the core to save or restore.
        spool_directory: directory for an upload while it is checked, in an unnamed file; None: that of temporary files.
        seals: the automatic seals of the configuration.
    """

    def __init__(self, vault: Vault, spool_directory: Path | None = None, seals: Seals | None = None) -> None:
        self._vault = vault
        self._seals = seals or Seals()
        self.spool_directory = spool_directory or _temporary_directory()
        self._is_receiving = False
        self._open_files: set[SavedFile] = set()
        self._status = SnapshotStatus()

    # -- saving --

    def report(self, **changes: object) -> None:
        """Change fields of this node's `SnapshotStatus`, and tell the other members."""
        self._status = structs.replace(self._status, **changes)
        self._vault.peers.announce_snapshots(self._status)

    async def download(self, *, is_salvage: bool = False) -> SavedFile:
        """Like `save`, for a client.

        The state is checked first, so that damage is reported before the response begins. Once the file has been read to its
        end, this node's `SnapshotStatus` shows the download.
        """
        began_seconds = self._vault.store.wall_ns() // NANOSECONDS
        file = await self.save(is_salvage=is_salvage)
        try:
            await file.check_state()
        except BaseException:
            file.close()
            raise
        # A *salvage* saves the intact records of a damaged state. It does not count as a backup.
        if not is_salvage:
            file.on_complete = lambda: self.report(downloaded_seconds=began_seconds)
        return file

    async def save(self, *, is_salvage: bool = False) -> SavedFile:
        """Return the current state as a file, to be read piece by piece and closed.

        Args:
            is_salvage: leave out damaged records, instead of failing.

        Raises:
            Unavailable: too many are being read, or the state cannot be written or is corrupt.
            ClusterError: no quorum confirms that this node has every acknowledged write.
        """
        if len(self._open_files) >= DOWNLOADS_MAX:
            raise Unavailable("too many snapshots are being saved; try again")
        vault = self._vault
        vault.serving_keys()  # This raises if the node is sealed or removed.
        # `gate.fault` is set while the state is known to be unusable.
        if vault.store.gate.fault and not is_salvage:
            raise Unavailable(CORRUPT_HERE)
        index = await vault.replica.read_barrier()
        # The reader sees only flushed records. A salvage adds the others itself, so it needs only the last swap flushed.
        flush_index = vault.store.overlay.swapped_at if is_salvage else index
        try:
            await vault.store.flush_up_to(flush_index)
        except StorageError as error:
            raise Unavailable(f"this node cannot write its state: {error}") from error
        keys = vault.serving_keys()  # again: a state with other keys may have replaced the old one in the meantime
        reader = vault.store.overlay.open_reader(is_salvage=is_salvage)
        try:
            barrier = _barrier_of(reader, keys, vault.store.overlay.unflushed() if is_salvage else {})
        except StorageError as error:
            reader.close()
            raise vault.failure(error) from error
        servers = [
            Server(peer.node_id, peer.cluster_address, suffrage=0 if peer.is_voter else 1)
            for peer in vault.membership.peers()
        ]
        log.info("saving a snapshot", extra={"index": reader.applied.index, "records": reader.count})
        salvage = SalvageReader(reader, barrier, vault.store.overlay) if is_salvage else None
        content = write_file(
            salvage or reader,
            os.urandom(SNAPSHOT_ID_BYTES),
            servers=servers,
            encrypt_sums=lambda sums: barrier.encrypt_record(SEAL_LOCATION, sums),
            version=vault.membership.cluster_version(),
            check=partial(authenticate, barrier),
        )
        measuring = salvage.measure() if salvage else ()
        file = SavedFile(vault.store, reader, chain(measuring, content), self._open_files.discard)
        file.salvage = salvage
        file.key_term = barrier.keyring.active
        if not is_salvage and len(servers) > 1:
            file.comparison = vault.scope(Level.CREATED).spawn(vault.comparison.await_match())
        self._open_files.add(file)
        return file

    # -- restoring --

    async def restore(
        self,
        upload: AsyncIterator[bytes],
        *,
        is_forced: bool = False,
        is_dry: bool = False,
        token: str = "",
        permit: Callable[[int], Awaitable[None]] | None = None,
    ) -> Setbacks:
        """Replace this cluster's state by that of an uploaded file, and return what that sets back; on the leader.

        Args:
            is_forced: accept `OTHER_PAUSE`, or other keys, after which this node is sealed. A corrupt state cannot take
                another audit block, so there it also accepts failing audit devices.
            is_dry: check and compare, and change nothing.
            token: that of the client; a dry run says if it would stop working.
            permit: called before anything changes, except in a dry run, and raises to reject the restore. It gets the time of
                the verified state, or 0 if that has other keys.

        Raises:
            InvalidRequest: it is not a snapshot, it is corrupt, or it has other keys and was not forced or other members
                could not open it; nothing has changed.
            TooLarge: there is not enough space; nothing has changed.
            Unavailable: another restore is in progress, or leadership was lost; the message tells the outcome.
            NotLeader: this node does not lead; nothing has changed.
        """
        vault = self._vault
        directory = self.spool_directory
        async with self._spooled(upload) as spool:
            # `rejecting` turns the errors of an invalid file into errors for the client. `replay` reads the spool's records.
            with rejecting(takes_other_keys=is_forced), replaying(vault, spool, directory) as replay:
                keys = vault.serving_keys()
                keyring = await verify(vault, replay, keys, takes_other_keys=is_forced)
                # `keyring` opens the file's records. It is None for other keys, which only a forced restore accepts.
                if permit and not is_dry:
                    await permit(0 if keyring is None else replay.result().time_ns)
                if keyring is None and len(vault.membership.peers()) <= 1:
                    require_alone(vault, NOT_ALONE)
                    setbacks = await (self._compare(None) if is_dry else self._replace_keys(replay, keys))
                elif keyring is None:
                    setbacks = await self._replace_keys_of_all(replay, keys, is_dry=is_dry)
                else:
                    # A `StateCopy` holds the records as a state that can be changed before it goes live.
                    with contextlib.closing(await copy_of(vault, replay, keyring, directory)) as copy:
                        # The copy has all records, so the upload's space can be freed.
                        await vault.store.in_thread(spool.close)
                        await self._check_copy(copy, is_forced=is_forced, is_dry=is_dry)
                        setbacks = await (self._compare(copy, token) if is_dry else self._bring_in(copy, keys))
                if not is_dry:
                    fields = {"records": replay.result().count, "other_keys": keyring is None}
                    log.info("restored a snapshot", extra=fields | setbacks.counts)
        return setbacks

    async def found(self, upload: AsyncIterator[bytes], lifecycle: Lifecycle) -> Replayed:
        """Initialise this node with an uploaded file. Until that is checked, an init or a join may come first, and wins.

        Raises:
            InvalidRequest: the node is initialised, the file is not a valid snapshot, or it arrives too slowly; nothing has
                changed.
            TooLarge: there is not enough space; nothing has changed.
            Unavailable: another restore is in progress, or this one was interrupted; the message tells what to do.
        """
        lifecycle.founding.require_new()
        async with self._spooled(bounded(upload, lifecycle.founding.require_new)) as spool:
            with rejecting(), replaying(self._vault, spool, self.spool_directory) as replay:
                try:
                    await verify(self._vault, replay, None, takes_other_keys=True)
                except (Corrupt, SnapshotMismatch, WrongKey) as error:
                    is_foreign = spool.tell() < FIRST_MEMBER_BYTES  # The check has failed at the start of the file.
                    raise InvalidRequest(f"{error}; {MAYBE_OF_VAULT}" if is_foreign else str(error)) from error
                replayed = replay.result()
                with lifecycle.founding.running():
                    try:
                        await found_with(
                            self._vault.store, self._vault.membership, self._records(replay), replayed.time_ns
                        )
                    except JoinRejected as error:
                        raise InvalidRequest(str(error)) from error
                    except (ClusterError, RequestError, StorageError) as error:
                        raise Unavailable(INTERRUPTED.format(cause=error)) from error
        await flush_new_state(self._vault.store)
        log.info("initialized from a snapshot", extra={"records": replayed.count})
        return replayed

    @contextlib.asynccontextmanager
    async def _spooled(self, upload: AsyncIterator[bytes]) -> AsyncIterator[IO[bytes]]:
        """Yield an upload as a file; one at a time."""
        if self._is_receiving:
            raise Unavailable(RESTORING)
        self._is_receiving = True
        spool = None
        try:
            spool = await receive(self._vault, upload, self.spool_directory)
            yield spool
        finally:
            self._is_receiving = False
            if spool is not None:
                self._vault.store.in_thread_later(spool.close)

    async def check(self, file: IO[bytes]) -> int:
        """Verify a file as before a restore, and return its number of records.

        Raises:
            Corrupt, SnapshotMismatch: it is corrupt, or contains invalid records.
            WrongKey: its keys are not those of this cluster.
        """
        with replaying(self._vault, file, self.spool_directory) as replay:
            await verify(self._vault, replay, self._vault.serving_keys())
            return replay.result().count

    def _records(self, replay: Replay) -> AsyncIterator[Pairs]:
        """Yield the records to restore from a file whose keys this node lacks, without decrypting them."""
        return (_restorable(pairs) async for pairs in unpaced(self._vault.store, records_with_tag(replay)))

    async def _check_copy(self, copy: StateCopy, *, is_forced: bool, is_dry: bool) -> None:
        """Reject a state of this cluster for lack of space, for another pause, or for its audit devices; see `restore`."""
        require_space(self.spool_directory, 2 * copy.scratch.size_bytes)  # in the log, and beside the live state
        if not is_forced and has_other_pause(copy.view(), copy.time_ns):
            # Setting this cluster's time back to the snapshot's would revive its expired batch tokens.
            raise InvalidRequest(OTHER_PAUSE)
        accepts_failing_audit = is_forced and self._vault.store.gate.fault
        if not accepts_failing_audit:
            await self._require_audit(copy, is_dry=is_dry)

    async def _bring_in(self, copy: StateCopy, keys: Keys) -> Setbacks:
        """Stage a state of this cluster on every node, then swap."""
        vault = self._vault
        store = self._vault.store
        # The freeze lasts for this block. Its last call, `staging.run`, stages the records and swaps.
        with replacing_state(vault) as staging:
            await staging.settle()  # The writes from before the freeze are applied after this.
            self._require_keys(keys)
            # The new state gets the copy's keyring with a new key term. Key terms that this cluster has ended stay ended.
            keyring = copy.barrier.keyring.restored_over(keys.barrier.keyring, store.now_ns())
            copy.adopt(keyring)
            # These records of the live state replace the snapshot's. A value of None leaves that key out of the new state.
            kept_records = own_records(vault, store.writing(), keyring)
            ca_key = cluster_key(copy.barrier, LISTENER_CA)  # the storage key of the CA of the listeners' certificates
            # The cluster may know that it lacks writes which an archive has, and the snapshot may end with those writes.
            brings_lost_writes = vault.role_gate.loss.ends_at(copy.time_ns)
            if brings_lost_writes:  # Then the snapshot's CA is newer than this cluster's.
                kept_records.pop(ca_key, None)
            else:  # The snapshot's CA may have been replaced, or be another cluster's. None keeps it out.
                kept_records.setdefault(ca_key, None)
            await keep_seals(vault, copy.view())  # The live seals of namespaces are written into the copy.
            setbacks = await self._compare(copy)
            note_restore(copy.view())
            # The live checkpoints of the audit logs are added to the copy, too.
            keep_checkpoints(vault.view(keys, store.reading()), copy.view())
            staging.time_ns = lambda: copy.time_ns
            await staging.run(portions_of(_chunks_of(copy), kept_records))
        return setbacks

    async def _replace_keys(self, replay: Replay, keys: Keys) -> Setbacks:
        """Stage another cluster's state on the only member, then swap, which seals this node."""
        with replacing_state(self._vault, changes_keys=True) as staging:
            self._require_keys(keys)
            setbacks = await self._compare(None)
            staging.before_swap = partial(require_alone, self._vault, NOT_ALONE)
            staging.time_ns = lambda: replay.result().time_ns
            staging.rewinds = await self._brings_its_time(replay, keys)
            await staging.run(portions_of(self._records(replay), {}))
            await flush_new_state(self._vault.store)
        return setbacks

    async def _replace_keys_of_all(self, replay: Replay, keys: Keys, *, is_dry: bool) -> Setbacks:
        """Like `_replace_keys`, with several members. Each seals itself at the swap, and its automatic seal unseals it."""
        vault = self._vault
        store = self._vault.store
        members = self._members()
        # `clear` has the file's records for unsealing. From them, this node's automatic seal must get the file's root key.
        clear = await clear_records(vault, replay)
        if (root_key := await open_root_key(self._seals, clear)) is None:
            raise InvalidRequest(NOT_ALONE)
        keyring_of_file = unwrap_keyring(root_key, clear[KEYRING_KEY])
        await store.in_thread(partial(replay.authenticate, keyring_of_file))
        # Each other member must be able to do the same, or it would stay sealed after the swap.
        if unable := await unable_members(vault.peers, set(members.values()) - {vault.node_id}, clear):
            raise InvalidRequest(UNABLE.format(NOT_ALONE, ", ".join(unable)))
        keyring = keyring_of_file.rotate(store.now_ns(), after=keys.barrier.keyring.active)
        with contextlib.closing(await copy_of(vault, replay, keyring, self.spool_directory)) as copy:
            require_space(self.spool_directory, 2 * copy.scratch.size_bytes)
            # This restore is always forced. So a corrupt state accepts failing audit devices, as in `_check_copy`.
            if not store.gate.fault:
                await self._require_audit(copy, is_dry=is_dry)
            if is_dry:
                return await self._compare(None)
            with replacing_state(vault, changes_keys=True) as staging:
                await staging.settle()
                self._require_keys(keys)
                # The members keep their certificates, so the new state gets the key of the authority that has issued them.
                live = vault.view(keys, store.reading())
                authority_key = read_secret(live, keys, AUTHORITY_KEY)
                is_exposed = was_exposed(live, AUTHORITY_KEY)
                assert authority_key is not None, "written when the cluster was founded"
                new_keys = Keys(root_key, copy.barrier)
                store_secret(copy.view(), new_keys, AUTHORITY_KEY, authority_key, is_exposed=is_exposed)
                note_restore(copy.view())
                if not read_listener_ca(copy.view(), new_keys) and (ca := known_listener_ca(vault)):
                    store_listener_ca(copy.view(), new_keys, ca)
                # This limits how long the earlier key terms validate batch tokens.
                close_earlier_terms(copy.view(), keyring)
                setbacks = await self._compare(None)
                staging.before_swap = partial(self._require_no_new_member, members)
                staging.rewinds = await self._brings_its_time(replay, keys)
                staging.time_ns = lambda: copy.time_ns
                await staging.run(portions_of(_chunks_of(copy), {KEYRING_KEY: wrap_keyring(root_key, keyring)}))
        await flush_new_state(store)
        return setbacks

    async def _brings_its_time(self, replay: Replay, keys: Keys) -> bool:
        """Tell whether the cluster's time may go back to that of a file with other keys.

        It may if the file comes from an unrelated cluster, because then no token, key or archive refers to this cluster's
        time. Such a cluster hashes the names of records with another key, so its file lacks the storage key that
        `CLUSTER_INFO` has here.
        """
        own_key = cluster_key(keys.barrier, CLUSTER_INFO)
        is_related = False
        async for pairs in unpaced(self._vault.store, replay.records()):
            is_related = is_related or any(key == own_key for key, _ in pairs)
        return not is_related

    def _members(self) -> dict[int, str]:
        return {peer.raft_id: peer.node_id for peer in self._vault.membership.peers()}

    def _require_no_new_member(self, known: dict[int, str]) -> None:
        if self._vault.admitting or self._members().keys() - known.keys():
            raise Unavailable(JOINING)

    async def _compare(self, copy: StateCopy | None, token: str = "") -> Setbacks:
        """Return what replacing the live state by `copy` undoes. None stands for a file with other keys."""
        return await find_setbacks(self._vault, copy, token=token)

    async def _require_audit(self, copy: StateCopy, *, is_dry: bool) -> None:
        await require_working_device(self._vault.audit_broker, copy.view(), is_dry=is_dry)

    def _require_keys(self, keys: Keys) -> None:
        if self._vault.serving_keys() is not keys:  # The file was checked with `keys`, so that result may be outdated.
            raise Unavailable(RESTORING)


async def _chunks_of(copy: StateCopy) -> AsyncIterator[Pairs]:
    records = copy.scratch.pairs()
    while chunk := next_chunk(records):
        yield copy.without_ended_terms(_restorable(chunk))
        await asyncio.sleep(0)


def _restorable(pairs: Pairs) -> Pairs:
    """Drop a snapshot's events, and its role in replication: a copy must not act as the original."""
    return [(key, value) for key, value in without_events(pairs) if not key.startswith(REPLICATION_DIRECTORY)]


def _temporary_directory() -> Path:
    return Path(tempfile.gettempdir())


def _barrier_of(reader: StateReader, keys: Keys, unflushed: dict[bytes, bytes | None]) -> Barrier:
    """Return a barrier with the keyring of a state, because this node's own one may be newer than the file.

    Raises:
        StorageError: its records for unsealing are damaged, or its keyring does not open.
    """
    clear = {key: unflushed.get(key) or reader.get(key) or b"" for key in CLEAR_KEYS}
    check_clear_records(clear)
    _, keyring = keys.open_keyring(clear[KEYRING_KEY])
    return Barrier(keyring)


class SavedFile:
    """A snapshot file that is produced while it is read. It can serve as the `Download` of a response.

    Attributes:
        comparison: of the state with a member's; None for a salvage, and without other members.
        is_matched: whether that comparison has found the whole state to be equal.
        on_complete: called after the last piece has been read.
    """

    def __init__(
        self,
        store: ReplicatedState,
        reader: StateReader,
        content: Iterator[bytes],
        closed: Callable[[SavedFile], None],
    ) -> None:
        self._store = store
        self._reader = reader
        self._content = content
        self._closed = closed
        self._first_piece = b""
        self.applied = reader.applied
        self.key_term = 0  # the active one of its keyring
        self.is_matched = False
        self.salvage: SalvageReader | None = None
        self.comparison: asyncio.Task[Match] | None = None
        self.on_complete: Callable[[], None] = lambda: None

    async def check_state(self) -> None:
        """Read up to the file's first bytes, which follow a pass through the whole state; raises like the iteration."""
        await self._await_comparison()
        async with contextlib.aclosing(self._pieces()) as pieces:
            while not self._first_piece:
                self._first_piece = await anext(pieces)

    async def _await_comparison(self) -> None:
        """Wait for the comparison, for a limited time; raise `Unavailable` if it has found a difference or was cancelled."""
        task = self.comparison
        if task is None:
            return
        finished, _ = await asyncio.wait([task], timeout=COMPARISON_SECONDS_MAX)
        if not finished:
            return
        if task.cancelled() or task.result() is Match.SUSPECT:
            raise Unavailable(CORRUPT_HERE if self._store.gate.fault else DIFFERS_HERE)
        self.is_matched = task.result() is Match.EQUAL

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield the file's bytes, in pieces of about a chunk; empty ones while the state is measured.

        Raises:
            Unavailable: the state is corrupt, or differs from a member's.
            InternalError: the state cannot be read.
        """
        # One piece is held back until the comparison has ended: without its last piece, a file cannot be restored.
        held = self._first_piece
        async for piece in self._pieces():
            if piece:
                yield held
                held = piece
            else:
                yield b""
        await self._await_comparison()
        if self.comparison and not self.is_matched:
            log.warning("saved a snapshot that no other member could check")
        yield held
        self.on_complete()

    async def _pieces(self) -> AsyncGenerator[bytes]:
        try:
            async for piece in paced(self._store, self._content):
                if self._store.gate.fault and not self.salvage:
                    raise Unavailable(CORRUPT_HERE)
                yield piece
        except StorageError as error:
            if is_corruption(error):
                self._store.note_corruption(error)
                raise Unavailable(CORRUPT_HERE) from error
            raise InternalError(f"the snapshot cannot be read: {error}") from error

    def close(self) -> None:
        """Release the state, after the current read."""
        self._closed(self)
        if self.comparison is not None:
            self.comparison.cancel()
        self._store.in_thread_later(self._reader.close)
