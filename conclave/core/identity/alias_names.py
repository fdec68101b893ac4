"""How the names at an auth mount compare, and the index that finds an alias by its name.

An *alias* ties the name of a user or a group at one auth mount to an entity or a group. Names that differ only in case, such
as "Alice" and "alice", are *spellings* of each other. Each spelling can have its own alias.

Names compare exactly, as OpenID Connect requires of `sub`. Case is ignored only if the auth method declares that
(`Engine.names_ignore_case`), or the mount has the option of the same name. It is an option and not a field of the mount,
because Vault stores options, too: operators can set it before an import.
Without the option, the e-mail address of a login ignores ASCII case (`core/login/accounts.py`).

The index is the same whether or not a mount ignores case, so the option can change at any time. It has these records:

    <directory>/<accessor>/<hash of the name in lower case>  → the ids of all spellings, oldest first, with commas
    alias_key/<accessor>/<hash of the name>                  → one id

The second kind, an *exact key*, is no longer created. Releases up to 0.6.0 wrote it, and 0.1.0 wrote no other kind.
"""

import re
from collections.abc import Callable, Iterator
from typing import Final
from urllib.parse import quote

from conclave.core.identity.attributes import Alias
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.crypto.primitives import hash_text
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.listing import all_paths
from conclave.sdk.records import Records

CASE_OPTION: Final = "names_ignore_case"
SPELLINGS_MAX: Final = 64
"""Limit of the aliases at one mount that differ only in case, because a lookup reads all of them."""
CASE_ADVICE: Final = f"if case does not matter, set the auth mount's option {CASE_OPTION} to true"
# The warning of an import about a mount that `is_undecided`. The import splits it at "; " into a reason and a remedy.
UNDECIDED: Final = (
    "a user's e-mail address matches its alias in any ASCII case unless the claim is sub, "
    "but groups and other names must match exactly; "
    f"set the mount's option {CASE_OPTION} to true to ignore case in all names, or to false to compare all exactly"
)
_SYMBOLS: Final = re.compile("[\u03f4\u2126\u212a\u212b]")
"""The symbols for theta, ohm, kelvin and ångström. `str.lower` turns them into letters, but they are not their capitals.

So a name with the kelvin sign shares a record with the name that has "k" there, but never matches that name.
"""
_GENERATED_NAMES: Final = frozenset({"approle", "gcp", "kubernetes"})
"""Auth methods that report the ids of machines, which have one spelling."""


type IgnoresCase = Callable[[str], bool]
"""Tells by the accessor of an auth mount whether its names ignore case."""


class AliasIndex:
    """The aliases of entities or of groups, by their mounts and names.

    Args:
        storage: the identities' directory.
        directory: the index's.
        find: returns an alias by its id.
        ignores_case: only called for a name without an exact match.
        has_exact_keys: whether a name can also have an exact key; only the aliases of entities can.
    """

    __slots__ = ("_directory", "_find", "_has_exact_keys", "_ignores_case", "_storage")

    # `directory` is "alias_key" for the aliases of entities, and "group_alias_key" for those of groups. So the exact
    # keys of entities lie in the same directory as their other records.
    def __init__(
        self,
        storage: Records,
        directory: str,
        find: Callable[[str], Alias | None],
        ignores_case: IgnoresCase,
        *,
        has_exact_keys: bool = False,
    ) -> None:
        self._storage = storage
        self._directory = directory
        self._find = find
        self._ignores_case = ignores_case
        self._has_exact_keys = has_exact_keys

    def named(self, mount_accessor: str, name: str) -> Alias | None:
        """Return the alias that a name stands for at an auth mount: the exact match, if there is one.

        Otherwise, if the mount ignores case, it is the oldest alias with another spelling.
        """
        found = self.spellings(mount_accessor, name)
        for alias in found:
            if alias.name == name:
                return alias
        if found and self._ignores_case(mount_accessor):
            return next(iter(self.in_any_case(mount_accessor, name)), None)
        return None

    def in_any_case(self, mount_accessor: str, name: str) -> list[Alias]:
        """Return the aliases that a name matches if case is ignored, the oldest first."""
        # Exact keys are not read here, so an alias that has only an exact key matches only its own spelling. Comparing
        # positions keeps a name with one of the `_SYMBOLS` apart from the name that has a letter there.
        lower_case_key = self._keys(mount_accessor, name)[-1]
        found = self.at(lower_case_key, mount_accessor, name)
        return [alias for alias in found if _symbol_positions(alias.name) == _symbol_positions(name)]

    def spellings(self, mount_accessor: str, name: str) -> list[Alias]:
        """Return the aliases at an auth mount whose names equal this one in lower case."""
        return [alias for key in self._keys(mount_accessor, name) for alias in self.at(key, mount_accessor, name)]

    def at(self, key: str, mount_accessor: str, name: str | None = None) -> list[Alias]:
        """Return the aliases of a record that are at this mount and, if a name is given, have it in any case.

        A record can list other ids, too: release 0.1.0 left those of aliases that it removed, renamed or moved.
        """
        found = map(self._find, self._ids(key))
        return [
            alias
            for alias in found
            if alias is not None
            and alias.mount_accessor == mount_accessor
            and (name is None or alias.name.lower() == name.lower())
        ]

    def move(self, before: Alias | None, alias: Alias) -> None:
        """Record the name and the mount of a new or changed alias.

        Raises:
            InvalidRequest: the name has too many spellings.
        """
        if before is not None:
            if (before.mount_accessor, before.name) == (alias.mount_accessor, alias.name):
                return
            self.remove(before)
        key = self._keys(alias.mount_accessor, alias.name)[-1]  # that of the name in lower case
        others = [each.id for each in self.at(key, alias.mount_accessor, alias.name) if each.id != alias.id]
        if len(others) >= SPELLINGS_MAX:
            raise InvalidRequest(f"at most {SPELLINGS_MAX} aliases at an auth mount can differ only in case")
        self._put(key, [*others, alias.id])

    def remove(self, alias: Alias) -> None:
        """Remove the name of an alias; its other spellings stay."""
        for key in self._keys(alias.mount_accessor, alias.name):
            if alias.id in (ids := self._ids(key)):
                self._put(key, [each for each in ids if each != alias.id])

    def some_keys(self, mount_accessor: str, limit: int) -> list[str]:
        """Return the paths of at most `limit` records of an auth mount."""
        directory = self._directory_of(mount_accessor)
        hashes, _ = self._storage.directory.list_piece(directory, limit=limit)
        return [f"{directory}/{hashed}" for hashed in hashes]

    def all_keys(self, mount_accessor: str) -> Iterator[str]:
        """Yield the paths of all records of an auth mount, unordered; they are read in pieces."""
        directory = self._directory_of(mount_accessor)
        return (f"{directory}/{hashed}" for hashed in all_paths(self._storage, directory))

    def _ids(self, key: str) -> list[str]:
        ids = self._storage.recall(key, bytes)
        return ids.decode().split(",") if ids else []

    def _put(self, key: str, ids: list[str]) -> None:
        if ids:
            self._storage.put(key, ",".join(ids).encode())
        else:
            self._storage.delete(key)

    def _keys(self, mount_accessor: str, name: str) -> list[str]:
        """Return the paths of the records that may list a name. The last is always that of the name in lower case."""
        # For an entity's alias, "Alice" gives its exact key and the key of "alice". For "alice", both are the same
        # record.
        names = dict.fromkeys((name, name.lower()) if self._has_exact_keys else (name.lower(),))
        return [f"{self._directory_of(mount_accessor)}/{hash_text(each, 'conclave-alias')}" for each in names]

    def _directory_of(self, mount_accessor: str) -> str:
        return f"{self._directory}/{quote(mount_accessor, safe='')}"


def _symbol_positions(name: str) -> list[int]:
    return [found.start() for found in _SYMBOLS.finditer(name)]


# -- mounts --


def ignores_case(view: StateView, mount_accessor: str) -> bool:
    """Whether names that differ only in case are one name at the auth mount with this accessor."""
    mount = view.router.auth_mounts.get(mount_accessor)
    return mount is not None and (case_choice(mount) == "true" or _method_ignores_case(view, mount))


def is_undecided(view: StateView, mount: Mount) -> bool:
    """Whether nobody has chosen how a mount compares names, although their spelling may vary."""
    has_choice = case_choice(mount) in ("true", "false")
    return not (has_choice or mount.engine_key in _GENERATED_NAMES or _method_ignores_case(view, mount))


def check_case_option(view: StateView, mount: Mount) -> None:
    """Check the option of a new or tuned auth mount.

    Raises:
        InvalidRequest: it is not a boolean, or contradicts the auth method.
    """
    if case_choice(mount) not in ("", "true", "false"):
        raise InvalidRequest(f'the option {CASE_OPTION} must be "true" or "false"')
    if case_choice(mount) == "false" and _method_ignores_case(view, mount):
        raise InvalidRequest(f"the option {CASE_OPTION} cannot be false: the names of {mount.type} always ignore case")


def case_choice(mount: Mount | None) -> str:
    """Return the option of an auth mount; empty if it is not set."""
    return mount.options.get(CASE_OPTION, "").lower() if mount and mount.options else ""


def _method_ignores_case(view: StateView, mount: Mount) -> bool:
    method = view.engine_of(mount)
    return method is not None and method.names_ignore_case
