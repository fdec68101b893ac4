"""The encrypted tree: directories of records with encrypted names and values.

A directory has a 16-byte id. The storage key of a child is this id and a keyed hash of the child's name, so a lookup takes
one get at any depth. The encrypted record contains the name before the value, so that listings can read it. A sub-directory's
id is derived from its parent's id and its name. "a" (a record) and "a/" (a directory) are different names.

Invariant: if a directory has children, its parent contains a marker record under its name ("a/", empty value), and so on up
to the root. An empty directory has no marker. `put` and `delete` maintain this.

Hashes scatter new records, so a flush writes one page of LMDB for each of them. To avoid that, a directory can have a
*bucketing*: a pattern that extracts a *bucket* from a name. For example, a token's name has a character for the second of its
creation. The storage keys of one bucket start alike, so the tokens of one second can share pages.

Listings cache names by storage key, so they decrypt each record only once. Corruption of a record shows when it is read.
The names of large directories are also cached in order (`sorted_names`). That cache follows the overlay's *feed*, which
reports the storage key of each committed put and delete.

The tree works on a `View` (a transaction, or a dictionary in tests), which the caller commits. The `Barrier` (`cipher.py`)
has the keys: it encrypts records, and derives storage keys and the ids of directories. `storage/timings.py` explains the
lines with `timing` and `TIMED_MASK`, which count operations for the metrics, and time a sample of them.
Layout: docs/internals/storage.md; why: docs/internals/adr/0005-encrypted-names.md.
"""

import copy
import hashlib
import re
from collections.abc import Callable, Iterable, Iterator, MutableMapping, Sequence
from collections.abc import Set as AbstractSet
from time import perf_counter
from typing import Final, Protocol, Self

from conclave.storage.barrier.cipher import CACHED_PATH_CHARACTERS_MAX, NO_RECORD_PATH, Barrier, in_bucket
from conclave.storage.barrier.sorted_names import LARGE_NAMES, LargeListing, SortedNames
from conclave.storage.errors import Corrupt, LimitExceeded
from conclave.storage.follower import Follower
from conclave.storage.timings import TIMED_MASK

NAME_BYTES_MAX: Final = 4096
"""The longest name of one record or directory."""
DEPTH_MAX: Final = 128
"""The deepest path of a record. Its first record writes a marker in each directory, so the depth bounds the work of a step.
Real paths are much shorter."""
PIECE_RECORDS: Final = 512
"""Records per step of an operation that takes several."""
_LENGTH_BYTES: Final = 2
"""A decrypted record is the length of its name in this many bytes, then the name, then the value."""
_DERIVED_BYTES: Final = 400
DECODED_FACTOR: Final = 5
"""A cached result of `derived` takes about `_DERIVED_BYTES`, plus this many bytes for each byte of its record."""
CHEAP_BYTES_MAX: Final = 1024
"""A record up to this size is cached only if `Cache.is_wanted` agrees, usually at its second read.

Many small records are read only once, for a result that is cached itself.
"""
_MISSING: Final = "missing"  # the cache of missing records, which all functions share

type _Names = list[str]


class View(Protocol):
    """Encrypted records by storage key, as one operation sees them."""

    def get(self, key: bytes) -> bytes | None:
        """Return an encrypted record."""

    def keys(self, prefix: bytes, start: bytes = b"", limit: int | None = None) -> Sequence[bytes]:
        """Return the keys of records under a 16-byte prefix in order, from `start` on."""

    def has_records(self, prefix: bytes) -> bool:
        """Whether there is any record under a 16-byte prefix."""

    def has_marker(self, key: bytes) -> bool:
        """Whether a directory's marker exists. If it does not, the caller must put it."""

    def committed(self) -> View:
        """Return the view of the committed records."""

    def followers(self) -> MutableMapping[bytes, Follower] | None:
        """Return the caches that follow the feed, by the id of their directory (`Overlay.followers`).

        None if there is no feed, so that sorted names cannot be cached.
        """

    def unsettled_keys(self, prefix: bytes, /) -> AbstractSet[bytes]:
        """Return the keys under a 16-byte prefix at which this view may differ from the committed records."""

    def put(self, key: bytes, value: bytes) -> None:
        """Set an encrypted record."""

    def delete(self, key: bytes) -> None:
        """Remove a record, if it is there."""


class Directory:
    """One directory with everything below it. Paths are relative to it, without a leading slash."""

    __slots__ = ("_barrier", "_bucketing", "_last", "_view", "id")

    def __init__(
        self, view: View, barrier: Barrier, directory_id: bytes, bucketing: re.Pattern[str] | None = None
    ) -> None:
        """Open the directory with this id (16 bytes); it may be empty.

        `bucketing` matches the names of records that have a bucket, at any depth, and captures the bucket. It is part of the
        format: with another pattern, these records are not found.
        """
        assert len(directory_id) == 16, "a directory's id has 16 bytes"
        self._view = view
        self._barrier = barrier
        self._bucketing = bucketing
        # The last path that `_locate` was given, and its result, because a write often follows a read of its record.
        self._last: tuple[str | None, tuple[bytes, bytes]] = (None, (b"", b""))
        self.id = directory_id

    def directory(self, path: str) -> Directory:
        """Return the directory at `path` ("a/b/") below this one."""
        return Directory(
            self._view, self._barrier, self._barrier.descend(self.id, _as_directory(path)), self._bucketing
        )

    def in_view(self, view: View) -> Self:
        """Return this directory as another view sees it."""
        other = copy.copy(self)
        other._view = view  # noqa: SLF001  (the same class)
        return other

    def get(self, path: str) -> bytes | None:
        """Return the value of the record at `path`, or None.

        Raises:
            Corrupt: the record does not decrypt.
            ValueError: the path is empty or ends in a slash.
        """
        timing = self._barrier.timings.get
        timing.count += 1
        began = perf_counter() if timing.count & TIMED_MASK == 1 else 0.0
        key, name = self._locate(path)
        record = self._view.get(key)
        value = None if record is None else self._decrypt(key, record, name)
        if began:
            timing.took(perf_counter() - began)
        return value

    def derived[T](self, path: str, derive: Callable[[bytes], T]) -> T | None:
        """Return the result of `derive` for the record at `path`, or None if there is no record.

        The result is cached with the record's bytes, so a changed record is derived again. See also `CHEAP_BYTES_MAX`.

        Args:
            path: as for `get`.
            derive: a pure function; each has its own cache, so it must be long-lived. All callers share its result.

        Raises:
            Corrupt, ValueError: as `get`.
        """
        caches = self._barrier.caches
        place = (self.id, path)
        # A cached entry has the storage key, the encrypted record, and the result. The last two are None for a missing
        # record.
        known: tuple[bytes, bytes | None, T | None] | None = caches[derive].get(place) or caches[_MISSING].get(place)
        key = self._locate(path)[0] if known is None else known[0]
        record = self._view.get(key)
        if known is not None and known[1] == record:  # Its nonce makes each version unique.
            return known[2]
        if record is None:
            caches[derive].drop(place)
            if len(path) <= CACHED_PATH_CHARACTERS_MAX:
                caches[_MISSING].put(place, (key, None, None), _DERIVED_BYTES + len(path))
            return None
        value = derive(self._decrypt(key, record, self._locate(path)[1]))
        if len(record) > CHEAP_BYTES_MAX or caches[derive].is_wanted(place):
            caches[derive].put(place, (key, record, value), _DERIVED_BYTES + len(path) + len(record) * DECODED_FACTOR)
        return value

    def revision(self, path: str) -> str:
        """Return a hash of the encrypted record at `path`, which its nonce makes unique; "" if there is no record."""
        record = self._view.get(self._locate(path)[0])
        return "" if record is None else hashlib.sha256(record).hexdigest()[:32]

    def exists(self, path: str) -> bool:
        """Whether there is a record at `path`, or with a slash at its end, a directory that has children.

        Raises:
            ValueError: the path is empty.
        """
        key, _ = self._locate_marker(path) if path.endswith("/") else self._locate(path)
        return self._view.get(key) is not None

    def put(self, path: str, value: bytes) -> None:
        """Set the record at `path`, and add markers for the directories that were empty.

        Raises:
            LimitExceeded: a name is over 4096 bytes, or the path leads too deep.
            ValueError: the path is empty or ends in a slash.
        """
        if path.count("/") > DEPTH_MAX:
            raise LimitExceeded(f"a path leads through {path.count('/')} directories; the most is {DEPTH_MAX}")
        timing = self._barrier.timings.put
        timing.count += 1
        began = perf_counter() if timing.count & TIMED_MASK == 1 else 0.0
        key, name = self._locate(path)
        self._view.put(key, self._encrypt(key, name, value))
        parent = path[: path.rfind("/") + 1]
        if parent and not self._view.has_marker(self._barrier.marker_key(self.id, parent)):
            self._mark(parent)
        if began:
            timing.took(perf_counter() - began)

    def delete(self, path: str) -> bool:
        """Remove the record at `path`, and the markers of directories that become empty. Return False if there was none.

        Raises:
            ValueError: the path is empty or ends in a slash.
        """
        timing = self._barrier.timings.delete
        timing.count += 1
        began = perf_counter() if timing.count & TIMED_MASK == 1 else 0.0
        key, _ = self._locate(path)
        is_there = self._view.get(key) is not None
        if is_there:
            self._view.delete(key)
            self._unmark_empty(path)
        if began:
            timing.took(perf_counter() - began)
        return is_there

    def walk_delete(self, path: str = "", *, limit: int) -> bool:
        """Delete up to `limit` records of the directory at `path`; return True once it is empty.

        For large directories, repeat the call in later transactions until it returns True.
        """
        path = _as_directory(path)
        left = limit
        # A stack of directories, each with its id and the key of its marker. A directory stays on it until it is empty, and
        # its marker is deleted then. The first one has None instead, because `_unmark_empty` removes its marker.
        walk: list[tuple[bytes, bytes | None]] = [(self._barrier.descend(self.id, path), None)]
        while walk:
            directory_id, marker = walk[-1]
            # Even when the limit is used up, one key is read, to tell an empty directory from an unfinished one.
            keys = self._view.keys(directory_id, limit=min(max(left, 1), PIECE_RECORDS))
            if not keys:
                walk.pop()
                if marker is not None:
                    self._view.delete(marker)
                    left -= 1
            elif left <= 0:
                return False
            # Records are deleted at once. Sub-directories go on the stack, and this directory is listed again after them.
            for key, name in zip(keys, self._names(keys), strict=True):
                if name.endswith("/"):
                    walk.append((self._barrier.directory_id(directory_id, name.encode()), key))
                else:
                    self._view.delete(key)
                    left -= 1
        self._unmark_empty(path)
        return True

    def list_piece(self, path: str = "", cursor: bytes = b"", *, limit: int) -> tuple[_Names, bytes]:
        """Return some names of the directory at `path`, unordered, and a cursor for the next call.

        For directories that are too large to list in one step.

        Args:
            path: "" or a directory below this one.
            cursor: empty, or the cursor that the last call returned.
            limit: how many names at most; at least 1.

        Returns:
            names (sub-directories end in "/") and the next cursor, empty at the end.
        """
        directory_id = self._barrier.descend(self.id, _as_directory(path))
        keys = self._view.keys(directory_id, cursor, limit)
        # A cursor is the key to start at. The last key with a zero byte appended is the smallest key after it.
        return self._names(keys), keys[-1] + b"\0" if len(keys) == limit else b""

    def count(self, path: str = "", *, limit: int) -> int:
        """Return the number of names in the directory at `path`, at most `limit`, without decrypting them."""
        return len(self._view.keys(self._barrier.descend(self.id, _as_directory(path)), limit=limit))

    def list(self, path: str = "", after: str = "", limit: int | None = None, size_max: int | None = None) -> _Names:
        """Return the names in the directory at `path`, sorted, in one step; sub-directories end in "/".

        Args:
            path: "" or a directory below this one, with or without a slash at its end.
            after: return only names that sort after this one.
            limit: the most names to return. All are decrypted nevertheless, unless they are cached.
            size_max: asserts that the directory has at most this many names.
        """
        timing = self._barrier.timings.list
        timing.count += 1
        began = perf_counter() if timing.count & TIMED_MASK == 1 else 0.0
        listing = self.listing(path)
        if isinstance(listing, LargeListing):
            found = listing.page(after, limit)
        else:
            found = [name for name in listing if name > after][:limit]
        assert size_max is None or len(listing) <= size_max, (
            f"list() reads a directory of more than {size_max} names in one step; use names_in or list_names"
        )
        if began:
            timing.took(perf_counter() - began)
        return found

    def listing(self, path: str) -> _Names | LargeListing:
        """Return the sorted names of a small directory; for a large one, a listing that can read them in steps."""
        directory_id = self._barrier.descend(self.id, _as_directory(path))
        followers = self._view.followers()
        if followers is None:
            return sorted(self._names(self._view.keys(directory_id)))
        # A directory is large if its sorted names are cached already, or if it has at least `LARGE_NAMES` keys.
        names = followers.get(directory_id)
        if not isinstance(names, SortedNames):
            keys = self._view.keys(directory_id, limit=LARGE_NAMES)
            if len(keys) < LARGE_NAMES:
                return sorted(self._names(keys))
            names = followers[directory_id] = SortedNames(directory_id)
        cache = self._barrier.sorted_names
        cache.keep(names)
        return LargeListing(names, cache, Directory(self._view.committed(), self._barrier, directory_id), self)

    def name_under(self, key: bytes) -> str | None:
        """Return the name of this directory's record with a storage key, such as one from the feed; None if there is none."""
        return None if self._view.get(key) is None else self._names((key,))[0]

    def key_of(self, path: str) -> bytes:
        """Return the storage key of the record at `path`, which is the key that the feed reports for it."""
        return self._locate(path)[0]

    def keys_in(self, directory_id: bytes, start: bytes = b"", *, limit: int) -> Sequence[bytes]:
        """Return the storage keys in the directory with this id, in order, from `start` on. It is this one, or one below."""
        return self._view.keys(directory_id, start, limit)

    def unsettled_keys(self, directory_id: bytes) -> AbstractSet[bytes]:
        """Return the storage keys with uncommitted changes in the directory with this id, which is this one or one below."""
        return self._view.unsettled_keys(directory_id)

    def record_under(self, key: bytes) -> tuple[str, bytes] | None:
        """Return name and value of a record in or below this directory, by its storage key; None if there is none.

        Raises:
            Corrupt: the record does not decrypt.
        """
        record = self._view.get(key)
        if record is None:
            return None
        plaintext = self._barrier.decrypt_record(key, record)
        end = _LENGTH_BYTES + int.from_bytes(plaintext[:_LENGTH_BYTES], "big")
        return plaintext[_LENGTH_BYTES:end].decode(), plaintext[end:]

    def _names(self, keys: Iterable[bytes]) -> _Names:
        name_at = self._barrier.name_at
        return [name_at(key) or self._read_name(key) for key in keys]

    def _mark(self, path: str) -> None:
        """Add the missing markers of a directory and of those above it."""
        for directory_path in _ancestors(path):
            marker, name = self._locate_marker(directory_path)
            if self._view.has_marker(marker):
                return  # and so are all above it
            self._view.put(marker, self._encrypt(marker, name, b""))

    def _unmark_empty(self, path: str) -> None:
        """Remove the markers of empty directories on the way to `path`, from the deepest up."""
        for directory_path in _ancestors(path):
            if self._view.has_records(self._barrier.descend(self.id, directory_path)):
                return
            self._view.delete(self._barrier.marker_key(self.id, directory_path))

    def _locate(self, path: str) -> tuple[bytes, bytes]:
        """Return storage key and name of a record ("a/b")."""
        last_path, location = self._last
        if path != last_path:
            parent, slash, last = path.rpartition("/")
            if not last:
                raise ValueError(NO_RECORD_PATH)
            parent_id = self._barrier.descend(self.id, parent + slash) if slash else self.id
            name = last.encode()
            key = self._barrier.child_key(parent_id, name)
            # If the pattern captures a bucket from the name, a hash of that bucket replaces the start of the name's hash.
            # `marker_key` only computes that hash; a bucket has no marker.
            if self._bucketing is not None and (bucketed := self._bucketing.match(last)):
                key = in_bucket(key, self._barrier.marker_key(parent_id, bucketed[1]))
            location = key, name
            self._last = path, location
        return location

    def _locate_marker(self, path: str) -> tuple[bytes, bytes]:
        """Return storage key and name of a directory's marker ("a/b/")."""
        cut = path.rfind("/", 0, len(path) - 1) + 1
        name = path[cut:].encode()
        return self._barrier.child_key(self._barrier.descend(self.id, path[:cut]), name), name

    def _encrypt(self, key: bytes, name: bytes, value: bytes) -> bytes:
        if len(name) > NAME_BYTES_MAX:
            raise LimitExceeded(f"a name has {len(name)} bytes; the most is {NAME_BYTES_MAX}")
        return self._barrier.encrypt_record(key, len(name).to_bytes(_LENGTH_BYTES, "big") + name + value)

    def _decrypt(self, key: bytes, record: bytes, name: bytes) -> bytes:
        plaintext = self._barrier.decrypt_record(key, record)
        end = _LENGTH_BYTES + len(name)
        if plaintext[:end] != len(name).to_bytes(_LENGTH_BYTES, "big") + name:
            raise Corrupt("the name in a record does not match its storage key")
        return plaintext[end:]

    def _read_name(self, key: bytes) -> str:
        name = name_in(self._barrier.decrypt_record(key, record_at(self._view, key)))
        self._barrier.note_name(key, name)
        return name


def name_in(plaintext: bytes) -> str:
    """Return the name in a decrypted record."""
    return plaintext[_LENGTH_BYTES : _LENGTH_BYTES + int.from_bytes(plaintext[:_LENGTH_BYTES], "big")].decode()


def value_in(plaintext: bytes) -> bytes:
    """Return the value in a decrypted record."""
    return plaintext[_LENGTH_BYTES + int.from_bytes(plaintext[:_LENGTH_BYTES], "big") :]


def record_at(view: View, key: bytes) -> bytes:
    """Return the encrypted record at a key that the view has listed.

    Raises:
        Corrupt: the record is missing.
    """
    record = view.get(key)
    if record is None:
        raise Corrupt("a key has no record")
    return record


def _as_directory(path: str) -> str:
    return path if not path or path.endswith("/") else path + "/"


def _ancestors(path: str) -> Iterator[str]:
    """Yield the directories on the way to `path`, deepest first: "a/b/" and "a/" for "a/b/c" as for "a/b/"."""
    end = path.rfind("/")
    while end >= 0:
        yield path[: end + 1]
        end = path.rfind("/", 0, end)
