"""A grant ends with its subject and with its object, and follows a moved mount.

A *grant* gives a *subject* (an entity, a group, or a role of an auth method) access to an *object* (a secret, a folder, a
role or a key); see `records.py`. The code that deletes or moves one of these calls the functions here.

A user, a role and a key have only a name, so their grants must end, or a successor with that name would get them.
Everything else has an id, which is never used again; its grants end only to keep the lists of grants up to date.

A grant can demand an *approval*, which also restricts what its subject's policies permit at that path. So the approval stays
when its person or role is deleted, and only the rights end. Otherwise a token that outlives the deletion could suddenly read
without an approval.

A *former* grant is one that release 0.6.0 stored as a policy (`former.py`). The functions here end both stored forms.
"""

from collections.abc import Iterator

from msgspec import structs

from conclave.core.grants import former
from conclave.core.grants.records import Subject, SubjectKind
from conclave.core.grants.store import Grants
from conclave.core.identity.attributes import Alias
from conclave.core.identity.entities import Entity, Identities
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import GRANT_POLICY, login_name


def homes_of(view: StateView) -> Iterator[tuple[StateView, str]]:
    """Yield each namespace that can have grants on the mounts of this one, with the path from there to here."""
    for home in (view, *map(view.above, view.namespace.ancestors)):
        yield home, view.namespace.path.removeprefix(home.namespace.path)


def end_grant(view: StateView, name: str) -> None:
    """End the grant with a name, in either stored form."""
    grants = Grants(view)
    if grant := grants.get(name):
        grants.delete(grant)
    else:
        former.delete(view, name)


def end_with_object(view: StateView, mount: Mount, name: str) -> None:
    """End the grant with a name, because its role or key in a mount is deleted."""
    grants = Grants(view)
    grant = grants.get(name)
    if grant and grants.keeps_approval(grant):
        # The grant ends. Its approval is kept out of force, in case the object is recovered from an older snapshot.
        grants.set_aside(grant, mount)
    else:
        end_grant(view, name)


def end_subject(view: StateView, subject: Subject) -> None:
    """End all grants of a subject. Call it before a group or an entity is deleted."""
    # A token can outlive its entity or role, so their approvals stay. No token belongs to a deleted group.
    grants = Grants(view)
    for grant in grants.of(subject.id):
        if grants.keeps_approval(grant) and subject.kind is not SubjectKind.GROUP:
            grants.end_rights(grant)
        else:
            grants.delete(grant)
    for name in former.names_of(view, subject):
        if subject.kind is not SubjectKind.GROUP:
            _keep_former_approval(view, name, subject)
        former.delete(view, name)


def _keep_former_approval(view: StateView, name: str, subject: Subject) -> None:
    """If a former grant has an approval, store that approval as a record without rights."""
    place = former.place_of(view, former.headers(view)[name])
    if place is None:
        return
    grant = former.as_record(view, name, subject, place)
    if grant and grant.has_approval:
        Grants(view).put(grant.without_rights(), place.mount)


def end_entity(view: StateView, entity: Entity) -> None:
    """End the grants of an entity, and of those that were merged into it."""
    for entity_id in (entity.id, *entity.merged_entity_ids):
        end_subject(view, Subject(SubjectKind.ENTITY, entity_id))


def end_account(view: StateView, mount_accessor: str, alias_name: str, *, will_return: bool) -> bool:
    """Part a deleted user or AppRole from its entity, so that a successor with its name starts like any newcomer.

    That removes the account's alias from the entity, with two exceptions. A disabled entity keeps the alias, because that
    blocks the name. An entity without grants keeps it if the account `will_return`, as after a deletion with `keep_tokens`.

    If this was the entity's only alias, the entity loses its own grants. Returns whether the alias was removed.
    """
    identities = Identities.of(view)
    alias = identities.alias_named(mount_accessor, alias_name)
    entity = identities.entity(alias.entity_id) if alias else None
    if alias is None or entity is None:
        return False
    is_kept = entity.is_disabled or (will_return and not _holds_grants(view, entity))
    if not is_kept:
        identities.retire_alias(alias, _login_name(view, alias))
    if entity.alias_ids == [alias.id]:  # `entity` was read before the alias was removed.
        end_entity(view, entity)
    return not is_kept


def _login_name(view: StateView, alias: Alias) -> str:
    mount_type = view.router.auth_mounts[alias.mount_accessor].type
    return login_name({"name": alias.name, "mount_type": mount_type, "metadata": alias.metadata})


def rename_account(view: StateView, mount_accessor: str, alias_name: str, new_name: str) -> None:
    """Let an account whose alias name has changed keep an entity with grants, and so their approvals.

    A disabled entity stays behind, because the new name is how such an account is used again.

    Raises:
        InvalidRequest: the new name has another entity.
    """
    identities = Identities.of(view)
    alias = identities.alias_named(mount_accessor, alias_name)
    entity = identities.entity(alias.entity_id) if alias else None
    if alias is None or entity is None:
        return
    if entity.is_disabled or not _holds_grants(view, entity):
        return
    if identities.alias_named(mount_accessor, new_name):
        raise InvalidRequest("this id was used before, and its entity lacks the present grants; choose a new one")
    identities.save_alias(structs.replace(alias, name=new_name))


def _holds_grants(view: StateView, entity: Entity) -> bool:
    """Tell whether an entity or one of its groups has a grant, in either stored form."""
    identities = Identities.of(view)
    grants = Grants(view)
    # `ids_of` has the ids of its groups, too. A former grant is among its policies, with a name that fits `GRANT_POLICY`.
    has_records = any(map(grants.names_of, identities.ids_of(entity)))
    return has_records or any(map(GRANT_POLICY.fullmatch, identities.rights(entity.id).policies))


def end_role(view: StateView, mount: Mount, name: str) -> None:
    """End the grants whose subject is a deleted role of an auth method."""
    grants = Grants(view)
    # The order matters: `retire_role` changes the id that `role_id` returns for this name, so that a later role with the
    # name is another subject.
    end_subject(view, Subject(SubjectKind.ROLE, grants.role_id(mount.uuid, name), mount.uuid, name))
    grants.retire_role(mount.uuid, name)


def follow_mount(old: StateView, new: StateView, mount: Mount) -> None:
    """Let the grants on a mount follow it. Those of a namespace that it has left end.

    Args:
        old: the namespace that it was in.
        new: its namespace now.
        mount: with its new path.
    """
    for home, _ in homes_of(old):
        if new.namespace.is_within(home.namespace.id):
            Grants(home).follow_mount(mount)
        else:
            Grants(home).leave_mount(mount.uuid)


def clear_path(view: StateView, mount_path: str) -> None:
    """End the former grants at the path of a new mount. They name only that path, but were meant for an earlier mount."""
    for home, start in homes_of(view):
        for name in former.names_on(home, start + mount_path):
            former.delete(home, name)
