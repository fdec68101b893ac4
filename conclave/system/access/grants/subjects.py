"""Finds who is meant by the name in a request that gives a grant, or adds a member to a group.

A *grant* gives access to one object (`core/grants/`). Its stored *subject* is a group, the entity of a person or an
application, or a role of an auth method that many share. A `Grantee` is what the name has been resolved to, which may not be
a subject yet: a person has no entity before the first login, so `Grantee.creation` creates one.

A *login* is a way to get a token, such as a user or a role at an auth mount (`logins.py`). A *holder* is a set of policies
and grants that apply together, such as those of one login (`holders.py`).
"""

import re
from collections.abc import AsyncIterator
from functools import partial
from typing import Any, Final

from msgspec import Struct

from conclave.client.spelling import CHOICES_MAX, nearest
from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.grants.former import is_carrier
from conclave.core.grants.records import Subject, SubjectKind
from conclave.core.identity.entities import Identities
from conclave.core.identity.groups import GroupHead
from conclave.core.identity.supplements import AliasOfRole
from conclave.core.request.inner.writes import Planned, Write, fixed
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import AREA_IDENTITY
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest, permission_denied
from conclave.sdk.names import GRANT_GROUPS
from conclave.system.access.holders import Holder, group_holders, holders_of
from conclave.system.access.logins import Login
from conclave.system.access.people import Person, entity_id_of, find_person, people_named, read_person
from conclave.system.access.reader import Reader

MEMBERS_CHECKED_MAX: Final = 100
"""A preview judges this many members of a group, so that its time does not grow with the group."""
_WITH_NAMED_USERS: Final = frozenset({"github", "jwt", "ldap", "oidc", "okta", "radius"})
"""The types of auth methods whose provider knows people by names that an administrator can type."""


class Grantee(Struct, frozen=True):
    """A subject as a request names it. Either `group` or `person` is set; a shared role is a `person` without an entity."""

    name: str
    group: GroupHead | None = None
    person: Person | None = None
    typed: str = ""  # its name with its mount, if the request has that

    @property
    def words(self) -> str:
        """The start of a sentence about it."""
        return f"The group {self.name}" if self.group else self.typed or self.name

    @property
    def role(self) -> Login | None:
        """Its login, if it is a role that many share."""
        person = self.person
        if person is None or person.entity:
            return None
        login = person.logins[0]
        is_shared = not login.alias_name
        return login if is_shared else None

    def subjects(self, ctx: RequestContext) -> list[Subject]:
        """Return the subjects whose grants it has: its own, and then those of the entities that were merged into it.

        The result is empty for a person before the first login, and for a group that was deleted meanwhile.
        """
        if self.person is None:
            group = Identities.of(ctx.view).groups.head(self.group.id) if self.group else None
            return [Subject(SubjectKind.GROUP, group.id)] if group else []
        if role := self.role:
            return [Subject(SubjectKind.ROLE, role.role_id, role.mount.uuid, role.name)]
        entity = Identities.of(ctx.view).entity(entity_id_of(self.person, ctx))
        return [Subject(SubjectKind.ENTITY, each) for each in (entity.id, *entity.merged_entity_ids)] if entity else []

    def creation(self, ctx: RequestContext) -> list[Planned]:
        """Return the write that gives a user or an AppRole its entity before its first login; none if it needs no entity."""
        if self.person is None or self.role or entity_id_of(self.person, ctx):
            return []
        login = self.person.logins[0]
        if login.mount.type == "approle" and not permits(ctx, f"{login.path}/role-id", Operation.READ):
            raise permission_denied(f"this needs 'read' on {login.path}/role-id, which the new alias shows")
        fields: dict[str, Any] = {"name": login.alias_name, "mount_accessor": login.mount.accessor}
        if login.alias_metadata:
            fields["custom_metadata"] = login.alias_metadata
        supplement = AliasOfRole(login.name) if login.kind == "role" else None
        # The route creates the entity together with the alias. If the first login has happened meanwhile, the route keeps
        # that login's alias and entity.
        return [fixed(Write("identity/entity-alias", fields, supplement))]

    async def holders(self, reader: Reader) -> list[Holder]:
        """Return a holder for each of its logins; for a group, the group itself and the logins of its first members."""
        if self.person is not None:
            return await holders_of(reader, self.person)
        assert self.group is not None, "a grantee is a person or a group"
        found = [each async for each in group_holders(reader, [self.group.id])]
        checked: set[str] = set()
        async for entity_id in _members(reader, self.group.id):
            if entity_id in checked:
                continue
            if len(checked) == MEMBERS_CHECKED_MAX:
                reader.note(f"Only {MEMBERS_CHECKED_MAX} members were checked. The others are not checked.")
                break
            if entity := reader.entity(entity_id):
                found += await holders_of(reader, await read_person(reader, entity))
            checked.add(entity_id)
        return found


async def _members(reader: Reader, group_id: str) -> AsyncIterator[str]:
    """Yield the entities of a group and of the groups in it."""
    groups = reader.identities.groups
    waiting = [group_id]
    seen = {group_id}
    # `map` reads `waiting` lazily, so the loop also visits the subgroups that its body appends.
    async for group in cooperatively(filter(None, map(groups.find, waiting)), at_once=1):
        waiting += [each for each in group.member_group_ids if each not in seen]
        seen.update(group.member_group_ids)
        async for piece in cooperatively(groups.members(group), at_once=1):
            async for entity_id in cooperatively(piece, at_once=4):
                yield entity_id


async def find_grantee(reader: Reader, name: str, group: str, *, may_be_new: bool = False) -> Grantee:
    """Return the person, application or role called `name`, or else the group called `group`.

    With `may_be_new`, `name` may also be a user that only an external provider knows so far (`find_member`).

    Raises:
        InvalidRequest: both names are given, or the name means nobody who can get a grant.
    """
    name = name.strip()
    if name and group.strip():
        raise InvalidRequest("give a name or a group, not both")
    if group.strip():
        return await find_group(reader, group)
    is_group = reader.identities.groups.has_name(name) and reader.may("groups", f"identity/group/name/{name}")
    try:
        person = await find_member(reader, name) if may_be_new else await find_person(reader, name)
    except InvalidRequest as error:
        if is_group:
            raise InvalidRequest(*error.messages, f"there is a group {name}; name it as the group (-group)") from None
        raise
    if is_group:
        reader.caveat(f"There is also a group {name}. If you mean that one, name it as the group.")
    found = Grantee(person.name, person=person, typed=name if "/" in name else "")
    if found.role and not found.role.role_id:
        raise InvalidRequest(f"{found.role.path} cannot get grants; name one of its users, or a group")
    return found


async def find_member(reader: Reader, name: str) -> Person:
    """Return a person who can get access.

    A name with its mount, such as "ldap/kate", is also accepted for a user who has never logged in, if that mount's users
    are kept by an external provider. Its spelling cannot be checked then, so the response gets a note.
    """
    for mount in list(reader.view.router.auth_mounts.values()):
        user = _user_at(mount, name)
        if user and not reader.identities.alias_named(mount.accessor, user) and not await people_named(reader, name):
            reader.note(
                f"Nobody has logged in at {mount.path} as {user!r} yet, and it has no such role. "
                "This applies to whoever does, so check the spelling."
            )
            login = Login(mount, kind="user", name=user, path="", alias_name=user)
            return Person(name=user, entity=None, logins=[login])
    person = await find_person(reader, name)
    entity = person.entity
    if entity and entity.retired_aliases and not entity.alias_ids:  # All its logins are deleted.
        names_entity = name.lower() in (entity.id.lower(), entity.name.lower())
        if not names_entity:
            raise InvalidRequest(f"{name} was deleted; create it again first")
    return person


def _user_at(mount: Mount, name: str) -> str:
    """Return the name by which a mount's provider would know a user, "kate" for "ldap/kate"; empty if it is none."""
    start = next((each for each in (mount.path, mount.table_path) if name.startswith(each)), "")
    if not start or mount.type not in _WITH_NAMED_USERS:
        return ""
    user = name.removeprefix(start)
    is_api_path = re.match(r"(map/)?(users|role)/", user)  # "auth/ldap/users/kate" names a record of the mount.
    return "" if is_api_path else user


async def find_group(reader: Reader, name: str, advice: str = "") -> Grantee:
    """Return the group with a name; raises `InvalidRequest`. `advice` ends that message if no group has a similar name."""
    found = reader.identities.groups.named(name.strip())
    head = found and reader.identities.groups.head(found.id)
    if head and is_carrier(head):  # Release 0.6.0 has created such groups to assign grants.
        raise InvalidRequest(f"the group {head.name} only holds the grants of its member; name that member")
    if head and reader.may("groups", f"identity/group/name/{head.name}"):
        return Grantee(head.name, head)
    may_list = reader.may("groups", "identity/group/name/", Operation.LIST)
    names = reader.view.area(AREA_IDENTITY).list("group_name", limit=CHOICES_MAX) if may_list else []
    near = await reader.ctx.in_thread(partial(nearest, name, [it for it in names if not it.startswith(GRANT_GROUPS)]))
    hint = f"; did you mean {near}?" if near else advice
    raise InvalidRequest(f"there is no group named {name!r} that your token may read{hint}")


def new_name(start: str, words: str, random: bytes) -> str:
    """Return a readable name for a grant or a group: the words "ldap Ops" give "ldap-ops-1f2e3d4c".

    Tokens and roles may still have the name of a former grant. The random end keeps them from getting the new one.
    """
    readable = re.sub("[^a-z0-9]+", "-", words.lower())[:80].strip("-")
    return f"{start}{readable}-{random.hex()}"
