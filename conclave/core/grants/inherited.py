"""Gives an object the approvals that it had, when it is restored from a snapshot or from an engine's own backup.

A *grant* gives a subject a level of access to an object, such as a role or a key (`records.py`). A grant with an *approval*
also makes the subject's requests wait for approvers, even if a policy permits those requests. Here, "an approval" is short
for such a grant. A grant names its object by a *place*: the id of a mount, and a path in that mount. It is stored in its
*home*: the namespace of that mount, or one above it.

A grant ends when its role or key is deleted. So without this module, a deleted transit key would need no approval after its
restore. Only the place of the restore counts. A backup comes from the client, so it must not choose whose grants are copied.

Only the approvals return, not the grants' rights, because somebody may have removed those meanwhile. This module finds the
approvals in the live state. `system/backup/recovery/approvals.py` adds those that only a snapshot has.
"""

from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import Final

from msgspec import structs

from conclave.core.grants.endings import homes_of
from conclave.core.grants.records import Grant
from conclave.core.grants.store import Grants
from conclave.core.routing.mounts import Mount
from conclave.core.state.mount_index import view_of_mount
from conclave.core.state.view import StateView

RESTORED: Final = (
    "The approvals of its grants apply again, but the grants give no rights; see `conclave access grants`."
)
"""The warning for a client whose request has brought approvals back."""


def inherit_approvals(view: StateView, mount: Mount, path: str) -> bool:
    """Give an object that is restored at a path the approvals of a deleted one there; return whether it lacked any."""
    lacking = []
    for home, _ in homes_of(view):
        present = {_approval_key(each) for each in Grants(home).at(mount.uuid, path) if each.has_approval}
        for old in _approvals_at(home, mount.uuid, path):
            grant = structs.replace(old, mount_uuid=mount.uuid)
            if _approval_key(grant) not in present:
                lacking.append((home, grant, mount))
    put_approvals(lacking)
    return bool(lacking)


def put_approvals(found: Iterable[tuple[StateView, Grant, Mount]]) -> None:
    """Store each approval as a new grant without rights, and skip duplicates.

    Args:
        found: for each approval, its home, the grant as it applies to the restored object, and that grant's mount.
    """
    seen = set()
    for home, grant, mount in found:
        key = home.namespace.id, mount.uuid, _approval_key(grant)
        if key in seen:
            continue
        seen.add(key)
        # The original grant may still exist, so the new one needs another name. A grant's name ends in a hyphen and eight
        # hexadecimal digits, which are replaced. The new digits are a hash and not random, so that a repeated step
        # overwrites the grant that it has stored before.
        digest = sha256(f"{grant.name} {mount.uuid} {grant.subject.id} {grant.path}".encode()).hexdigest()
        stem, _, _ = grant.name.rpartition("-")
        name = f"{stem}-{digest[:8]}"
        Grants(home).put(structs.replace(grant.without_rights(), name=name), mount)


def ids_with_approvals(home: StateView, mount_uuid: str) -> Iterator[str]:
    """Yield the mount ids under which the live state may keep a mount's approvals: its own, and those of disabled copies.

    A *copy* is a mount that a recovery made from this one. When a copy is disabled, its approvals stay stored under its id.
    When a role or key is deleted, its approvals move to a made-up copy that is never mounted (`Grants.set_aside`).
    """
    yield mount_uuid
    for copy in Grants(home).copies_of(mount_uuid):
        is_mounted = copy in view_of_mount(home, copy).router.by_uuid
        if not is_mounted:
            yield copy


def binds(grant: Grant, today: StateView) -> bool:
    """Tell whether a grant has an approval that has not expired."""
    has_expired = 0 < grant.expires_ns <= today.now_ns  # An expiry of 0 means never.
    return grant.has_approval and not has_expired


def _approvals_at(home: StateView, mount_uuid: str, path: str) -> Iterator[Grant]:
    """Yield the unexpired approvals that a home keeps for a place, including those under disabled copies."""
    for stored_uuid in ids_with_approvals(home, mount_uuid):
        for grant in Grants(home).at(stored_uuid, path):
            # `at` ignores case and a final slash, so it can also find the grants of another object.
            if grant.path == path and binds(grant, home):
                yield grant


def _approval_key(grant: Grant) -> tuple[str, str, str, int]:
    """Return a value that is equal for two approvals on one mount if they are duplicates."""
    return grant.subject.id, grant.path, grant.approvers_id, grant.expires_ns
