"""Finds and revokes the leases of one *target*: one of the external systems in which a mount creates secrets.

`RequestContext.without_leases` waits until `has_pending` is False, and then calls `revoke_next` in one step after another.
No index leads from a target to its leases, so that takes a *walk* through all leases of the mount. A `Walk` is the list of
the directories that remain to be visited, and is empty at the end.
"""

from typing import Final

from conclave.core.leases import secret_leases
from conclave.core.leases.jobs import Job
from conclave.core.leases.store import LeaseRecord, Walk, walk_leases
from conclave.core.state.view import StateView

WALKED_MAX: Final = 32
"""Leases that one step examines: about 2 ms of work if it revokes them all."""


def has_pending(view: StateView, mount_uuid: str, target: str) -> bool:
    """Tell whether a request is creating a secret in the target.

    Such a secret has a pending lease (`secret_leases.py`). Only running requests have those, so one step can read them all.
    """
    pending = view.root.area(secret_leases.AREA_PENDING_LEASES)
    cursor = b""
    while True:
        names, cursor = pending.directory.list_piece("", cursor, limit=WALKED_MAX)
        leases = filter(None, (pending.get(name, LeaseRecord) for name in names))
        if any((lease.mount_uuid, lease.target) == (mount_uuid, target) for lease in leases):
            return True
        if not cursor:
            return False


def revoke_next(view: StateView, mount_uuid: str, target: str, walk: Walk) -> tuple[list[Job], Walk]:
    """Examine the next leases of a walk, and revoke those of the target.

    Returns:
        The jobs that revoke their secrets in the external system, and the rest of the walk.
    """
    leases, walk, _ = walk_leases(view, walk, WALKED_MAX)
    own = [lease for lease in leases if (lease.mount_uuid, lease.target) == (mount_uuid, target)]
    for lease in own:
        secret_leases.revoke(view, lease)
    return [secret_leases.job_of(lease) for lease in own], walk
