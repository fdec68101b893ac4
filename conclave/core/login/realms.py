r"""Names with a realm: a provider may accept `alice`, `alice@corp` and `CORP\alice` for one account without saying so.

Each spelling would get its own alias and entity. A user whose entity is disabled, or needs a second factor, could avoid that
by typing another spelling. So a login gets the aliases with the same user name as `Login.possible_names`. These *restrict*
it: the login is rejected if the entity of any is disabled, and needs a second factor if any does.

But `alice@corp` and `alice@lab` may also be different people. So two names that differ only in their realm do not restrict
each other once both have an alias.

The stored index of aliases finds only whole names, and not all realms of one user. So the leader keeps the names of a mount's
aliases in memory. After a change of the identities, the next login lists the index in steps, and reads only the new aliases.
"""

from typing import Final

from msgspec import Struct, structs

from conclave.core.identity.entities import Identities
from conclave.core.identity.groups import GENERATION
from conclave.core.state.view import AREA_IDENTITY, StateView
from conclave.formats.network.user_names import without_realm
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Login
from conclave.sdk.listing import VISITED_AT_ONCE

NAMES_MAX: Final = 64
"""Limit of the aliases of one user name that are considered, the oldest first, because one step reads their entities."""
_NAME_BYTES: Final = 400
"""What one name counts against the cache budget."""


class _Name(Struct, frozen=True, order=True, gc=False):
    created_ns: int
    text: str


class _Names(Struct, frozen=True):
    """The names of a mount's aliases, in lower case.

    Attributes:
        revision: that of the record `GENERATION` when they were read; None before the first read. That record is written
            with every change of the identities.
        by_key: by the key of their record in the stored index.
        by_user: by the user name without its realm.
    """

    revision: str | None = None
    by_key: dict[str, _Name] = {}
    by_user: dict[str, list[_Name]] = {}


async def with_other_realms(view: StateView, mount_accessor: str, login: Login) -> Login:
    """Return the login with the aliases of its users in other realms as further `possible_names`."""
    by_user = (await _names_at(view, mount_accessor)).by_user
    alias_name = login.alias_name.lower()
    users = sorted({without_realm(each.lower()) for each in (alias_name, *login.possible_names)})
    found = [name.text for user in users for name in sorted(by_user.get(user, ()))[:NAMES_MAX]]
    has_alias = Identities.of(view).alias_named(mount_accessor, alias_name) is not None
    possible_names = list(login.possible_names)
    for name in found:
        if name == alias_name:
            continue
        is_another_user = has_alias and _differ_in_realm(alias_name, name)
        if not is_another_user:
            possible_names.append(name)
    return structs.replace(login, possible_names=list(dict.fromkeys(possible_names)))


async def _names_at(view: StateView, mount_accessor: str) -> _Names:
    cache = view.barrier.caches[_Names]
    place = (view.namespace.uuid, mount_accessor)
    before: _Names = cache.get(place) or _Names()
    names = _Names(revision=view.area(AREA_IDENTITY).revision(GENERATION))
    if names.revision == before.revision:
        return before
    index = Identities.of(view).names
    async for key in cooperatively(index.all_keys(mount_accessor), VISITED_AT_ONCE):
        name = before.by_key.get(key)
        if name is None and (aliases := index.at(key, mount_accessor)):
            name = _Name(aliases[0].created_ns, aliases[0].name.lower())
        if name is not None:
            names.by_key[key] = name
            names.by_user.setdefault(without_realm(name.text), []).append(name)
    cache.put(place, names, _NAME_BYTES * (1 + len(names.by_key)))
    return names


def _differ_in_realm(one: str, other: str) -> bool:
    """Whether two names have the same user name, and both give a realm with the same separator."""
    if without_realm(one) != without_realm(other):
        return False
    return any(separator in one and separator in other for separator in "@\\")
