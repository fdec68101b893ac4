"""The stored quotas of one kind, by name and by scope. No operation on one quota or mount reads the other quotas.

A quota's *scope* is the path and the role to which it applies (`scopes.py`). If the path ends with "/" or "*", it includes
longer paths, and its length is the quota's `open_length`; otherwise that is 0. To find its quota, a request looks up only
those prefixes of its path that have one of these lengths.

    NAME                          a quota; the name is percent-encoded
    index/lengths                 the number of quotas for each `open_length`
    index/scopes/SEGMENTS/HASH    a copy of the quota; SEGMENTS are the directories of its path, and HASH is that of its scope

For example, the copy of a quota on `secret/data/*` is in `index/scopes/.secret/.data/`. So the quotas of a mount lie below
one directory.
A table of release 0.3.0 or earlier has no index, and few quotas. It is searched until the next `put` indexes it.
"""

from collections.abc import Iterator
from functools import cached_property
from hashlib import sha256
from typing import Final, cast
from urllib.parse import quote

from msgspec import Struct, structs

from conclave.core.quotas.scopes import Scope, Scoped, check_free, narrowest, open_length, scope_of
from conclave.sdk.listing import all_paths
from conclave.sdk.records import Records

_PIECE_NAMES: Final = 256
_LENGTHS: Final = "index/lengths"
_SCOPES: Final = "index/scopes/"
# How a quota changes the count of its length.
_ADDED: Final = 1
_REMOVED: Final = -1
_DIRECTED_CHARACTERS_MAX: Final = 100
"""Only this start of a path becomes directories, because storage limits their depth and their names."""


class _Lengths(Struct, array_like=True, frozen=True, dict=True):
    counts: dict[int, int] = {}

    @cached_property
    def descending(self) -> list[int]:
        """The lengths that are in use, without 0."""
        return sorted(filter(None, self.counts), reverse=True)


class QuotaTable[Q: Scoped]:
    """The quotas in one directory, as structs of the type `kind`."""

    __slots__ = ("_kind", "storage")

    def __init__(self, storage: Records, kind: type[Q]) -> None:
        self.storage = storage
        self._kind = kind

    # -- reading --

    def at(self, name: str) -> Q | None:
        """Return a quota by its name; None if it does not exist."""
        return self.storage.get(quote(name, safe=""), self._kind)

    def all(self) -> list[Q]:
        """Return every quota, sorted by name."""
        names, cursor = self.storage.directory.list_piece(limit=_PIECE_NAMES)
        while cursor:
            more, cursor = self.storage.directory.list_piece(cursor=cursor, limit=_PIECE_NAMES)
            names += more
        # A name with a slash at its end is the directory `index/`.
        found = (self.storage.get(name, self._kind) for name in names if not name.endswith("/"))
        return sorted(filter(None, found), key=lambda quota: quota.name)

    def under_key(self, key: bytes) -> Q | None:
        """Return a quota by its storage key, as the feed of changes (`storage/state/overlay.py`) tells it; or None."""
        name = self.storage.directory.name_under(key)
        return None if name is None or name.endswith("/") else self.storage.get(name, self._kind)

    def key_of(self, quota: Q) -> bytes:
        """Return the storage key that `under_key` takes."""
        return self.storage.directory.key_of(quote(quota.name, safe=""))

    def below(self, start: str) -> list[Q]:
        """Return the quotas of a mount or a namespace, by its path."""
        found = self._indexed_below(_directory_of(start)) if self.is_indexed else self.all()
        # A directory of the index can have further quotas, because `_directory_of` cuts long paths.
        return [quota for quota in found if quota.path.startswith(start)]

    def _indexed_below(self, directory: str) -> Iterator[Q]:
        return filter(
            None, (self.storage.get(directory + each, self._kind) for each in all_paths(self.storage, directory))
        )

    def narrowest(self, path: str, role: str, namespace: str) -> Q | None:
        """Return the quota of a request, from the index."""
        lengths = self.storage.recall(_LENGTHS, _Lengths) or _Lengths()
        return narrowest(self._indexed, lengths.descending, path, role, namespace)

    def _indexed(self, scope: Scope) -> Q | None:
        return self.storage.recall(_path_of(scope), self._kind)

    @property
    def is_indexed(self) -> bool:
        return self.storage.exists(_LENGTHS)

    @property
    def is_empty(self) -> bool:
        """Whether its index has no quota."""
        return not self.storage.exists(_SCOPES)

    # -- writing --

    def put(self, quota: Q) -> None:
        """Add or replace a quota.

        Raises:
            InvalidRequest: another quota has the same scope.
        """
        if not self.is_indexed:
            self._create_index()
        check_free(quota, self._indexed(scope_of(quota)))
        self._put(quota)

    def _create_index(self) -> None:
        # This record comes first, because `_index` does nothing without it. Unlike `put`, the loop accepts quotas with
        # the same scope: the index keeps the copy of the last one by name.
        self.storage.put(_LENGTHS, _Lengths())
        for quota in self.all():
            self._index(quota, _ADDED)

    def _put(self, quota: Q) -> None:
        if before := self.at(quota.name):
            self._index(before, _REMOVED)
        self.storage.put(quote(quota.name, safe=""), cast("Struct", quota))
        self._index(quota, _ADDED)

    def remove(self, name: str) -> None:
        if quota := self.at(name):
            self._index(quota, _REMOVED)
            self.storage.delete(quote(name, safe=""))
            if self.is_empty:
                self.storage.delete(_LENGTHS)

    def remove_mount(self, mount_path: str) -> None:
        for quota in self.below(mount_path):
            self.remove(quota.name)

    def move_mount(self, old_path: str, new_path: str) -> None:
        """Move the quotas of a mount. They replace those that an import has left at its new path."""
        if quotas := self.below(old_path):
            self.remove_mount(new_path)
        for quota in quotas:
            self._put(moved(quota, old_path, new_path))

    def _index(self, quota: Q, change: int) -> None:
        """Update the index for a quota that is `_ADDED` or `_REMOVED`."""
        lengths = self.storage.get(_LENGTHS, _Lengths)
        if lengths is None:  # The table has no index yet.
            return
        scope = scope_of(quota)
        length = open_length(quota)
        if change == _ADDED:
            self.storage.put(_path_of(scope), cast("Struct", quota))
        elif self._indexed(scope) == quota:  # The copy of another quota with the same scope stays.
            self.storage.delete(_path_of(scope))
        counts = lengths.counts | {length: lengths.counts.get(length, 0) + change}
        self.storage.put(_LENGTHS, _Lengths({each: count for each, count in counts.items() if count}))


def moved[Q: Scoped](quota: Q, old_path: str, new_path: str) -> Q:
    """Return a quota as it is after the move of a mount."""
    if not quota.path.startswith(old_path):
        return quota
    return cast("Q", structs.replace(cast("Struct", quota), path=new_path + quota.path.removeprefix(old_path)))


def _directory_of(path: str) -> str:
    """Return the directory of the index for a path. A dot starts each name, because a segment may be empty."""
    return _SCOPES + "".join(f".{segment}/" for segment in path[:_DIRECTED_CHARACTERS_MAX].split("/")[:-1])


def _path_of(scope: Scope) -> str:
    path, role = scope
    # The length tells where the path ends, so that ("a/", "b") and ("a/b", "") get different hashes.
    return _directory_of(path) + sha256(f"{len(path)}:{path}{role}".encode()).hexdigest()
