"""Gives an object that returns, from a snapshot or from an engine's own backup, the approvals that it had.

Only the approvals return, not the grants' rights, because somebody may have removed those meanwhile.
`system/backup/recovery/approvals.py` adds the approvals that only a snapshot has.
"""

from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import Final

from msgspec import structs

from conclave.core.grants.endings import homes_of
from conclave.core.grants.levels import WILDCARD, terms_of
from conclave.core.grants.records import Grant
from conclave.core.grants.store import Grants
from conclave.core.routing.mounts import Mount
from conclave.core.state.mount_index import view_of_mount
from conclave.core.state.view import StateView
from conclave.sdk.engine import PLACEHOLDER
from conclave.sdk.engine.levels import Grantable
from conclave.sdk.errors import InvalidRequest

RESTORED: Final = (
    "The approvals of its grants apply again, but the grants give no rights; see `conclave access grants`."
)


def inherit_approvals(
    view: StateView, mount: Mount, kind: Grantable, name: str, *, old_mount_uuid: str, old_name: str
) -> bool:
    """Give a restored role or key the approvals of its old place, and those that were set aside at its new place.

    Returns whether it has lacked any of them.

    Raises:
        InvalidRequest: the rules of these approvals would take its name for a pattern.
    """
    path = _path_of(kind, name)
    places = ((old_mount_uuid, _path_of(kind, old_name)), (mount.uuid, path))
    lacking = []
    for home, _ in homes_of(view):
        present = {_identity(each) for each in Grants(home).at(mount.uuid, path) if each.has_approval}
        for old in _approvals_at(home, places):
            if old.level not in kind.levels:  # A backup can name any mount.
                continue
            terms = terms_of(kind, name, old.level, has_approval=True)
            grant = structs.replace(old, mount_uuid=mount.uuid, path=path, terms=terms)
            if _identity(grant) not in present:
                lacking.append((home, grant, mount))
    if lacking and WILDCARD.search(name):
        raise InvalidRequest(
            f"its approvals cannot apply to {name!r}, which rules take for a pattern; use another name"
        )
    put_approvals(lacking)
    return bool(lacking)


def put_approvals(found: Iterable[tuple[StateView, Grant, Mount]]) -> None:
    """Store each approval once, without its rights. Each comes with the namespace that stores it, and with its mount."""
    seen = set()
    for home, grant, mount in found:
        approval = home.namespace.id, mount.uuid, _identity(grant)
        if approval in seen:
            continue
        seen.add(approval)
        # The original may still exist. A repeated step gives the same name.
        digest = sha256(f"{grant.name} {mount.uuid} {grant.subject.id} {grant.path}".encode()).hexdigest()
        name = f"{grant.name.rpartition('-')[0]}-{digest[:8]}"
        Grants(home).put(structs.replace(grant.without_rights(), name=name), mount)


def ids_with_approvals(home: StateView, mount_uuid: str) -> Iterator[str]:
    """Yield the ids that today's approvals on a mount can name: its own, and those of its disabled copies.

    A *copy* is a mount that a recovery made from this one. The approvals of a deleted role or key are kept under such a
    copy, too (`Grants.set_aside`).
    """
    yield mount_uuid
    for copy in Grants(home).copies_of(mount_uuid):
        if copy not in view_of_mount(home, copy).router.by_uuid:
            yield copy


def binds(grant: Grant, today: StateView) -> bool:
    """Tell whether a grant has an approval that has not expired."""
    return grant.has_approval and not 0 < grant.expires_ns <= today.now_ns


def _approvals_at(home: StateView, places: Iterable[tuple[str, str]]) -> Iterator[Grant]:
    """Yield the unexpired approvals at some paths, each of which follows the id of its mount."""
    for mount_uuid, path in places:
        for each in ids_with_approvals(home, mount_uuid):
            yield from (grant for grant in Grants(home).at(each, path) if grant.path == path and binds(grant, home))


def _identity(grant: Grant) -> tuple[str, str, str, int]:
    """Return the values in which two approvals on one mount can differ."""
    return grant.subject.id, grant.path, grant.approvers_id, grant.expires_ns


def _path_of(kind: Grantable, name: str) -> str:
    return PLACEHOLDER.sub(lambda _: name, kind.pattern)
