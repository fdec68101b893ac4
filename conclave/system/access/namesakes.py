"""Finds a person's *namesakes*: other logins and entities with a similar name, which may be the same person.

An operator who revokes the access of "userpass/kate" should learn that "ldap/kate" still works. But a similar name is no
proof, so a namesake is only named in the response, never blocked.

`people.py` defines person, login and spelling. A `Reader` returns only the records that the client may see, and collects
*notes* for the response (`reader.py`).
"""

from collections.abc import AsyncIterator

from msgspec import Struct

from conclave.system.access.logins import Login
from conclave.system.access.people import Person, command_in, everybody, names_of
from conclave.system.access.reader import Reader


class Namesake(Struct, frozen=True):
    """Somebody who may be the same person."""

    reader: Reader  # of its namespace
    person: Person
    # Each role id of an AppRole has its own entity. If both people belong to one AppRole, this is its spelling; else empty.
    role: str


async def note_namesakes(reader: Reader, person: Person, command: str, state: str) -> list[Login]:
    """Add a note about each enabled namesake. Return the logins of all namesakes, also of disabled ones.

    Args:
        command: what the note advises to run for the namesake, such as "access revoke".
        state: what the note says about the namesake, such as "is not blocked".
    """
    found: list[Login] = []
    async for other in namesakes(reader, person):
        entity = other.person.entity
        view = other.reader.view
        found += other.person.logins
        if entity and entity.is_disabled:
            continue
        if entity and other.role:
            reader.note(
                f"Tokens from another role id of {other.role} are left out. Repeat this with the name {entity.id}."
            )
            continue
        place = "" if other.reader is reader else f" in {view.namespace.path}"
        repeat = command_in(view, command, other.person.spelling)
        spellings = [it.spelling if it.is_usable else f"A deleted {it.spelling}" for it in other.person.logins]
        if not spellings:
            spellings = [f"The entity {other.person.name}"]
        for spelling in spellings:
            reader.note(f"{spelling}{place} {state}. If it is the same person, run `{repeat}`.")
    return found


async def namesakes(reader: Reader, person: Person) -> AsyncIterator[Namesake]:
    """Yield the others with a similar name, also disabled ones, and in the namespaces below. It reads all entities."""
    aliases = {(each.mount.accessor, each.alias_name) for each in person.logins if each.alias_name}
    if not (aliases or person.entity):  # This is a role that many share, not one person.
        return
    names, other_values = names_of(reader, person)
    async for there in reader.downwards():
        async for other in everybody(there):
            if _is_same(person, aliases, other):
                continue
            their_names, their_other_values = names_of(there, other)
            # A match must be a name on at least one side. Two other values of metadata may just be the same team.
            is_similar = names & (their_names | their_other_values) or other_values & their_names
            if is_similar:
                role = _shared_role(person, other) if there is reader else ""
                yield Namesake(there, other, role)


def _is_same(person: Person, aliases: set[tuple[str, str]], other: Person) -> bool:
    """Tell whether two share an entity or a usable login.

    `aliases` has the mount accessor and the alias name of each login of `person`.
    """
    usable = ((each.mount.accessor, each.alias_name) for each in other.logins if each.is_usable)
    shares_login = not aliases.isdisjoint(usable)
    return shares_login or not person.entity_ids.isdisjoint(other.entity_ids)


def _shared_role(person: Person, other: Person) -> str:
    """Return the spelling of an AppRole that is a login of both; empty if there is none."""
    roles = {each.spelling for each in person.logins if each.mount.type == "approle"}
    return min(roles.intersection(each.spelling for each in other.logins), default="")
