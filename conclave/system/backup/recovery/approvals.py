"""Puts the approvals of grants back on a recovered mount or record.

A grant with an *approval* makes its holder's requests wait for other people, as a control group does. A control group in a
policy names a path, so it applies again to a mount that is recovered there. But a grant names its mount by id, and has ended
with that mount. Without this module, disabling and recovering a mount would remove the need for an approval.

The approvals come from the grants in the snapshot, and from today's. Only the approvals return, not the grants' rights
(`core/grants/inherited.py`). A grant's *home* is the namespace that stores it: that of the mount, or one above it.

A grant links two things, and either can be recovered:

* Its *object*, such as a secret or a key, is in a secrets engine. `_on_objects` finds the approvals for a recovered one.
* Its *subject* holds the grant, and can be a role of an auth method. `_of_roles` finds the approvals for a recovered one.

Both yield what `put_approvals` takes: the home, the grant as it must be stored, and the mount of its object. Throughout,
`old` is the mount or record in the snapshot, and `new` is its recovered form in today's state.
"""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec import structs

from conclave.core.grants.endings import homes_of
from conclave.core.grants.inherited import binds, ids_with_approvals, put_approvals
from conclave.core.grants.levels import terms_of
from conclave.core.grants.records import Grant, Subject, SubjectKind
from conclave.core.grants.store import ROLE_DIRECTORIES, Grants
from conclave.core.routing.mounts import Mount
from conclave.core.state.mount_index import view_of_mount
from conclave.core.state.view import StateView


class Recovered(NamedTuple):
    """A mount, or one record of it, in the snapshot or today."""

    view: StateView
    mount: Mount
    path: str = ""  # of the record, within the mount; empty for the whole mount


def has_lost_approvals(past: StateView, mount: Mount, today: StateView) -> bool:
    """Tell whether a mount of a snapshot has had grants with an approval, and is disabled today."""
    is_disabled = mount.uuid not in view_of_mount(today, mount.uuid).router.by_uuid
    return is_disabled and any(_approvals_on(Recovered(past, mount), today))


def restore_approvals(old: Recovered, new: Recovered) -> bool:
    """Store the approvals that `old` had for `new`, and tell whether there are any."""
    found = list(_of_roles(old, new) if new.mount.is_auth else _on_objects(old, new))
    if not old.path:  # A later recovery of the same mount must also find the approvals that this copy gets.
        Grants(new.view).note_copy(old.mount.uuid, new.mount.uuid)
    put_approvals(found)
    return bool(found)


def _on_objects(old: Recovered, new: Recovered) -> Iterator[tuple[StateView, Grant, Mount]]:
    engine = new.view.engines_of(new.mount).require(new.mount.engine_key)
    for home, grant in _approvals_on(old, new.view):
        terms = grant.terms
        # Only a grant on kv secrets has a `data_rule`. Its rules are worked out again, because the mount may have changed
        # from version 1 to version 2 after the snapshot, and the two have different paths.
        if terms.data_rule:
            terms = terms_of(engine.grantable[0], grant.path, grant.level, has_approval=True)
        yield home, structs.replace(grant, mount_uuid=new.mount.uuid, terms=terms), new.mount


def _approvals_on(old: Recovered, today: StateView) -> Iterator[tuple[StateView, Grant]]:
    """Yield each unexpired approval on `old` with its home, if that home contains both the old namespace and `today`."""
    namespace = old.view.namespace
    for home, _ in homes_of(today):
        if namespace.is_within(home.namespace.id):
            for grants, mount_uuid in _grants_then_and_today(old, home):
                # `near` includes the grants below a path, so for the empty path it yields all grants on the mount.
                found = grants.at(mount_uuid, old.path) if old.path else grants.near(mount_uuid, "")
                # `binds` is true for a grant that has an approval, and has not expired.
                yield from ((home, each) for each in found if binds(each, today))


def _grants_then_and_today(old: Recovered, home: StateView) -> Iterator[tuple[Grants, str]]:
    """Yield a namespace's grants in the snapshot and today, each with an id that the mount has in them."""
    # Today's grants come once for each id: the mount's own, and those of its earlier recoveries that were disabled again.
    yield Grants(old.view.above(home.namespace.id)), old.mount.uuid
    for mount_uuid in ids_with_approvals(home, old.mount.uuid):
        yield Grants(home), mount_uuid


def _of_roles(old: Recovered, new: Recovered) -> Iterator[tuple[StateView, Grant, Mount]]:
    """Yield the unexpired approvals that the roles of `old` held, with the roles of `new` as their subjects."""
    directory = ROLE_DIRECTORIES.get(old.mount.type)  # None if the roles of this type of auth method hold no grants.
    if directory is None or old.view.namespace.id != new.view.namespace.id:
        return
    for grant in _held_by_roles(old, new.view, directory):
        if binds(grant, new.view) and (mount := _mount_of(grant, new.view)):
            name = grant.subject.role_name
            role = Subject(SubjectKind.ROLE, Grants(new.view).role_id(new.mount.uuid, name), new.mount.uuid, name)
            yield new.view, structs.replace(grant, subject=role), mount


def _held_by_roles(old: Recovered, today: StateView, directory: str) -> Iterator[Grant]:
    """Yield the grants of the role `old`, or of all roles if `old` is a whole auth method."""
    # A grant names its role by an id. When a role is deleted, the next role with that name gets another id.
    in_snapshot = Grants(old.view)
    for grants, mount_uuid in _grants_then_and_today(old, today):
        if old.path:
            yield from grants.of(in_snapshot.role_id(mount_uuid, old.path.removeprefix(directory)))
            continue
        for grant in grants.all():
            # `old` is a whole auth method. A grant counts if it names a role of that mount by the id that the role has in
            # the snapshot, or by the id that it has in `grants`.
            role_ids = (each.role_id(mount_uuid, grant.subject.role_name) for each in (in_snapshot, grants))
            if grant.subject.kind is SubjectKind.ROLE and grant.subject.id in role_ids:
                yield grant


def _mount_of(grant: Grant, today: StateView) -> Mount | None:
    """Return the mount of a grant's object; None if it is disabled, or outside `today` and the namespaces below it."""
    # `Grants.place_of` knows only the mounts that today's grants name, but this grant may be from the snapshot.
    owner = view_of_mount(today, grant.mount_uuid)
    return owner.router.by_uuid.get(grant.mount_uuid) if owner.namespace.is_within(today.namespace.id) else None
