"""Makes a token invalid when the user, role or auth method that it comes from is deleted.

An `Origin` says where a token comes from. A deletion is described by a name and a `Selector`, which says where an origin has
that name. For example, the deletion of the user "ada" with `Selector("auth/userpass/", "username")` ends the earlier tokens
with `Origin("auth/userpass/login/ada", {"username": "ada"})`. Disabling or moving an auth method counts as the deletion of
the name `EVERYBODY`, which all its tokens have.

A service token is deleted soon after its user or role (`core/leases/revoked_logins.py`). A batch token has no record to
delete. So this module stores the time of each deletion for good, and each use of a batch token is compared with those times.
Service tokens never read these records, which are in the area `tokens`:

    ended-methods/<hash of an auth method's path>      the selectors that have had a deletion there
    ended-logins/<hash of the selector and the name>   the time of the last deletion of that name
"""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Struct

from conclave.crypto.primitives import hash_text
from conclave.sdk.engine import Storage
from conclave.sdk.names import AUTH_PREFIX

EVERYBODY: Final = "*"
"""A selector whose `key` is None finds this name in every token of its auth method."""
_TIME_BYTES: Final = 8


class Origin(Struct, array_like=True, frozen=True):
    """A login, or the use of a token role. New fields go last, with defaults."""

    path: str  # "auth/userpass/login/ada"
    meta: dict[str, str] | None = None
    role: str = ""


class Selector(Struct, array_like=True, frozen=True):
    """How to find the tokens of an auth method by the name of a user or a role. New fields go last, with defaults."""

    prefix: str  # "auth/approle/"
    key: str | None = None  # the key of the name in a token's metadata; None: see `EVERYBODY`
    is_case_sensitive: bool = False

    def names_of(self, origin: Origin) -> list[str]:
        """Return the normalized names of an origin's user and role; none if it is of another auth method."""
        if not origin.path.startswith(self.prefix):
            return []
        if self.key is None:
            return [EVERYBODY]
        return [self.normalized(name) for name in ((origin.meta or {}).get(self.key), origin.role) if name]

    def normalized(self, name: str) -> str:
        """Return the spelling in which a name is compared."""
        return name if self.is_case_sensitive else name.lower()


class EndedSelectors(Struct, array_like=True, frozen=True):
    """The selectors that have had a deletion at one path. New fields go last, with defaults."""

    selectors: list[Selector] = []


def note_ending(storage: Storage, selector: Selector, name: str, now_ns: int) -> None:
    """End the batch tokens that have been issued so far for a name."""
    path = _selectors_path(selector.prefix)
    ended = storage.get(path, EndedSelectors) or EndedSelectors()
    if selector not in ended.selectors:
        storage.put(path, EndedSelectors([*ended.selectors, selector]))
    storage.put(_time_path(selector, selector.normalized(name)), now_ns.to_bytes(_TIME_BYTES))


def has_ended(storage: Storage, origins: Iterable[Origin], arrived_ns: int) -> bool:
    """Tell whether a user, role or auth method of a batch token was deleted after the token was issued or imported."""
    return any(_has_ended(storage, each, arrived_ns) for each in origins)


def _has_ended(storage: Storage, origin: Origin, arrived_ns: int) -> bool:
    for selector in _ended_selectors(storage, origin.path):
        for name in selector.names_of(origin):
            time = storage.recall(_time_path(selector, name), bytes)
            if time is not None and arrived_ns <= int.from_bytes(time):
                return True
    return False


def _ended_selectors(storage: Storage, path: str) -> Iterator[Selector]:
    # A token's path does not tell where the path of its auth method ends. Neither do the mounts, because the method may be
    # disabled. So each prefix is tried: for "auth/corp/login/ada", these are "auth/corp/" and "auth/corp/login/".
    prefix = AUTH_PREFIX
    for segment in path.removeprefix(AUTH_PREFIX).split("/")[:-1]:
        prefix += segment + "/"
        if ended := storage.recall(_selectors_path(prefix), EndedSelectors):
            yield from ended.selectors


def _selectors_path(prefix: str) -> str:
    return "ended-methods/" + hash_text(prefix, "conclave-login")


def _time_path(selector: Selector, name: str) -> str:
    # The kind keeps a user with the name `EVERYBODY` apart from the whole auth method.
    kind = "method" if selector.key is None else "name"
    return "ended-logins/" + hash_text(f"{kind}\n{selector.prefix}\n{name}", "conclave-login")
