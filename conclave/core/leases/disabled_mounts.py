"""Disabled mounts with pending work in other systems: their records are kept until it is done.

Such a mount is unreachable, and its path is free at once. Its leases end (`core/leases/revocation.py`), each through an
errand that needs the mount's settings. After the last one, its storage is deleted. `sys/leases/revoke-force` ends the
wait for a system that will never return.

Area `closing-mounts`: `<mount uuid>`.
"""

from typing import Final

from conclave.core.leases.jobs import ErrandKind, Errands
from conclave.core.leases.secret_leases import AREA_UNBORN
from conclave.core.leases.store import LeaseRecord
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import AREA_CLOSING, Services

LISTED_MAX: Final = 1024
"""Limit of closing mounts, and of unborn leases, that are examined."""


def close(services: Services, mount: Mount) -> None:
    """Keep the records of a mount that was removed from the table, until its work in other systems is done."""
    services.area(AREA_CLOSING).put(mount.uuid, mount)
    services.note_chores()


def closing_mount(services: Services, mount_uuid: str) -> Mount | None:
    """Return a closing mount; None if it is not closing."""
    return services.area(AREA_CLOSING).get(mount_uuid, Mount)


def closing_mounts(services: Services) -> list[Mount]:
    """Return the closing mounts."""
    closing = services.area(AREA_CLOSING)
    names, _ = closing.directory.list_piece(limit=LISTED_MAX)
    return [mount for mount in (closing.get(uuid, Mount) for uuid in names) if mount is not None]


def closed(services: Services, mount: Mount) -> None:
    """Remove the record of a mount that has been closed."""
    services.area(AREA_CLOSING).delete(mount.uuid)


def has_to_undo(services: Services, mount: Mount) -> bool:
    """Whether a removed mount has pending work in other systems. Its scheduled tasks are dropped."""
    errands = Errands(services)
    errands.drop(mount.uuid, ErrandKind.TASK)
    return errands.has_any(mount.uuid) or _has_unborn(services, mount)


def _has_unborn(services: Services, mount: Mount) -> bool:
    unborn = services.root.area(AREA_UNBORN)
    records = [unborn.get(name, LeaseRecord) for name in unborn.directory.list_piece(limit=LISTED_MAX)[0]]
    return any(record is not None and record.mount_uuid == mount.uuid for record in records)
