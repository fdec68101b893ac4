"""Other logins and entities that may be the same person. A similar name is no proof, so they are named, never blocked."""

import re
from collections.abc import AsyncIterator
from typing import Final

from msgspec import Struct

from conclave.sdk.cooperative import cooperatively
from conclave.sdk.names import without_realm
from conclave.system.access.logins import Login, Logins
from conclave.system.access.people import Person, command_in, person_of
from conclave.system.access.reader import PIECE, Reader

_NAME_KEY: Final = re.compile(r"e?mail|upn|login|uid|(preferred_)?user_?name", re.IGNORECASE)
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
"""Their values in metadata belong to many people."""


class Namesake(Struct, frozen=True):
    """Somebody who may be the same person."""

    reader: Reader  # of its namespace
    person: Person

    @property
    def name(self) -> str:
        """A name that finds it in its namespace: that of a login, or else its entity's id."""
        entity = self.person.entity
        return next((each.spelling for each in self.person.logins if each.is_usable), entity.id if entity else "")


async def note_namesakes(reader: Reader, person: Person, command: str, state: str) -> list[Login]:
    """Name each enabled namesake, with its state ("is not blocked") and a command. Return the logins of all."""
    found: list[Login] = []
    roles = {each.spelling for each in person.logins if each.mount.type == "approle"}
    async for other in namesakes(reader, person):
        entity, view = other.person.entity, other.reader.view
        found += other.person.logins
        if entity and entity.is_disabled:
            continue
        spellings = [each.spelling for each in other.person.logins] or [f"The entity {other.person.name}"]
        if entity and other.reader is reader and (role := min(roles.intersection(spellings), default="")):
            reader.note(f"Tokens from another role id of {role} are left out. Repeat this with the name {entity.id}.")
            continue
        place = "" if other.reader is reader else f" in {view.namespace.path}"
        repeat = command_in(view, command, other.name)
        for spelling in spellings:
            reader.note(f"{spelling}{place} {state}. If it is the same person, run `{repeat}`.")
    return found


async def namesakes(reader: Reader, person: Person) -> AsyncIterator[Namesake]:
    """Yield the others with a similar name, also disabled ones, and in the namespaces below. It reads all entities."""
    own = {(each.mount.accessor, each.alias_name) for each in person.logins if each.alias_name}
    if not (own or person.entity):  # a role that many share
        return
    names, others = _names(reader, person)
    async for there in reader.downwards():
        async for other in _everybody(there):
            logins = ((each.mount.accessor, each.alias_name) for each in other.logins)
            if own.isdisjoint(logins) and person.entity_ids.isdisjoint(other.entity_ids):
                their_names, their_others = _names(there, other)
                if names & (their_names | their_others) or others & their_names:
                    yield Namesake(there, other)


async def _everybody(reader: Reader) -> AsyncIterator[Person]:
    """Yield each user and AppRole, even if the client may not list entities; then the other entities."""
    logins, seen = await Logins.read(reader), set[str]()
    async for login in cooperatively(logins, PIECE):
        if (alias := logins.alias_of(login)) and (entity := reader.entity(alias.entity_id)):
            if entity.id not in seen:
                seen.add(entity.id)
                yield person_of(reader, logins, entity)
        elif login.alias_name:
            yield Person(login.name, None, [login])
    async for entity_id in reader.ids("entity", "entities"):
        if entity_id not in seen and (entity := reader.entity(entity_id)):
            yield person_of(reader, logins, entity)


def _names(reader: Reader, person: Person) -> tuple[set[str], set[str]]:
    """Return a person's names, and the other values of their metadata. Two of the latter may be just a shared team."""
    names, others = {person.name, *(each.name for each in person.logins)}, set[str]()
    metadata = [each.alias_metadata for each in person.logins]
    if entity := person.entity:
        metadata.append(entity.metadata)
        for alias in reader.identities.aliases_of(entity):
            metadata += [alias.metadata, alias.custom_metadata]
    for key, value in (item for each in metadata if each for item in each.items() if item[0] not in _SHARED_KEYS):
        (names if _NAME_KEY.fullmatch(key) else others).add(value)
    return set(map(_bare, names)) - {""}, set(map(_bare, others))


def _bare(name: str) -> str:
    r"""Return "alice" for `Alice@example.com`, `CORP\alice` and `uid=alice,dc=example`."""
    first = re.match(r"\w+=([^,]+)", name)
    return without_realm(first[1] if first else name).casefold()
