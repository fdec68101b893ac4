"""A person or an application: its logins, its entity, its tokens and its leases, found by a name that people know.

A *login* is a user or a role of an auth method (`logins.py`). Unless many share it, its first use creates an *entity*, and
an *alias* that links the two. The alias of a deleted user or AppRole stays with the entity, as a *retired* one. A *spelling*
is a text that names a person, such as "userpass/kate". A `Reader` returns only the records that the client may see
(`reader.py`).
"""

import re
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Final
lazy import shlex

from msgspec import Struct, structs

from conclave.core.context.request_context import RequestContext
from conclave.core.identity.entities import Entity, Identities
from conclave.core.leases.store import LeaseRecord, leases_of
from conclave.core.routing.mounts import Mount
from conclave.core.routing.namespaces import namespace_id_in
from conclave.core.state.view import AREA_HELD, StateView
from conclave.core.tokens.store import TokenRecord
from conclave.formats.network.user_names import bare_name
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.listing import all_paths
from conclave.sdk.names import GENERATED_NAME
from conclave.system.access.logins import Login, Logins, name_of
from conclave.system.access.reader import PIECE, Reader

SPELLINGS_SHOWN_MAX: Final = 20
_NAME_KEY: Final = re.compile(r"e?mail|upn|login|uid|(preferred_)?user_?name", re.IGNORECASE)
"""The keys of metadata whose value is another name of the person."""
_DIRECTORY: Final = re.compile(r"^(map/users|users|role|certs)/")
"""What precedes the name in the path of a user or role, after the mount."""
_SHARED_KEYS: Final = (
    "role",
    "cert_name",
    "org",
    "service_account_namespace",
    "team",
    "group",
    "department",
    "manager",
)
"""The keys of metadata whose value many people share, so that it identifies nobody."""


class Person(Struct, frozen=True):
    """A person or an application, with its logins.

    `entity` is None before the first login, for a role that many share, and if the client may not see the entity. `logins`
    then has exactly one item.
    """

    name: str
    entity: Entity | None
    logins: list[Login]

    @property
    def entity_ids(self) -> set[str]:
        """The ids that its tokens and audit records can have."""
        return {self.entity.id, *self.entity.merged_entity_ids} if self.entity else set()

    @property
    def spelling(self) -> str:
        """A name that finds it: that of a login, or else its entity's id."""
        for login in self.logins:
            if login.is_usable:  # It is not just the alias of a deleted user or role.
                return login.spelling
        return self.entity.id if self.entity else ""


def display_name(view: StateView, entity: Entity) -> str:
    """Return the name that an entity was given, or else its first login name. It checks no permission."""
    if not GENERATED_NAME.fullmatch(entity.name):
        return entity.name
    for alias in [*Identities.of(view).aliases_of(entity), *entity.retired_aliases]:
        mount = view.router.auth_mounts.get(alias.mount_accessor)
        if not mount:
            continue
        if name := name_of(mount, alias):
            return name
    return entity.name


def command_in(view: StateView, name: str, *arguments: str) -> str:
    """Return the command `conclave NAME ARGUMENTS` for the namespace of `view`, quoted for a shell."""
    namespace = [f"-namespace={view.namespace.path}"] if view.namespace.id else []
    return f"conclave {name} {shlex.join([*namespace, *arguments])}"


def person_of(reader: Reader, logins: Logins, entity: Entity) -> Person:
    """Return an entity with its logins."""
    aliases = [*reader.identities.aliases_of(entity), *entity.retired_aliases]
    entity_logins = list(filter(None, map(logins.of, aliases)))
    login_names = [each.name for each in entity_logins if each.name]
    if login_names and GENERATED_NAME.fullmatch(entity.name):
        return Person(login_names[0], entity, entity_logins)
    return Person(entity.name, entity, entity_logins)


async def read_person(reader: Reader, entity: Entity) -> Person:
    """Return an entity with its logins, without reading anybody else's."""
    logins = Logins.so_far(reader)  # only those that this reader has read already; `Logins.read` would read all
    await logins.read_of(entity)
    return person_of(reader, logins, entity)


def entity_id_of(person: Person, ctx: RequestContext) -> str:
    """Return the current id of a person's entity; "" if there is none.

    This also finds an entity that is hidden from the client, or was created or merged after `person` was read.
    """
    identities = Identities.of(ctx.view)
    if person.entity:
        return (identities.resolve_entity(person.entity.id) or person.entity).id
    login = person.logins[0]
    alias = identities.alias_named(login.mount.accessor, login.alias_name)
    return alias.entity_id if alias else ""


def create_entity(ctx: RequestContext, login: Login) -> Entity:
    """Store and return the entity that the first login of a user or an AppRole would create."""
    identities = Identities.of(ctx.view)
    entity = identities.save_entity(identities.new_entity())
    alias = identities.new_alias(name=login.alias_name, mount_accessor=login.mount.accessor, entity_id=entity.id)
    metadata = {"role_name": login.name} if login.kind == "role" else None
    identities.save_alias(structs.replace(alias, metadata=metadata, custom_metadata=login.alias_metadata))
    return identities.entity(entity.id) or entity


async def find_person(reader: Reader, name: str) -> Person:
    """Return the one person with a name; see `find_people`.

    Raises:
        InvalidRequest: the name fits nobody, or several people.
    """
    if not name.strip():
        raise InvalidRequest("missing name")
    found = await find_people(reader, name.strip())
    bare = bare_name(name.rpartition("/")[2])
    near = []  # the spellings of people with a similar name, for the error message
    if not found:
        async for person in everybody(reader):
            names, _ = names_of(reader, person)
            if bare in names:
                near.append(person.spelling)
    return only_person(found, name, near)


def only_person(found: list[Person], name: str, near: Sequence[str] = ()) -> Person:
    """Return the one result of `find_people`; raises `InvalidRequest` for several, or for none with `near` as suggestions."""
    if not found:
        hint = f"; did you mean {' or '.join(sorted(near[:SPELLINGS_SHOWN_MAX]))}?" if near else ""
        raise InvalidRequest(f"there is no user, role or entity named {name!r} that your token may read{hint}")
    if len(found) > 1:
        spellings = sorted(_spelling(each, name.strip()) for each in found[:SPELLINGS_SHOWN_MAX])
        raise InvalidRequest(f"the name {name!r} is ambiguous; use one of: {', '.join(spellings)}")
    return found[0]


async def find_people(reader: Reader, name: str) -> list[Person]:
    """Return everybody with a login or role name, possibly after its mount; or with an entity's name or id."""
    return await people_named(reader, name) or [each async for each in _with_former_login(reader, name)]


async def people_named(reader: Reader, name: str) -> list[Person]:
    """Do the same as `find_people` without deleted users and AppRoles, and so without reading all entities."""
    identities = reader.identities
    logins = Logins.so_far(reader)
    if entity := reader.entity(name):  # Nobody can make an id ambiguous by choosing it as a name.
        return [await read_person(reader, entity)]
    # First collect the ids of the entities with this name or alias, and read the users and roles that may have this name.
    named = identities.entity_named(name)
    ids = [named.id] if named else []
    async for mount in cooperatively(list(reader.view.router.auth_mounts.values()), 1):
        ids += _ids_by_alias(identities, mount, name)
        for each in _names_at(mount, name):
            await logins.read_named(mount, each)
    # A login with this name stands for its entity. Without an entity that the client may see, it is a person of its own.
    found = []
    async for login in cooperatively(list(logins), PIECE):
        if not _has_name(login, name):
            continue
        alias = logins.alias_of(login)
        if alias and reader.entity(alias.entity_id):
            ids.append(alias.entity_id)
        else:
            found.append(Person(login.name, None, [login]))
    entities = map(reader.entity, dict.fromkeys(ids))
    found += [await read_person(reader, each) for each in entities if each]
    return found


def _ids_by_alias(identities: Identities, mount: Mount, typed: str) -> list[str]:
    """Return the entities with an alias that a typed name can mean at a mount."""
    if mount.type == "approle":  # The name of such an alias is a role id, which can be a whole credential.
        return []
    names = {typed, typed.removeprefix(mount.path), typed.removeprefix(mount.path.removeprefix("auth/"))} - {""}
    aliases = (identities.alias_named(mount.accessor, each) for each in names)
    return [each.entity_id for each in aliases if each]


def _has_name(login: Login, typed: str) -> bool:
    spellings = (login.name, login.spelling, f"auth/{login.spelling}", login.path)
    return login.kind in ("user", "role") and typed.lower() in map(str.lower, spellings)


def _names_at(mount: Mount, typed: str) -> set[str]:
    """Return the names that a typed one can mean at a mount: "kate" for "userpass/kate" and "auth/userpass/users/kate"."""
    starts = (mount.path, mount.table_path)
    rest = next((typed[len(each) :] for each in starts if typed.lower().startswith(each.lower())), typed)
    return {typed, rest, _DIRECTORY.sub("", rest)}


async def _with_former_login(reader: Reader, name: str) -> AsyncIterator[Person]:
    """Search all entities, because no index has the name of a deleted user or AppRole, whose tokens may still be valid."""
    logins = await Logins.read(reader)
    async for entity_id in reader.ids("entity", "entities"):
        if entity := reader.entity(entity_id):
            person = person_of(reader, logins, entity)
            if any(name.lower() in (each.name.lower(), each.spelling.lower()) for each in person.logins):
                yield person


async def everybody(reader: Reader) -> AsyncIterator[Person]:
    """Yield each user and AppRole, even if the client may not list entities; then the other entities."""
    logins = await Logins.read(reader)
    seen = set[str]()
    async for login in cooperatively(logins, PIECE):
        alias = logins.alias_of(login)
        entity = reader.entity(alias.entity_id) if alias else None
        if entity:
            if entity.id not in seen:
                seen.add(entity.id)
                yield person_of(reader, logins, entity)
        elif login.alias_name:  # It is empty for a login that many share.
            yield Person(login.name, None, [login])
    async for entity_id in reader.ids("entity", "entities"):
        if entity_id in seen:
            continue
        if entity := reader.entity(entity_id):
            yield person_of(reader, logins, entity)


def names_of(reader: Reader, person: Person) -> tuple[set[str], set[str]]:
    """Return a person's names, and the other values of their metadata.

    Two people with the same name may be one person. If they only share another value, that may be just their team.
    """
    names = {person.name, *(each.name for each in person.logins)}
    other_values = set[str]()
    for key, value in _metadata_items(reader, person):
        if key in _SHARED_KEYS:
            continue
        if _NAME_KEY.fullmatch(key):
            names.add(value)
        else:
            other_values.add(value)
    bare_names = set(map(bare_name, names))
    bare_names.discard("")
    return bare_names, set(map(bare_name, other_values))


def _metadata_items(reader: Reader, person: Person) -> list[tuple[str, str]]:
    """Return the keys and values in the metadata of a person's logins, entity and aliases."""
    metadata = [each.alias_metadata for each in person.logins]
    if entity := person.entity:
        metadata.append(entity.metadata)
        for alias in reader.identities.aliases_of(entity):
            metadata += [alias.metadata, alias.custom_metadata]
    return [item for each in metadata if each for item in each.items()]


def _spelling(person: Person, asked: str) -> str:
    """Return a name that tells a person from the others who fit the asked one."""
    # With an entity, that is "userpass/kate" for the asked "kate", or else the entity's id. Without one, it is the login's
    # spelling, too. But if many share the login, or if that spelling is the ambiguous one, it is the login's API path.
    if person.entity is None:
        login = person.logins[0]
        return login.spelling if login.alias_name and login.spelling != asked else login.path
    return next((each.spelling for each in person.logins if each.name == asked), person.entity.id)


async def tokens_of(reader: Reader, person: Person) -> AsyncIterator[TokenRecord]:
    """Yield a person's valid tokens, and all that these have created: also orphans, and in the namespaces below."""
    ids = person.entity_ids
    roles = [each for each in person.logins if not each.alias_name]  # those that many share, which have no entity
    if ids:
        async for there in reader.downwards():
            async for token in there.tokens():
                if token.entity_id in ids or not ids.isdisjoint(token.creator_ids):
                    yield token
    elif roles:
        async for token in reader.tokens():
            if any(_is_from(reader.view, token, each) for each in roles):
                yield token


def _is_from(view: StateView, token: TokenRecord, role: Login) -> bool:
    """Tell whether a login with this role has created a token."""
    if not token.path.startswith(role.mount.path):
        return False
    lease = leases_of(view).lookup(token.lease_id)
    if lease is None:
        return False
    role_name = lease.role or (token.meta or {}).get("role", "")
    return role.name == role_name.lower()


async def lease_ids_held(view: StateView, tokens: Iterable[TokenRecord]) -> AsyncIterator[tuple[TokenRecord, str]]:
    """Yield each token with the id of each of its leases, also in sealed namespaces. It checks no permission."""
    async for token in cooperatively(tokens, PIECE):
        # This index is in the token's namespace. Below the name of each token, it has a record with the id of each lease.
        held = view.above(token.namespace_id).area(AREA_HELD)
        async for name in cooperatively(all_paths(held, token.name), PIECE):
            yield token, (held.get(f"{token.name}/{name}") or b"").decode()


async def leases_held(reader: Reader, tokens: Iterable[TokenRecord]) -> AsyncIterator[LeaseRecord]:
    """Yield the leases of secrets that end with these tokens."""
    readers = {each.view.namespace.id: each async for each in reader.downwards()}
    async for _, lease_id in lease_ids_held(reader.view, tokens):
        there = readers.get(namespace_id_in(lease_id))
        lease = leases_of(there.view).lookup(lease_id) if there else None
        if there and lease and _may_see(there, lease):
            yield lease


def _may_see(reader: Reader, lease: LeaseRecord) -> bool:
    # After a denial, `may` notes that the result leaves out "leases".
    may_list = reader.may("leases", f"sys/leases/lookup/{lease.path}/", Operation.LIST)
    return may_list and reader.may("leases", "sys/leases/lookup", Operation.UPDATE, lease_id=lease.id)
