"""The steps of a login at a directory: find the user's entry, bind as the user, and find the groups.

    with `binddn` or `discoverdn`   search for the user, then bind as the one entry that was found
    with `upndomain` only           bind as name@domain, then search as that user
    otherwise                       bind as userattr=name,userdn, then read that entry

To *bind* is to log in at the directory, and a *DN* is the full name of an entry. `userfilter` applies in all three cases. The
*reader* is the method's own account, `binddn`. The *alias* is the name under which the core knows the user: the entry's value
of `userattr`, or with `username_as_alias` the typed name.

One entry can have several *login names*: a filter may accept both `ada` and `ada@example.com`. A user must not escape a
lockout or a group by typing another one. So a login finds all of them, checks the lockout as soon as the entry is known, and
gets the groups of every name.

Source: Vault's page "LDAP auth method"; RFC 4513; [MS-ADTS] for `tokenGroups`.
"""

import re
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from itertools import batched
from typing import Final, NamedTuple

from msgspec import structs

from conclave.methods.ldap.connection import Connection
from conclave.methods.ldap.messages import Search
from conclave.methods.ldap.names import is_respelled, name_sources, normalized
from conclave.methods.ldap.settings import USER_FILTER, Config
from conclave.sdk import Unavailable
from conclave.sdk.connectors.ldap_client import REASON_CHARACTERS_MAX, DirectoryRejection, Entry, dn_value, hidden

GROUPS_MAX: Final = 1000
"""Limit of a user's groups, the same as for an entity."""
NAMES_MAX: Final = 32
"""Limit of the names of an entry that are considered; each takes a search."""
SIDS_PER_SEARCH: Final = 32
"""A filter of this size is encoded within a few milliseconds."""
_REJECTIONS: Final = frozenset({19, 32, 34, 48, 49, 50, 53})
"""Result codes of a bind for a wrong password, and for an unknown, locked or disabled account."""
_INVISIBLE: Final = frozenset({32, 50})
"""Result codes of a search whose base is missing or hidden."""
_NAME_PART: Final = re.compile(r"(?:^|[,+])\s*(\w+)=((?:\\.|[^\\,+])*)")
"""One `attribute=value` of a DN, such as `cn=Ada` in `cn=Ada,dc=example`. The value keeps its escapes."""
_ESCAPE: Final = re.compile(rb"\\(?:([0-9a-fA-F]{2})|(.))")


class Misconfigured(Unavailable):
    """The directory rejects the method's own account, or one of its searches."""


class Account(NamedTuple):
    """A user whose password is right; `name` is the value of `userattr`."""

    name: str
    groups: list[str]
    login_names: list[str]  # those that find this entry and no other; empty if the directory hides them


class Rejection(NamedTuple):
    """There is no such user, or the directory rejects the password. Only a search tells which."""

    user_exists: bool | None  # None: unknown


async def log_in(
    connection: Connection,
    config: Config,
    name: str,
    password: str,
    now_ns: int,
    *,
    identify: Callable[[list[str]], None],
    turn: AbstractAsyncContextManager[None],
) -> Account | Rejection:
    """Return a user's account if the directory accepts the password.

    Args:
        identify: gets the entry's names, if it has any, and raises if one of them is locked out.
        turn: a lock for the reader's bind. It is taken only during a rotation, when the reader's password is uncertain.

    Raises:
        Unavailable: the directory fails, or does not fit the configuration.
    """
    assert password, "a bind without a password always succeeds"
    secrets = password, *config.bind_passwords(now_ns)  # to remove them from the directory's error messages
    try:
        if config.has_reader:
            # During a rotation, a bind may fail before the right password is tried. If several logins failed like that
            # at once, the directory could lock the reader's account.
            async with turn if config.next_password else nullcontext():
                config = await _bind_as_reader(connection, config, now_ns)
        searches_first = config.has_reader or config.discoverdn
        if searches_first:
            user = await _find_user(connection, config, name)
        else:
            user = await _bind_then_search(connection, config, name, password)
        if user is None:
            return Rejection(user_exists=False if searches_first else None)
        login_names = await _login_names(connection, config, name, user)
        if known := _known_names(config, user, login_names):
            identify(known)
        if searches_first and not await _accepts(connection, user.dn, password):
            return Rejection(user_exists=True)
        # The directory may accept a name in which characters outside ASCII stand for those of the entry's name. Without a
        # search, a failed bind finds no entry, so each such spelling would get its own guesses before a lockout.
        if not searches_first and is_respelled(name, login_names):
            return Rejection(user_exists=None)
        groups = await _groups(connection, config, [name, *map(config.canonical, login_names)], user.dn)
    except DirectoryRejection as rejection:
        reason = hidden(str(rejection), secrets)[:REASON_CHARACTERS_MAX]
        raise Misconfigured(f"{connection.url}: {reason}") from None
    return _account(config, name, user, groups, login_names)


def _known_names(config: Config, user: Entry, login_names: list[str]) -> list[str]:
    """Return the names whose lockout applies to an entry: its login names.

    If it has none, its value of `userattr` stands in, provided that this value is the alias.
    """
    if login_names or config.username_as_alias:
        return login_names
    return _values(user)[:1]


def _account(config: Config, typed: str, user: Entry, groups: set[str], login_names: list[str]) -> Account:
    """Return the account of an accepted user; raise `Misconfigured` if it has no single alias, or too many groups."""
    names = _values(user)
    if not names and not config.username_as_alias:
        raise Misconfigured(f"the entry of a user has no readable {config.userattr!r} for the alias")
    if len(names) > 1 and not config.username_as_alias:  # Any of them may be the name of another user's entity.
        raise Misconfigured(
            f"the entry of a user has several values of {config.userattr!r} for the alias: "
            "choose another 'userattr', or set 'username_as_alias'"
        )
    if len(groups) > GROUPS_MAX:
        raise Misconfigured(f"a user has more than {GROUPS_MAX} groups")
    return Account(names[0] if names else typed, sorted(groups - {""}), login_names)


async def _login_names(connection: Connection, config: Config, typed: str, user: Entry) -> list[str]:
    """Return the names with which an entry can log in, in an order that does not depend on the typed one."""
    binds_by_dn = not (config.has_reader or config.discoverdn or config.upndomain)
    if binds_by_dn:  # The DN is built from the typed name, so only the name in the entry's DN can log in.
        first_part = _NAME_PART.match(user.dn)
        if first_part is None:
            return []
        _attribute, value = first_part.groups()
        return [normalized(_unescaped(value))]
    names: list[str] = []
    for source in name_sources(config):  # each attribute that the user filter compares with the typed name
        entries = [user]  # It was read with `userattr` alone, so any other attribute needs a further search.
        if source.attribute.lower() != config.userattr.lower():
            entries = await _visible(connection, Search(user.dn, "(objectClass=*)", source.attribute, is_base=True))
        names += source.names_in(value for entry in entries for value in _values(entry))
    candidates = list(dict.fromkeys(filter(None, names)))[:NAMES_MAX]
    login_names = []
    for name in candidates:
        is_typed = name.lower() == typed.lower()  # The typed name has just found this entry, so it needs no search.
        if is_typed or await _finds_only(connection, config, name, user):
            login_names.append(name)
    return login_names


async def _finds_only(connection: Connection, config: Config, name: str, user: Entry) -> bool:
    """Whether no other entry has a name. Users may be able to write anybody's name into their own entry."""
    return [entry.dn for entry in await _visible(connection, _user_search(config, name))] == [user.dn]


async def _bind_as_reader(connection: Connection, config: Config, now_ns: int) -> Config:
    """Log in with the method's own account, and return the configuration with the password that was accepted."""
    *earlier, last = config.bind_passwords(now_ns)
    for password in earlier:
        try:
            await connection.bind_as_reader(config.binddn, password)
        except DirectoryRejection as rejection:
            if rejection.code not in _REJECTIONS:
                raise
        else:
            return structs.replace(config, bindpass=password)
    await connection.bind_as_reader(config.binddn, last)
    return structs.replace(config, bindpass=last)


async def _bind_then_search(connection: Connection, config: Config, name: str, password: str) -> Entry | None:
    if config.upndomain:
        is_accepted = await _accepts(connection, f"{name}@{config.upndomain}", password)
        return await _find_user(connection, config, name) if is_accepted else None
    dn = f"{config.userattr}={dn_value(name)},{config.userdn}"
    if not await _accepts(connection, dn, password):
        return None
    found = await _visible(connection, Search(dn, config.user_filter(name), config.userattr, is_base=True))
    if found:
        return found[0]
    # Some directories hide a user's own entry. The bind is enough then, unless the filter has further conditions.
    return Entry(dn, {config.userattr: [name.encode()]}) if config.userfilter in ("", USER_FILTER) else None


async def _find_user(connection: Connection, config: Config, name: str) -> Entry | None:
    found = await connection.search(_user_search(config, name))
    return found[0] if len(found) == 1 and found[0].dn else None


def _user_search(config: Config, name: str) -> Search:
    return Search(config.userdn, config.user_filter(name), config.userattr, config.dereference_aliases)


async def _accepts(connection: Connection, user: str, password: str) -> bool:
    try:
        await connection.bind(user, password)
    except DirectoryRejection as rejection:
        if rejection.code in _REJECTIONS:
            return False
        raise
    return True


async def _visible(connection: Connection, search: Search) -> list[Entry]:
    try:
        return await connection.search(search)
    except DirectoryRejection as rejection:
        if rejection.code in _INVISIBLE:
            return []
        raise


async def _groups(connection: Connection, config: Config, names: list[str], dn: str) -> set[str]:
    """Return the groups for all names of a user.

    If only the typed name counted, a user could type another one to escape a group that needs a second factor.
    """
    has_group_search = bool(config.groupdn and config.groupfilter)
    if not config.use_token_groups and not has_group_search:
        return set()
    if config.anonymous_group_search:
        await connection.bind_as_reader("", "")  # An empty name and password make the bind anonymous.
    elif config.has_reader:  # The check of the password has left the connection bound as the user.
        await connection.bind_as_reader(config.binddn, config.bindpass)
    if config.use_token_groups:
        return await _token_groups(connection, dn)
    page_size = min(max(config.max_page_size, 0), GROUPS_MAX)
    filters = list(dict.fromkeys(config.group_filter(name, dn) for name in names))
    any_of = filters[0] if len(filters) == 1 else f"(|{''.join(filters)})"
    search = Search(config.groupdn, any_of, config.groupattr, config.dereference_aliases, page_size)
    return {
        common_name(text, needs_capitals=config.use_pre111_group_cn_behavior)
        for entry in await connection.search(search)
        for text in _group_names_in(entry, dn)
    }


def _group_names_in(entry: Entry, user_dn: str) -> list[str]:
    """Return the names or DNs of the groups in a result of the group search.

    That search finds either groups, or the user's own entry, which lists them in an attribute such as `memberOf`.
    """
    if values := _values(entry):
        return values
    if entry.dn.lower() == user_dn.lower():  # a user without groups
        return []
    return [entry.dn]  # a group without the attribute


async def _token_groups(connection: Connection, dn: str) -> set[str]:
    """Return the groups of the user's domain whose security identifiers are in the user's `tokenGroups`."""
    found = await connection.search(Search(dn, "(objectClass=*)", "tokenGroups", is_base=True))
    sids: list[bytes] = []
    for entry in found:
        for values in entry.attributes.values():
            sids += filter(None, values)
    domain = _domain_of(dn)
    groups: set[str] = set()
    for some in batched(sids, SIDS_PER_SEARCH, strict=False):
        terms = "".join(map(_sid_filter, some))
        search = Search(domain, f"(|{terms})", "cn")
        groups.update(common_name(entry.dn) for entry in await connection.search(search))
    return groups


def _domain_of(dn: str) -> str:
    """Return the `dc` parts of a DN, such as "dc=example,dc=com"."""
    return ",".join(f"{kind}={value}" for kind, value in _NAME_PART.findall(dn) if kind.lower() == "dc")


def _sid_filter(sid: bytes) -> str:
    """Return the filter for a security identifier, with each byte as a backslash and two hex digits (RFC 4515)."""
    return "(objectSid=\\" + sid.hex("\\") + ")"


def common_name(text: str, *, needs_capitals: bool = False) -> str:
    """Return the first CN of a DN without its escapes (RFC 4514); any other string unchanged.

    With `needs_capitals`, `cn=` does not count, as in Vault before 1.1.1.
    """
    is_dn = _NAME_PART.match(text) is not None
    if not is_dn:
        return text
    for kind, value in _NAME_PART.findall(text):
        compared = kind if needs_capitals else kind.upper()
        if compared == "CN":
            return _unescaped(value)
    return text


def _unescaped(value: str) -> str:
    # In a DN, a backslash precedes either a byte as two hex digits (group 1), or a character as it is (group 2).
    return _ESCAPE.sub(lambda found: found[2] or bytes([int(found[1], 16)]), value.encode()).decode(errors="replace")


def _values(entry: Entry) -> list[str]:
    """Return the values of the one attribute that was requested; directories may respond with another of its names."""
    return [
        value.decode(errors="backslashreplace") for values in entry.attributes.values() for value in values if value
    ]
