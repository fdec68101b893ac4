"""Every way to hold policies in a namespace. A login counts together with its entity and its groups, as its tokens do."""

from collections.abc import AsyncIterator, Collection, Iterable, Sequence
from contextlib import suppress
from typing import Final

from msgspec import Struct

from conclave.core.context.permissions import is_wrapping_token
from conclave.core.identity.attributes import Alias
from conclave.core.identity.entities import Entity
from conclave.core.identity.groups import EXTERNAL, GroupHead
from conclave.core.identity.templates import TemplateEntity
from conclave.core.routing.mounts import TOKEN_PATH
from conclave.core.tokens.roles import TokenRole
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import DEFAULT, GRANT_GROUPS
from conclave.system.access.logins import Grants, Login, Logins, records_in
from conclave.system.access.people import Person, display_name, person_of
from conclave.system.access.reader import PIECE, Reader

GRANTS_OF: Final = "grants_of"
"""A key in the metadata of a group; see `carries_grants`."""
_NOT_YET: Final = "\0"
"""Stands for the random ids and names of a first login. No path contains it."""
_ROLE_LISTS: Final = ("allowed_policies", "allowed_policies_glob", "disallowed_policies", "disallowed_policies_glob")


class Holder(Struct, frozen=True, gc=False):
    """Policies that apply together."""

    reader: Reader  # of its namespace
    kind: str  # that of a login, or "entity" without one, "group", "token role" or "token"
    name: str
    path: str  # of its record in the API; may be empty
    grants: Grants
    entity: Entity | None = None
    groups: Sequence[GroupHead] = ()
    login: Login | None = None
    accessors: Sequence[str] = ()  # of tokens that differ in nothing else
    caveat: str = ""  # for `incomplete`, if this holder matters to the answer

    @property
    def policies(self) -> dict[str, list[str]]:
        """The sources of each policy."""
        return sources_of(self.grants)

    @property
    def is_disabled(self) -> bool:
        return self.entity is not None and self.entity.is_disabled

    def template_values(self) -> TemplateEntity | None:
        """Return its entity, or the one that its first login will create."""
        entity, login = self.entity, self.login
        if entity is not None:
            return TemplateEntity(entity, lambda: self.reader.identities.aliases_of(entity), lambda: self.groups)
        if login is None or not login.alias_name:
            return None
        told = {"role_name" if login.kind == "role" else "username": login.name}
        alias = Alias(_NOT_YET, login.alias_name, login.mount.accessor, _NOT_YET, 0, 0, told, login.alias_metadata)
        return TemplateEntity(Entity(_NOT_YET, _NOT_YET, 0, 0), lambda: [alias], list)


def sources_of(grants: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    """Return the sources of each policy, sorted."""
    found: dict[str, list[str]] = {}
    for name, source in sorted(set(grants)):
        found.setdefault(name, []).append(source)
    return found


async def holders(reader: Reader, only: Collection[str] | None = None) -> AsyncIterator[Holder]:
    """Yield the holders of a namespace, people first. Use `Reader.upwards` for all whose policies reach into it.

    Args:
        only: the ids of the entities whose logins and tokens are wanted, without any other holders.
    """
    logins = await Logins.read(reader)
    explained: set[str] = set()
    joined: set[str] = set()
    async for entity_id in reader.ids("entity", "entities") if only is None else cooperatively(only, PIECE):
        if entity := reader.entity(entity_id):
            for holder in await holders_of(reader, person_of(reader, logins, entity)):
                if holder.login:
                    joined.add(holder.login.path)
                    explained.add(_key(entity.id, [name for name, _ in holder.login.grants]))
                yield holder
    async for login in cooperatively(logins if only is None else (), PIECE):
        if not (login.alias_name and login.path in joined):
            yield login_holder(reader, login)
    others = (_token_roles(reader), group_holders(reader)) if only is None else ()
    for each in (_tokens(reader, explained), *others):
        async for holder in each:
            if only is None or (holder.entity and holder.entity.id in only):
                yield holder


async def holders_of(reader: Reader, person: Person) -> list[Holder]:
    """Return a holder for each login that a person can use; without any, one for the entity."""
    if person.entity is None:
        return [login_holder(reader, each) for each in person.logins]
    base = await entity_holder(reader, person.entity, person.name)
    usable = [each for each in person.logins if each.is_usable]
    return [login_holder(reader, each, base) for each in usable] or [base]


def login_holder(reader: Reader, login: Login, base: Holder | None = None) -> Holder:
    """Return a login by itself, or together with the holder of its entity."""
    grants, entity, groups = (base.grants, base.entity, base.groups) if base else ((), None, ())
    caveat = ""
    if login.has_provider:
        caveat = (
            f"Only the provider behind {reader.view.namespace.path}{login.mount.path} knows who can log in, "
            "and with which roles and groups. A login may get more policies than are shown, so no denial is certain."
        )
    return Holder(reader, login.kind, login.name, login.path, login.grants + grants, entity, groups, login, (), caveat)


async def entity_holder(reader: Reader, entity: Entity, name: str) -> Holder:
    """Return what an entity and its groups add to each of its tokens."""
    groups = await reader.groups(reader.identities.direct_group_ids(entity.id))
    grants = (*((each, f"entity {name}") for each in entity.policies), *of_groups(groups))
    return Holder(reader, "entity", name, f"identity/entity/id/{entity.id}", grants, entity, groups)


async def group_holders(reader: Reader, only: Collection[str] | None = None) -> AsyncIterator[Holder]:
    """Yield each group, with the policies of the groups above it. Those of grants only stand for their members."""
    async for group_id in reader.ids("group", "groups") if only is None else cooperatively(only, PIECE):
        groups = await reader.groups([group_id])
        if (group := next((each for each in groups if each.id == group_id), None)) and not carries_grants(group):
            caveat = "Only the provider knows all members of an external group." if group.type == EXTERNAL else ""
            path = f"identity/group/id/{group_id}"
            yield Holder(reader, "group", group.name, path, of_groups(groups), groups=groups, caveat=caveat)


def carries_grants(group: GroupHead) -> bool:
    """Tell whether `access grant` has created a group, to assign policies to its only member."""
    return group.name.startswith(GRANT_GROUPS) and GRANTS_OF in (group.metadata or ())


def of_groups(groups: Sequence[GroupHead]) -> Grants:
    """Return the policies that groups give."""
    return tuple((policy, f"group {group.name}") for group in groups for policy in group.policies)


def _key(owner: str, policies: Sequence[str]) -> str:
    return "\0".join([owner, *sorted(set(policies))])


async def _tokens(reader: Reader, explained: set[str]) -> AsyncIterator[Holder]:
    """Yield the tokens whose policies are not those of a new login."""
    alike: dict[str, tuple[TokenRecord, list[str]]] = {}
    async for token in reader.tokens():
        if _key(token.entity_id, token.policies) not in explained and not is_wrapping_token(token):
            key = _key(f"{token.entity_id} {token.display_name}", token.policies)
            alike.setdefault(key, (token, []))[1].append(token.accessor)
    async for token, accessors in cooperatively(alike.values(), PIECE):
        grants = tuple((each, "token") for each in token.policies)
        if entity := reader.entity(token.entity_id):
            base = await entity_holder(reader, entity, display_name(reader.view, entity))
            yield Holder(reader, "token", base.name, "", grants + base.grants, entity, base.groups, None, accessors)
        elif reader.identities.rights(token.entity_id).is_good:
            yield Holder(reader, "token", token.display_name, "", grants, accessors=accessors)


async def _token_roles(reader: Reader) -> AsyncIterator[Holder]:
    """Yield a token role once for each policy that it offers, because its client chooses among them."""
    mount = reader.view.router.locate(TOKEN_PATH).mount
    assert mount is not None, "each namespace has the token method"
    async for name, record in records_in(reader, mount, "roles/"):
        role = TokenRole(name, **{field: record[field] for field in _ROLE_LISTS})
        offered = {each.name async for each in reader.policies()} if role.allowed_policies_glob else set()
        async for policy in cooperatively(sorted(offered.union(role.allowed_policies) - {DEFAULT}), PIECE):
            with suppress(InvalidRequest):
                grants = tuple((each, f"token role {name}") for each in role.policies([policy], [], no_default=True))
                yield Holder(reader, "token role", name, f"{TOKEN_PATH}roles/{name}", grants)
