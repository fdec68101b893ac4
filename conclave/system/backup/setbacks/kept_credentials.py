"""A restore keeps the newer credential of an unchanged account, because the external system has not gone back.

For example, a static role's password is rotated on Tuesday, and Monday's snapshot is restored. The database accepts only
Tuesday's password, so that one must stay. Engines declare such credentials (`Compared.rotated` in `sdk/engine/restores.py`).

A restore first prepares a writable copy of the snapshot, `restored`, which then replaces today's state, `live`. The newer
credentials are written into that copy, so they are committed with it. The work is done by generators (`Steps` in `walks.py`):
`yield mount` has the mount's engine imported, and `yield None` lets other tasks run.

* The later rotation wins, whether the live state or the snapshot has it. If both have finished the same rotation, and the
  live state has begun another, that unfinished rotation is kept, with the engine's *tasks* that finish it.
* A write by a client is no rotation: the client knows that secret, and the write may be the mistake to undo.
* An account that was deleted and written again has forgotten its rotations. That does not make the snapshot newer.
* The snapshot must have no user or address for the credential that the live state lacks.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec import structs

from conclave.core.leases.disabled_mounts import disabled_mounts
from conclave.core.leases.jobs import Job, JobKind, Jobs
from conclave.core.routing.mounts import Mount
from conclave.core.state.mount_index import view_of_mount
from conclave.core.state.view import StateView
from conclave.sdk.engine.restores import Compared, Loss, Rotated
from conclave.sdk.records import Records
from conclave.sdk.root_credentials.schedule import ROOT_SCHEDULES, schedule_in
from conclave.system.backup.dropped_leases import paths_at, with_key
from conclave.system.backup.setbacks.report import Kind, Setbacks
from conclave.system.backup.setbacks.walks import Steps, all_namespaces, tolerating


def keep_credentials(live: StateView, restored: StateView, setbacks: Setbacks) -> Steps:
    """Write the newer credentials of the live state into the copy of a snapshot."""
    for namespace in all_namespaces(restored):
        # A namespace with a seal is opened with the key that this node holds today. Without that key, it stays sealed.
        then = with_key(restored, namespace)
        if then.is_sealed:
            continue
        for mount in then.router.mounts:
            yield from tolerating(setbacks, namespace.path + mount.path, _keep_in_mount(live, then, mount, setbacks))


def _keep_in_mount(live: StateView, then: StateView, mount: Mount, setbacks: Setbacks) -> Steps:
    # `now` is the mount's namespace in the live state, and `then` is its namespace in the snapshot's copy.
    now = view_of_mount(live, mount.uuid)
    source = now.mount_storage(mount.uuid)
    target = then.mount_storage(mount.uuid)
    if now.is_sealed or not source.directory.count(limit=1):  # There are no live records to read.
        return
    yield mount
    for pair in _pairs(now, mount, source, target):
        if pair and pair.has_same_account():
            live_mount = now.router.by_uuid.get(mount.uuid, mount)  # It may have moved since the snapshot.
            name = now.namespace.path + live_mount.path + pair.name
            if pair.is_source_newer():
                tasks = pair.tasks()
                # The report does not count the records in `kept_keys` as differences.
                setbacks.kept_keys.update(pair.copy(tasks))
                for task in tasks:
                    _resume(now, then, Job(JobKind.TASK, task, mount.uuid, then.now_ns))
                setbacks.add(Kind.KEPT_CREDENTIALS, name)
            # If the snapshot's rotation is the later one, the report says that its credential returns. But a live account
            # without any rotation (time 0) may only have been deleted and written again. The snapshot's credential then
            # counts as newer only if the snapshot may have writes that the live state lacks (`may_be_newer`).
            elif pair.lead_ns() < 0 and (setbacks.may_be_newer or pair.rotated_ns(source, pair.offered)):
                # The report does not list the live credentials in `superseded` as lost.
                setbacks.superseded.add(name)
                setbacks.add(Kind.RETURNING_CREDENTIALS, name)
        yield None


def _resume(live: StateView, restored: StateView, job: Job) -> None:
    """Plan a task in the restored state, at the earlier of the times that the two states have for it.

    `job` is used if the live state has not planned it. Each task finds out itself whether it has work.
    """
    live_job = Jobs(live).at(job.path) or job
    restored_job = Jobs(restored).at(job.path)
    due_ns = min(live_job.due_ns, restored_job.due_ns) if restored_job else live_job.due_ns
    Jobs(restored).plan(structs.replace(live_job, due_ns=due_ns))


def update_copies(restored: StateView) -> Steps:
    """Update the credentials in the disabled copies of mounts that revoke a restore's dropped leases (`dropped_leases.py`).

    If the restored mount has a newer login for the same account, its copy gets that login. A static account that both have is
    deleted from the copy, so that only the mount manages it.
    """
    if restored.is_sealed:
        return
    for copy in disabled_mounts(restored):
        # Here, `copy` is a disabled copy of one mount, not the copy of the snapshot. It has that mount's accessor, but
        # another uuid. In each pair, the restored mount is the source, and `copy` is the target.
        for mount in (each for each in restored.router.mounts if each.accessor == copy.accessor):
            yield mount
            for pair in _pairs(restored, mount, restored.mount_storage(mount.uuid), restored.mount_storage(copy.uuid)):
                if pair and pair.has_same_account():
                    if pair.compared.loss is Loss.STATIC_CREDENTIALS:
                        pair.target.delete(pair.path)
                    elif pair.is_source_newer():
                        pair.copy(tasks=set())
                yield None


def _pairs(view: StateView, mount: Mount, source: Records, target: Records) -> Iterator[_Pair | None]:
    """Yield a pair for each rotated credential of `source`. If `target` lacks it, yield None, so that the walk can pause."""
    engine = view.engine_of(mount)
    for compared in engine.compared if engine else ():
        if rotated := compared.rotated:
            for path in paths_at(source, compared.path):
                offered = source.get(path, compared.record_type)
                held = target.get(path, compared.record_type)
                yield _Pair(compared, rotated, path, source, target, offered, held) if offered and held else None


@dataclass(repr=False)
class _Pair:
    """The record of one credential in two storages: `offered` in `source`, and `held` in `target`."""

    compared: Compared
    rotated: Rotated
    path: str
    source: Records
    target: Records
    offered: Any
    held: Any

    @property
    def name(self) -> str:
        return self.compared.name_of(self.path, self.offered)

    def has_same_account(self) -> bool:
        """Tell whether the source's secret is also for every user and address that the target uses its secret for."""
        logins = set(self.rotated.logins(self.target, self.held))
        return bool(logins) and logins <= set(self.rotated.logins(self.source, self.offered))

    def lead_ns(self) -> int:
        """Return how much later the source's last rotation was than the target's; negative if it was earlier."""
        return self.rotated_ns(self.source, self.offered) - self.rotated_ns(self.target, self.held)

    def rotated_ns(self, storage: Records, record: object) -> int:
        if rotated_ns := self.rotated.rotated_ns:
            return rotated_ns(record)
        return schedule_in(storage, self.name).last_rotation_ns  # A root credential has the time in its schedule.

    def is_source_newer(self) -> bool:
        # `values_of` returns a set, such as a record's passwords. `Rotated` in `sdk/engine/restores.py` lists the cases.
        offered = self.compared.values_of(self.offered, now_ns=0)  # At time 0, no value counts as expired.
        held = self.compared.values_of(self.held, now_ns=0)
        if offered == held:
            # The secrets are equal, but a rotation may have begun in the record of a task. Then the source has such a
            # record, and the target lacks it or has another.
            has_begun = any(self.source.get(task) not in (None, self.target.get(task)) for task in self.tasks())
            return has_begun and self.lead_ns() >= 0
        if lead_ns := self.lead_ns():
            # For a record that names no user, a later rotation could be of another account. `descends` rules that out.
            return lead_ns > 0 and self.rotated.descends(self.source, self.target, self.held)
        # Both have finished the same rotation. The source is newer if it has begun one that the target does not know.
        unfinished = set(filter(None, self.rotated.unfinished(self.offered)))
        return not unfinished <= held

    def tasks(self) -> set[str]:
        """Return the paths of the records of this credential's tasks, in either storage."""
        name = self.path.removeprefix(self.compared.path)
        paths: set[str] = set()
        for storage, record in ((self.source, self.offered), (self.target, self.held)):
            for task in self.rotated.tasks(name, record):
                paths.update(paths_at(storage, task))
        return paths

    def copy(self, tasks: set[str]) -> list[bytes]:
        """Copy the credential with the records of these tasks. Return the storage keys of the records that are now equal."""
        records = {task: self.source.get(task) for task in tasks}
        records[self.path] = msgspec.msgpack.encode(self.rotated.merge(self.offered, self.held))
        if self.rotated.rotated_ns is None:  # It is a root credential, so its schedule must follow.
            schedule = schedule_in(self.source, self.name).with_settings_of(schedule_in(self.target, self.name))
            records[ROOT_SCHEDULES + self.name] = msgspec.msgpack.encode(schedule)
        for path, value in records.items():
            if value is None:
                self.target.delete(path)
            else:
                self.target.put(path, value)
        # A merged record may keep settings of the target, and so still differ from the source's.
        return [self.target.directory.key_of(path) for path, value in records.items() if value == self.source.get(path)]
