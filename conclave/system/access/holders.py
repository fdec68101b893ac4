"""Every way to hold policies in a namespace, for the routes that tell who can do what.

A token gets policies from its login, from its entity and from the entity's groups, and they apply together. A *holder* is one
such combination. A person who can log in through userpass and through LDAP has two holders, each with the entity's groups.
Groups and token roles are holders, too, and so are existing tokens that have other policies than a new login would get.

A *login* here is a record that gives policies, such as a user or a role (`logins.py`). A *grant* gives a level of access to
one object, and is loaded by name like a policy (`core/grants/`). A *source* says in words where a policy or grant comes from,
such as "group ops". All records are read through a `Reader`, which hides those that the client may not read (`reader.py`).
"""

from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct, structs

from conclave.core.context.permissions import is_wrapping_token
from conclave.core.grants.former import is_carrier
from conclave.core.grants.held import creator_ids, is_withheld, names_held
from conclave.core.identity.attributes import Alias
from conclave.core.identity.entities import Entity
from conclave.core.identity.groups import EXTERNAL, GroupHead
from conclave.core.identity.templates import TemplateEntity
from conclave.core.policy.rules import Policy
from conclave.core.routing.mounts import TOKEN_PATH
from conclave.core.tokens.roles import TokenRole
from conclave.core.tokens.store import Holding, TokenRecord
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import DEFAULT
from conclave.system.access.logins import Assigned, Login, Logins, records_in
from conclave.system.access.people import Person, display_name, person_of
from conclave.system.access.reader import PIECE, Reader

_NOT_YET: Final = "\0"
"""Stands for the random ids and names of a first login. No path contains it."""
_ROLE_LISTS: Final = ("allowed_policies", "allowed_policies_glob", "disallowed_policies", "disallowed_policies_glob")


class Holder(Struct, frozen=True, gc=False):
    """Policies and grants that apply together."""

    reader: Reader  # of its namespace
    kind: str  # that of a login, or "entity" without one, "group", "token role" or "token"
    name: str
    path: str  # of its record in the API; may be empty
    assigned: Assigned  # pairs of a policy's or grant's name and its source
    entity: Entity | None = None
    groups: Sequence[GroupHead] = ()
    login: Login | None = None
    accessors: Sequence[str] = ()  # of the tokens for which it stands, if they differ in nothing else
    caveat: str = ""  # a sentence for the response's field `incomplete`, if this holder matters to the response
    withheld: frozenset[str] = frozenset()  # a token's grants that permit nothing, but whose approvals still bind it

    @property
    def policies(self) -> dict[str, list[str]]:
        """The sources of each policy."""
        return sources_of(self.assigned)

    def load(self, replaced: Mapping[str, Policy | None]) -> list[Policy]:
        """Return its policies and grants, without missing and hidden ones. `replaced` overrides the stored ones."""
        loaded: list[Policy] = []
        for name in sorted({name for name, _ in self.assigned}):
            policy = replaced[name] if name in replaced else self.reader.policy(name)
            if policy is None:
                continue
            # `Policy.withheld` is the same policy without its grant's capabilities, but with the grant's approval.
            is_grant_withheld = policy.grant and policy.name in self.withheld
            loaded.append(policy.withheld if is_grant_withheld else policy)
        return loaded

    @property
    def is_disabled(self) -> bool:
        return self.entity is not None and self.entity.is_disabled

    def template_values(self) -> TemplateEntity | None:
        """Return the entity that fills its policies' templates: its own, or the one that its first login will create."""
        entity = self.entity
        login = self.login
        if entity is not None:
            return TemplateEntity(entity, lambda: self.reader.identities.aliases_of(entity), lambda: self.groups)
        if login is None or not login.alias_name:
            return None
        metadata_key = "role_name" if login.kind == "role" else "username"
        alias = Alias(
            id=_NOT_YET,
            name=login.alias_name,
            mount_accessor=login.mount.accessor,
            entity_id=_NOT_YET,
            created_ns=0,
            updated_ns=0,
            metadata={metadata_key: login.name},
            custom_metadata=login.alias_metadata,
        )
        future_entity = Entity(id=_NOT_YET, name=_NOT_YET, created_ns=0, updated_ns=0)
        return TemplateEntity(future_entity, aliases=lambda: [alias], groups=list)


def sources_of(assigned: Iterable[tuple[str, str]]) -> dict[str, list[str]]:
    """Return the sources of each policy, sorted."""
    found: dict[str, list[str]] = {}
    for name, source in sorted(set(assigned)):
        found.setdefault(name, []).append(source)
    return found


def way(name: str, sources: Sequence[str], words: str) -> dict[str, Any]:
    """Describe for a response how somebody holds a policy or a grant.

    `words` is empty for a policy. For a grant it says what the grant permits, such as "read secret/". The result then also
    has a sentence: "may read secret/, as a member of ops".
    """
    if not words:
        return {"policy": name, "sources": sources}
    groups = [each.removeprefix("group ") for each in sources if each.startswith("group ")]
    sentence = f"may {words}, as a member of {' and '.join(groups)}" if groups else f"may {words}"
    return {"policy": name, "sources": sources, "grant": sentence}


async def holders(reader: Reader) -> AsyncIterator[Holder]:
    """Yield the holders of a namespace, people first. Use `Reader.upwards` for all whose policies reach into it."""
    logins = await Logins.read(reader)
    # The `_key` of each token that a new login would get. Such a token needs no holder of its own. The loop over the entities
    # fills this set, so it must run before `_tokens`.
    explained: set[object] = set()
    # The paths of the logins that were yielded together with an entity.
    joined: set[str] = set()
    async for entity_id in reader.ids("entity", "entities"):
        if entity := reader.entity(entity_id):
            for holder in await holders_of(reader, person_of(reader, logins, entity)):
                if login := holder.login:
                    joined.add(login.path)
                    explained.add(_key(entity.id, login.policies, Holding(login.role_id)))
                yield holder
    async for login in cooperatively(logins, PIECE):
        # A login without an alias name is shared by many people, so it also counts by itself.
        came_with_entity = login.alias_name and login.path in joined
        if not came_with_entity:
            yield login_holder(reader, login)
    for each in (_tokens(reader, explained), _token_roles(reader), group_holders(reader)):
        async for holder in each:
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
    inherited = base.assigned if base else ()
    entity = base.entity if base else None
    groups = base.groups if base else ()
    caveat = ""
    if login.has_provider:
        caveat = (
            f"Only the provider behind {reader.view.namespace.path}{login.mount.path} knows who can log in, "
            "and with which roles and groups. A login may get more policies than are shown, so no denial is certain."
        )
    of_role = _grants_of(reader, [login.role_id], f"role {login.spelling}") if login.role_id else ()
    assigned = login.assigned + of_role + inherited
    return Holder(reader, login.kind, login.name, login.path, assigned, entity, groups, login, caveat=caveat)


async def entity_holder(reader: Reader, entity: Entity, name: str) -> Holder:
    """Return what an entity and its groups add to each of its tokens."""
    groups = await reader.groups(reader.identities.direct_group_ids(entity.id))
    source = f"entity {name}"
    direct = tuple((each, source) for each in entity.policies)
    assigned = direct + _grants_of(reader, [entity.id, *entity.merged_entity_ids], source) + of_groups(reader, groups)
    return Holder(reader, "entity", name, f"identity/entity/id/{entity.id}", assigned, entity, groups)


async def group_holders(reader: Reader, only: Collection[str] | None = None) -> AsyncIterator[Holder]:
    """Yield each group, with the policies and grants of the groups above it."""
    group_ids = reader.ids("group", "groups") if only is None else cooperatively(only, PIECE)
    async for group_id in group_ids:
        groups = await reader.groups([group_id])
        group = next((each for each in groups if each.id == group_id), None)
        # A carrier only assigns grants to its one member (`_carried_for`), so it is no holder.
        if group and not is_carrier(group):
            caveat = "Only the provider knows all members of an external group." if group.type == EXTERNAL else ""
            path = f"identity/group/id/{group_id}"
            yield Holder(reader, "group", group.name, path, of_groups(reader, groups), groups=groups, caveat=caveat)


def of_groups(reader: Reader, groups: Sequence[GroupHead]) -> Assigned:
    """Return the policies and grants that groups give."""
    found: list[tuple[str, str]] = []
    for group in groups:
        source = _carried_for(reader, group, groups) if is_carrier(group) else f"group {group.name}"
        found += [(policy, source) for policy in group.policies]
        found += _grants_of(reader, [group.id], source)
    return tuple(found)


def _carried_for(reader: Reader, carrier: GroupHead, groups: Sequence[GroupHead]) -> str:
    # Release 0.6.0 assigned grants through a *carrier*, a group whose only member is the group or entity that has the grants
    # (`core/grants/former.py`). That member is the source to show.
    member = next((each for each in groups if carrier.id in reader.identities.groups.parent_ids(each.id)), None)
    return f"group {member.name}" if member else "entity"


def _grants_of(reader: Reader, subject_ids: Iterable[str], source: str) -> Assigned:
    return tuple((name, source) for name in names_held(reader.grants, subject_ids))


def _key(owner: str, policies: Iterable[str], holding: Holding | None) -> object:
    # Tokens with equal keys have the same policies and grants. `Holding` tells which grants a token has besides its entity's.
    return owner, frozenset(policies), holding or Holding()


async def _tokens(reader: Reader, explained: set[object]) -> AsyncIterator[Holder]:
    """Yield the tokens whose policies and grants are not those of a new login."""
    # Tokens that also have the same display name share one holder. By their key: the first one, and the accessors of all.
    alike: dict[object, tuple[TokenRecord, list[str]]] = {}
    async for token in reader.tokens():
        if _key(token.entity_id, token.policies, token.holding) not in explained and not is_wrapping_token(token):
            key = _key(f"{token.entity_id} {token.display_name}", token.policies, token.holding)
            _, accessors = alike.setdefault(key, (token, []))
            accessors.append(token.accessor)
    async for token, accessors in cooperatively(alike.values(), PIECE):
        if entity := reader.entity(token.entity_id):
            base = await entity_holder(reader, entity, display_name(reader.view, entity))
        elif reader.identities.rights(token.entity_id).is_good:  # It has no entity, or the client may not see that.
            base = Holder(reader, "token", token.display_name, path="", assigned=())
        else:  # Its entity is removed or disabled, so the token does not work.
            continue
        yield structs.replace(_token_holder(token, base), accessors=accessors)


def _token_holder(token: TokenRecord, base: Holder) -> Holder:
    """Return a token together with the holder of its entity, as `core/grants/held.py` sees it."""
    reader = base.reader
    holding = token.holding or Holding()
    assigned = tuple((each, "token") for each in token.policies) + base.assigned
    if holding.role_id:
        assigned += _grants_of(reader, [holding.role_id], "role of its login")
    # An orphan token stays bound by the approvals in the grants of the entities that have created it.
    of_creators = names_held(reader.grants, creator_ids(reader.view, holding))
    inherited = set(of_creators) - {name for name, _ in assigned}
    assigned += tuple((each, "creator") for each in sorted(inherited))
    # Those grants permit the token nothing. Nor do the grants that were left out when its policies were chosen.
    withheld = frozenset(name for name, _ in assigned if is_withheld(name, token.policies, holding, inherited))
    return structs.replace(base, kind="token", path="", assigned=assigned, withheld=withheld)


async def _token_roles(reader: Reader) -> AsyncIterator[Holder]:
    """Yield a token role once for each policy that it offers, because its client chooses among them."""
    mount = reader.view.router.locate(TOKEN_PATH).mount
    assert mount is not None, "each namespace has the token method"
    async for name, record in records_in(reader, mount, "roles/"):
        role = TokenRole(name, **{field: record[field] for field in _ROLE_LISTS})
        # With globs, every policy is tried. `role.policies` returns those of a token that requests just that one.
        offered = {each.name async for each in reader.policies()} if role.allowed_policies_glob else set()
        async for policy in cooperatively(sorted(offered.union(role.allowed_policies) - {DEFAULT}), PIECE):
            with suppress(InvalidRequest):  # The role does not allow this policy.
                assigned = tuple((each, f"token role {name}") for each in role.policies([policy], [], no_default=True))
                yield Holder(reader, "token role", name, f"{TOKEN_PATH}roles/{name}", assigned)
