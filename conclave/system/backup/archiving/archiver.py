"""A node's part in archiving: it buffers entries, and runs a writer for each archive while it is active.

An *archive* is a continuous backup in a bucket or directory: *bases*, which are snapshots, and *segments* with the log
entries that follow. A primary's secondaries replay one of its archives, the *archive of replication*. A cluster takes an
archive over, as a promoted secondary does, by writing a segment called a *claim*. `writer.py` defines the further terms.

`Archiver.follow` starts and stops the writers as the state and the node's level change. Every node buffers the applied
entries, so that it could continue the archives as the next leader. The leader announces how far all archives have come, and
each node trims its buffer to that.

Writers make *findings* that a later leader could not repeat, such as that an archive has writes which this cluster lacks.
`_keep_reporting` stores them in the archives' settings and in the record of a loss (`core/state/loss.py`), together with the
*breaks* of the log: the times without entries around each change of the term (`history.py`).

The *look* is the first read of the archives after the process has started, to learn whether this cluster is still the newest
one. This module reports its progress to `vault.role_gate`, and `core/standing.py` says what waits for it.
"""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import structs

from conclave.cluster.errors import ClusterError
from conclave.cluster.health import Check
from conclave.cluster.replica import ArchiveStatus, SnapshotStatus
from conclave.core.context.request_context import RequestContext
from conclave.core.levels import Level
from conclave.core.node.vault import Vault
from conclave.core.scope import ENDED
from conclave.core.seal import rotation
from conclave.core.seal.authority import request_new_authority
from conclave.core.seal.member_secrets import was_exposed
from conclave.core.standing import BEHIND, Look, State
from conclave.core.state.local_records import AUTHORITY_KEY
from conclave.core.state.loss import Lack, Loss, read_loss, store_loss
from conclave.core.state.role import Role, read_role
from conclave.core.state.view import StateView
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.errors import Unavailable
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.keyrings import encrypt_keyrings
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.errors import StorageError
from conclave.system.backup.archive_settings import (
    ArchiveSettings,
    Mark,
    Pairing,
    has_been_paired,
    keep_pairings,
    read_archives,
    read_pairings,
    store_archives,
)
from conclave.system.backup.archiving.buffer import Buffer
from conclave.system.backup.archiving.chain import Chain
from conclave.system.backup.archiving.demotion import Demoter
from conclave.system.backup.archiving.history import store_breaks
from conclave.system.backup.archiving.locations import open_archive
from conclave.system.backup.archiving.status import LOST, Status
from conclave.system.backup.archiving.writer import Writer
from conclave.system.backup.schedule import LOOK_SECONDS, failure_of
from conclave.system.backup.snapshots import Snapshots
from conclave.system.lifecycle.unseal.root_key_rotation import earlier_root_keys, retire_earlier_root_keys
from conclave.tasks import together

WAIT_SECONDS_MAX: Final = 3.0
"""How long a rotation, a stop or a request for the status waits for an archive."""
INHERITED: Final = (
    "these settings come from another cluster, by a restore or a migration; "
    "if that cluster is gone for good, `conclave operator take-over` claims the archive"
)
PAUSED_JOBS: Final = "this node has pause_jobs, so it may be a copy, and leaves the archive alone"
NEW_AUTHORITY: Final = (
    "An older release let secondaries read the key of the cluster's authority, so it is replaced. "
    "A sealed member is then cut off until it is unsealed, and a Raft member that is down must join again. "
    "`conclave read sys/rotate/all` shows the progress."
)


class _Wanted(NamedTuple):
    """What the committed state asks of the writers.

    Attributes:
        archives: those that get a writer, by name.
        keyring: None if this node writes nothing, because it is not active or cannot read its state.
        keyring_copies: the keyring, encrypted for each secondary.
        root_keys: the current and earlier ones, which may open a keyring that a buffered entry stores.
    """

    archives: dict[str, ArchiveSettings]
    role: Role
    keyring: Keyring | None
    keyring_copies: dict[bytes, bytes]
    root_keys: Sequence[bytes]

    @classmethod
    def nothing(cls) -> _Wanted:
        return cls(archives={}, role=Role(), keyring=None, keyring_copies={}, root_keys=())

    def is_final(self, name: str) -> bool:
        """Tell whether an archive gets the last writes of a primary that is being demoted."""
        return self.role.is_demoting and name == self.role.archive


class Archiver:
    """The buffer and the writers of one node.

    Attributes:
        readers: the name of an archive for each running download from it. Its old objects are not deleted meanwhile.
        writers: by the archive's name. A secondary has none for the archive that it follows.
        demoter: watches the archive of replication for another cluster's claim (`demotion.py`), while it has a writer.
    """

    def __init__(self, vault: Vault, snapshots: Snapshots, allowed_paths: Sequence[Path]) -> None:
        # This makes `_keep_reporting` run at once, because a crash would lose the findings that are not stored yet.
        self._wake = asyncio.Event()
        self.buffer = Buffer(vault.store, self._wake.set)
        self.readers: list[str] = []
        self._vault = vault
        self._snapshots = snapshots
        self._allowed_paths = allowed_paths
        self.writers: dict[str, Writer] = {}
        self.demoter: Demoter | None = None
        self._buffering = ENDED  # a scope that is open while the state has archives
        self._stored_breaks: dict[int, int] = {}
        # For the next writer of each archive: the checksum of the last segment that an earlier writer knew to be genuine.
        self._known_checksums: dict[str, bytes] = {}
        self._last_uploads: set[asyncio.Task[str]] = set()
        self._follow_metrics()
        if vault.is_sealed:
            # The process has just started, perhaps on an old disk. From now on, requests wait for the look.
            vault.role_gate.expect_look()

    def follow(self, *, has_archives: bool) -> None:
        """Adapt to the settings, and to this node's role."""
        vault = self._vault
        wanted = self._wanted()
        self._stop_outdated_writers(wanted)
        self._follow_log(has_archives=has_archives)
        for name in wanted.archives.keys() - self.writers.keys():
            self._start_writer(name, wanted.archives[name], is_final=wanted.is_final(name))
        self._give_keys_to_writers(wanted)
        is_writing = wanted.keyring is not None
        vault.role_gate.standing.has_secondaries = is_writing and has_been_paired(vault.store.reading())
        self._set_demoter(self.writers.get(wanted.role.archive))
        # The report may change the node's health, to which consensus reacts. It is deferred, because consensus may be the
        # caller of this method.
        asyncio.get_running_loop().call_soon(self._report)

    def _stop_outdated_writers(self, wanted: _Wanted) -> None:
        """Stop each writer whose archive is gone or has other settings. New findings alone do not restart a writer."""
        for name, writer in list(self.writers.items()):
            settings = wanted.archives.get(name)
            if settings is not None and settings.without_findings() == writer.status.settings.without_findings():
                writer.status.settings = settings
            if writer.status.settings == settings and writer.is_final == wanted.is_final(name):
                continue
            self._known_checksums[name] = writer.known_checksum
            chain = self.writers.pop(name).stop()
            if chain and chain.unsent:  # The writer has made segments that it has not uploaded yet.
                task = asyncio.create_task(_send_last(chain))  # It outlasts the core's tasks.
                self._last_uploads.add(task)
                task.add_done_callback(self._last_uploads.discard)

    def _follow_log(self, *, has_archives: bool) -> None:
        """Buffer entries, and report, for as long as the state has archives."""
        vault = self._vault
        if not has_archives:
            self._buffering.end()
        elif not self._buffering.is_open:
            self.buffer.clear()
            self._buffering = vault.scope(Level.CREATED).child("buffer of archives")
            self._buffering.defer(self.buffer.clear)
            self._buffering.defer(vault.store.follow_entries(self.buffer.add))
            self._buffering.spawn(self._keep_reporting())

    def _give_keys_to_writers(self, wanted: _Wanted) -> None:
        for name, writer in self.writers.items():
            assert wanted.keyring is not None, "it comes with the settings"
            is_replicated = name == wanted.role.archive
            copies = wanted.keyring_copies if is_replicated else {}
            # Each encryption gives other bytes, which the writer would send again. So unchanged copies are not replaced.
            if (wanted.keyring, copies.keys()) != (writer.committed_keyring, writer.keyrings.keys()):
                writer.keyrings = copies
            writer.committed_keyring = wanted.keyring
            writer.root_keys = wanted.root_keys
            writer.is_replicated = is_replicated

    def _wanted(self) -> _Wanted:
        """Return what the committed state asks for.

        The keyring is read from that state, too. The node's own keyring may already have a new key term from the revocation
        of a secondary that is only proposed.
        """
        vault = self._vault
        if vault.level < Level.ACTIVE:
            return _Wanted.nothing()
        try:
            keys = vault.serving_keys()
            view = vault.view(keys, vault.store.reading())
            archives = read_archives(view)
            role = read_role(view)
            pairings = [(it.public_key, it.secret) for it in read_pairings(view).values()]
            _, keyring = keys.stored_in(view.transaction)  # `Vault.committed_keyring` may learn of an entry later.
            root_keys = (*keys.root_keys, *earlier_root_keys(view, keys)) if archives else ()
        except StorageError as error:
            vault.failure(error)
            return _Wanted.nothing()
        if role.is_secondary and not role.is_demoting:
            archives.pop(role.archive, None)
        return _Wanted(archives, role, keyring, encrypt_keyrings(keyring, pairings), root_keys)

    def _start_writer(self, name: str, settings: ArchiveSettings, *, is_final: bool) -> None:
        status = Status(settings)
        if not settings.may_be_empty:
            status.mark = settings.mark
        if settings.reports_loss:
            status.report_loss()
        # A restored or copied cluster has the original's settings, and must not write to the original's archive.
        is_inherited = settings.owner != self._vault.membership.cluster_id
        if self._vault.jobs.is_paused and (is_inherited or not settings.ignores_pause):
            status.pause = PAUSED_JOBS
        elif is_inherited:
            status.pause = INHERITED
        elif settings.is_behind:
            status.pause = BEHIND
        writer = self.writers[name] = Writer(
            self._vault,
            self._vault.scope(Level.ACTIVE),
            self._snapshots,
            self.buffer,
            status,
            open_archive=partial(self._open, name, status),
            has_readers=lambda: name in self.readers,
            on_paused=self.look_again,
            is_final=is_final,
        )
        writer.known_checksum = self._known_checksums.get(name, b"")
        # The writer takes over the stored `Lack`, which describes the archive's writes that this cluster lacks. If the
        # settings are no longer behind, that record is outdated: an older release, which ignores it, has stored the
        # operator's decision.
        if settings.is_behind:
            with contextlib.suppress(StorageError):  # The role gate reports a damaged record.
                writer.lack = read_loss(self._vault.reading()).lacks.get(name)
        writer.on_looked = self._wake.set
        writer.start()
        self._wake.set()
        writer.scope.spawn(self._wake_when_known(writer))

    async def _wake_when_known(self, writer: Writer) -> None:
        await writer.is_known.wait()
        self._wake.set()

    def lacking_new_base(self) -> list[str]:
        """Return the archives that still need a base from after the last full rotation of the keys, except paused ones."""
        return sorted(name for name, it in self.writers.items() if it.lacks_new_base and not it.status.pause)

    def is_behind(self, name: str) -> bool:
        """Tell whether an archive has writes that this cluster lacks, even if that is not stored yet."""
        return name in self.writers and self.writers[name].status.pause == BEHIND

    def look_again(self) -> None:
        """Search the archive for a claim again, with a new demoter. The last or running search may be outdated."""
        demoter = self.demoter
        if demoter and not demoter.writer.is_final:
            self._set_demoter(None)
            self._set_demoter(demoter.writer)

    def _set_demoter(self, writer: Writer | None) -> None:
        """Ensure that a demoter runs beside this writer, and beside no other. None only stops the present one."""
        if self.demoter and self.demoter.writer is not writer:
            self.demoter.task.cancel()
            self.demoter = None
        if writer and not self.demoter:
            opening = partial(open_archive, writer.status.settings, self._allowed_paths)
            self.demoter = Demoter(self._vault, writer, opening)

    async def _open(self, name: str, status: Status) -> Archive:
        """Open the archive of a writer.

        A directory that is missing or lacks the newest backups gets new ones, because they may have been moved away. But a
        primary must not mistake an empty mount point for the archive of replication, where a promoted secondary stores its
        claim. So that archive is never created here, and must reach the *mark*, a segment that the cluster remembers.
        """

        def required_mark() -> Mark | None:
            return status.mark if name == self._vault.role.archive else None

        await self.await_last_uploads()
        may_create = name != self._vault.role.archive
        return await open_archive(status.settings, self._allowed_paths, may_create=may_create, mark=required_mark)

    def state_dropped(self) -> None:
        """End the segments of a state that is being replaced."""
        for writer in self.writers.values():
            writer.state_dropped()
        self._wake.set()
        self.buffer.clear()

    async def await_last_uploads(self) -> None:
        """Wait for the last segments of the writers that have stopped."""
        if self._last_uploads:
            await asyncio.wait(self._last_uploads)

    async def flush(self) -> None:
        """Wait briefly until the writers have archived the writes so far. Failing writers are not waited for."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WAIT_SECONDS_MAX):
                await together(writer.flush() for writer in self.writers.values() if writer.keeps_up)

    async def status(self, name: str) -> Status | None:
        """Return the status of an archive, after a brief wait for a new writer; None if there is no writer."""
        writer = self.writers.get(name)
        if writer is None:
            return None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(WAIT_SECONDS_MAX):
                await writer.is_known.wait()
        self._report()
        if self.writers.get(name) is not writer:  # It was replaced during the wait.
            return await self.status(name)
        return writer.status

    async def _keep_reporting(self) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LOOK_SECONDS):
                    await self._wake.wait()
            self._wake.clear()
            self._report()
            if self._has_findings:
                await failure_of(self._commit_findings(), "cannot update the settings of archives")
                self._report()

    @property
    def _has_findings(self) -> bool:
        loss = self._vault.role_gate.loss
        return (
            self._has_new_breaks
            or self._updated_loss(loss) != loss
            or any(self._updated(it) != it.status.settings for it in self.writers.values())
        )

    @property
    def _has_new_breaks(self) -> bool:
        """Whether the buffer has breaks that must be stored.

        Breaks are needed only for secondaries, and while an archive has not been compared with the log, so has no `head`.
        """
        are_needed = any(
            it.writes_segments and (it.is_replicated or not it.status.head) for it in self.writers.values()
        )
        return are_needed and self.buffer.breaks != self._stored_breaks

    async def _commit_findings(self) -> None:
        breaks = self.buffer.breaks
        with contextlib.suppress(ClusterError, Unavailable):  # The next report repeats it.
            if await self._vault.commit(self._vault.scope(Level.ACTIVE), self._store_findings):
                self._stored_breaks = breaks

    def _store_findings(self, view: StateView) -> None:
        """Store what the writers know and a later leader could not find out."""
        stored = read_archives(view)
        loss = read_loss(view)
        store_breaks(self.buffer, view)
        # The findings build on the records that the role gate and the writers know. If `view` has other ones, an operator's
        # change is in flight, and must not be overwritten.
        if loss != self._vault.role_gate.loss or any(
            it.status.settings != stored.get(name) for name, it in self.writers.items()
        ):
            return
        updated = stored | {name: self._updated(it) for name, it in self.writers.items()}
        if updated != stored:
            store_archives(view, updated)
        store_loss(view, self._updated_loss(loss))

    def _updated_loss(self, loss: Loss) -> Loss:
        """Return the record of a loss with the findings of all writers."""
        if self._vault.level < Level.ACTIVE:
            return loss
        if self._vault.role.is_secondary:
            return Loss()
        standing = self._vault.role_gate.standing
        lacks = self._lacks()
        # Once the loss has stopped the cluster, which then serves no secrets or logins, `served_until_ns` stays as it is.
        if loss.state is not State.STOPPED:
            # If the cluster has served no request since its start, all its accepted writes are from earlier terms, which
            # end at `inherited_ns`. Otherwise the time of its last write is unknown: 0.
            until_ns = self.buffer.inherited_ns if lacks and not standing.has_served else 0
            loss = structs.replace(loss, served_until_ns=until_ns)
        # `is_resumed` is the operator's declaration that no secondary was promoted. Here it can only end: `standing` drops
        # it after a read of the archive, or when a check raises a doubt.
        loss = structs.replace(loss, lacks=lacks, is_resumed=loss.is_resumed and standing.is_resumed)
        if restored := self._restored():
            return loss.without(*restored)
        return loss

    def _lacks(self) -> dict[str, Lack]:
        return {name: it.lack for name, it in self.writers.items() if it.lack}

    def _restored(self) -> list[str]:
        """Return the archives whose lost writes a restore has brought back."""
        swap_index, restored_time_ns = self._vault.store.last_swap
        # Only the last restore that this node has proposed counts, and only if the present state comes from it.
        if swap_index != self._vault.store.overlay.swapped_at:
            return []
        return Loss(self._lacks()).restored_by(restored_time_ns)

    def _look(self, announced: Sequence[ArchiveStatus]) -> Look:
        """Return how far the cluster has come with its first look; a standby judges by the leader's announcement."""
        vault = self._vault
        loss = self._vault.role_gate.loss
        # A secondary needs no look, and neither does a cluster without archives.
        if vault.role.is_secondary or not self._buffering.is_open:
            return Look.DONE
        if vault.level < Level.ACTIVE:
            if not announced:
                return Look.NOT_BEGUN
            # The leader announces a checksum once it knows a genuine segment of that archive.
            return Look.DONE if all(it.known_checksum for it in announced) else Look.RESPONDING
        if self._updated_loss(loss).state is not loss.state:  # A loss has begun or ended, and that is not stored yet.
            return Look.STORING
        looks = {it.look for it in self.writers.values() if it.writes_segments}
        # The archive for which requests wait longest decides. They wait longer for one that responds than for a silent one,
        # and not at all for one that has failed.
        for look in (Look.RESPONDING, Look.SILENT, Look.FAILED):
            if look in looks:
                return look
        return Look.DONE

    def _updated(self, writer: Writer) -> ArchiveSettings:
        """Return the settings of a writer's archive with the writer's findings. `ArchiveSettings` explains each field."""
        status = writer.status
        settings = writer.status.settings
        if writer.lack and writer in map(self.writers.get, self._restored()):
            # A restore has brought back the writes that the cluster lacked, so the writer need no longer pause.
            return structs.replace(settings, is_behind=False, abandoned_ns=writer.lack.time_ns)
        if status.inherited_retention:
            settings = settings.keeping(*status.inherited_retention)
        # Once the cluster runs its jobs, a later node with `pause_jobs` may be its copy, and must not write.
        if not self._vault.jobs.is_paused:
            settings = structs.replace(settings, ignores_pause=False)
        settings = structs.replace(settings, reports_loss=status.faults.get("verification") == LOST)
        if status.mark:
            settings = structs.replace(settings, may_be_empty=False, mark=status.mark)
        # Once the writer has a `head`, the last stored segment, any right to replace a claim has been used, and ends.
        if status.head:
            generation = max(settings.generation, status.head.generation)
            settings = structs.replace(settings, generation=generation, replaced_claim=0)
        # `abandon_history` gives up the archive's writes of any time. Once the archive continues this log again, that covers
        # only the writes up to its present end, so that a later loss is noticed.
        if status.head and self.buffer.continues(status.head.last):
            settings = structs.replace(settings, abandoned_ns=min(settings.abandoned_ns, status.head.last.time_ns))
        return structs.replace(settings, is_behind=settings.is_behind or status.pause == BEHIND)

    def _report(self) -> None:
        """Announce the archives, report their health, and trim the buffer."""
        archives = tuple(
            ArchiveStatus(name, writer.status.state, writer.status.newest_ns // NANOSECONDS, writer.known_checksum)
            for name, writer in self.writers.items()
        )
        needed = (writer.needed_index for writer in self.writers.values() if writer.writes_segments)
        # A node that `leads` works out how far the archives have come, and the others follow its announcement. Writers show
        # that this node leads, because only the active node has them. The leader of a secondary may have none.
        leads = bool(archives) or (self._vault.leads and self._vault.role.is_secondary)
        archived_index = min(needed, default=self.buffer.last_index) if leads else 0
        gate = self._vault.role_gate
        self._snapshots.report(
            archives=archives,
            archived_index=archived_index,
            is_confirmed_primary=gate.standing.is_confirmed,
            is_cut_off=gate.standing.is_cut_off,
        )
        self._report_health(archives)
        if leads:
            self.buffer.trim(archived_index)
            gate.note_look(self._look(archives))
        else:
            self._follow_leader()

    def _report_health(self, archives: Sequence[ArchiveStatus]) -> None:
        unhealthy_states = [each.state for each in archives if each.state != "running"]
        problem = ""
        if unhealthy_states:
            worst_state = min(unhealthy_states)  # "failing" sorts before "paused"
            problem = f"an archive is {worst_state}; `conclave backup status` has the reason"
        self._vault.health.report(Check.ARCHIVE, problem)

    def _follow_leader(self) -> None:
        """Trim the buffer, and judge the look, by the leader's announcement."""
        peers = self._vault.membership.peers()
        announced = next((peer.snapshots for peer in peers if peer.is_leader), SnapshotStatus())
        self._known_checksums |= {it.name: it.known_checksum for it in announced.archives if it.known_checksum}
        self.buffer.trim(announced.archived_index)
        self._vault.role_gate.note_look(self._look(announced.archives))

    def _follow_metrics(self) -> None:
        def by_name(read: Callable[[Status], float]) -> Callable[[], dict[str, float]]:
            return lambda: {name: read(writer.status) for name, writer in self.writers.items()}

        wall_ns = self._vault.store.wall_ns

        def lag_seconds(status: Status) -> float:
            if not status.newest_ns:  # Nothing is archived yet.
                return 0
            return max(0, wall_ns() - status.newest_ns) / 1e9

        metrics = self._vault.pipeline.metrics
        metrics.archive_failing.follow(by_name(lambda it: it.state == "failing"))
        metrics.archive_paused.follow(by_name(lambda it: it.state == "paused"))
        metrics.archive_lag.follow(by_name(lag_seconds))
        metrics.archive_oldest.follow(by_name(lambda it: it.oldest_ns // NANOSECONDS))
        metrics.archive_newest.follow(by_name(lambda it: it.newest_ns // NANOSECONDS))
        metrics.archive_verified.follow(by_name(lambda it: it.last_verified_ns // NANOSECONDS))
        metrics.archive_gaps.follow(by_name(lambda it: len(it.gaps)))


async def _send_last(chain: Chain) -> str:
    return await failure_of(asyncio.wait_for(chain.send(), WAIT_SECONDS_MAX), "the last writes were not archived")


def revoke_all_but(
    vault: Vault, ctx: RequestContext, kept: dict[str, Pairing], *, ends_batch_tokens: bool = False
) -> None:
    """Revoke all of a primary's secondaries except those in `kept`.

    A *pairing* has the keys that encrypt the keyring for one secondary. The other pairings end, and the keyring gets a new
    key term, which their secondaries never receive.
    """
    keep_pairings(ctx.view, kept)
    retire_earlier_root_keys(ctx.view, vault.serving_keys())
    if was_exposed(ctx.view, AUTHORITY_KEY):
        request_new_authority(ctx.view)
        ctx.warn(NEW_AUTHORITY)
    rotation.rotate(ctx.view, vault.serving_keys(), depth=rotation.Depth.EPOCH, ends_batch_tokens=ends_batch_tokens)
