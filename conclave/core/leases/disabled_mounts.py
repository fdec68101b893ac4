"""Disabled mounts with pending work in external systems: their records are kept until it is done.

Such a mount is unreachable, and its path is free at once. Its leases are revoked (`core/leases/revocation.py`), each
through a job that needs the mount's settings. Its *cleanups* also run: those scheduled tasks of its engine that remove
something from an external system. After the last job, its storage is deleted. `sys/leases/revoke-force` ends the wait for a
system that will never return.

The mount also waits for its *pending* leases, whose secrets are still being created (`secret_leases.py`).

Each disabled `Mount` is stored under its uuid, in the core's directory `AREA_DISABLED_MOUNTS` of its namespace.
"""

from typing import Final

from conclave.core.leases.jobs import JobKind, Jobs
from conclave.core.leases.secret_leases import AREA_PENDING_LEASES
from conclave.core.leases.store import LeaseRecord
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import AREA_DISABLED_MOUNTS, StateView

LISTED_MAX: Final = 1024
"""Limit of disabled mounts, and of pending leases, that are examined."""


def keep_disabled(view: StateView, mount: Mount) -> None:
    """Keep the records of a mount that was removed from the table, until its work in external systems is done."""
    view.area(AREA_DISABLED_MOUNTS).put(mount.uuid, mount)
    view.note_cleanup()  # This marks the namespace as having background work.


def disabled_mount(view: StateView, mount_uuid: str) -> Mount | None:
    """Return a disabled mount; None if there is no such record."""
    return view.area(AREA_DISABLED_MOUNTS).get(mount_uuid, Mount)


def mount_of(view: StateView, mount_uuid: str) -> Mount | None:
    """Return a mount of this namespace, enabled or disabled."""
    return view.router.by_uuid.get(mount_uuid) or disabled_mount(view, mount_uuid)


def disabled_mounts(view: StateView) -> list[Mount]:
    area = view.area(AREA_DISABLED_MOUNTS)
    names, _ = area.directory.list_piece(limit=LISTED_MAX)
    return [mount for mount in (area.get(uuid, Mount) for uuid in names) if mount is not None]


def forget_disabled(view: StateView, mount: Mount) -> None:
    """Remove the record of a disabled mount whose work is done."""
    view.area(AREA_DISABLED_MOUNTS).delete(mount.uuid)


def has_pending_jobs(view: StateView, mount: Mount) -> bool:
    """Drop the tasks of a removed mount, except for its cleanups. Then tell whether it still has jobs or pending leases."""
    jobs = Jobs(view)
    jobs.drop(mount.uuid, JobKind.TASK, keeps_cleanups=True)
    return jobs.has_any(mount.uuid) or _has_pending_leases(view, mount)


def _has_pending_leases(view: StateView, mount: Mount) -> bool:
    pending = view.root.area(AREA_PENDING_LEASES)  # All namespaces share this directory.
    names, _ = pending.directory.list_piece(limit=LISTED_MAX)
    records = [pending.get(name, LeaseRecord) for name in names]
    return any(record is not None and record.mount_uuid == mount.uuid for record in records)
