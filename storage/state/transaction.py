"""One operation's view of the state: its own changes above the overlay, which become one write set.

The *overlay* holds recent changes in memory, above the state on disk (`overlay.py`). A read-only transaction sees committed
data. Any other also sees proposed changes, which are not yet committed; everything it saw is committed once
`overlay.last_proposed_index`, as of its end, has been applied. A transaction lives for one atomic step on the event loop, so
its view cannot change.

A *prefix* is the first 16 bytes of a storage key: the id of its directory or table. A *tag* is the last 16 bytes of a record.

A cache must know whether the records behind a result have changed. A transaction offers three checks, the cheapest first:

* `revision` is the same: no committed record has changed at all.
* `version_of` is the same: no record has changed in the directories that the result came from.
* `confirms` repeats the reads that `record` has noted during the computation, and compares the records' tags.

The first two give 0 if they cannot tell. These checks are separate from the *read set* of a prepared write, which the
`Underlying` of that transaction collects for the leader.
"""

from collections.abc import Callable, Collection, Iterable, MutableMapping
from collections.abc import Set as AbstractSet
from typing import Any, Final, NoReturn, Protocol, override

from msgspec import Struct

from conclave.caching import Memo
from conclave.storage.errors import NotWritable, TransactionClosed
from conclave.storage.follower import Follower
from conclave.storage.state.overlay import PREFIX_BYTES, VERSION_BITS, Revision, merged
from conclave.storage.state.writeset import WriteSet

TAG_BYTES: Final = 16
"""An encrypted record ends with its authentication tag, which differs for each version."""
_NONE: Final[AbstractSet[bytes]] = frozenset()
_UNKNOWN: Final = Revision()
_READ_ONLY: Final = "cannot write in a read-only transaction"
_CLOSED: Final = "cannot write in a transaction whose step has ended"


class Underlying(Protocol):
    """What a transaction reads: an `Overlay`, which documents these members, or a substitute."""

    has_read_set: bool
    swapped_at: int
    followers: MutableMapping[bytes, Follower]
    versions: Memo[bytes, int]

    def get(self, key: bytes, *, uncommitted: bool) -> bytes | None: ...
    def keys(
        self, prefix: bytes, *, uncommitted: bool, start: bytes = b"", limit: int | None = None
    ) -> list[bytes]: ...
    def last_key(self, prefix: bytes, *, uncommitted: bool) -> bytes | None: ...
    def has_records(self, prefix: bytes, *, uncommitted: bool, without: Collection[bytes] = ()) -> bool: ...
    def has_marker(self, key: bytes) -> bool: ...
    def proposes_under(self, prefix: bytes) -> bool: ...
    def proposed_keys(self, prefix: bytes) -> AbstractSet[bytes]: ...


class Reads(Struct, gc=False):
    """The reads of a function, with their results."""

    tags: dict[bytes, bytes | None] = {}  # by storage key; None: there was no record
    listings: list[tuple[bytes, bytes, int | None, list[bytes]]] = []  # prefix, start, limit, and the keys found

    def prefixes(self) -> set[bytes]:
        """Return the directories of all reads."""
        return {key[:PREFIX_BYTES] for key in self.tags} | {prefix for prefix, *_ in self.listings}


class _ClosedChanges(dict[bytes, dict[bytes, bytes | None]]):
    """The changes of a closed transaction.

    `Transaction._set` adds each change through `setdefault`. That method raises here, so `_set` needs no check of its own.
    """

    @override
    def setdefault(self, *_: object) -> NoReturn:
        raise TransactionClosed(_CLOSED)


class Transaction:
    """A `View` of the overlay that collects changes.

    Attributes:
        is_writable: whether `put` and `delete` are allowed, and proposed changes are seen.
        events: the encoded events of its changes. They get their storage key only when they are proposed.
        count_changes: in a prepared write, the changes of counters that the leader applies; otherwise None.
        revision: the overlay's `Revision`, or the unknown one, whose number is 0. The code that creates a transaction sets
            it, if the transaction sees only committed records and notes no reads.
    """

    __slots__ = (
        "_changes",
        "_last_put",
        "_overlay",
        "_reads",
        "_swapped_at",
        "count_changes",
        "events",
        "is_writable",
        "revision",
    )

    def __init__(self, overlay: Underlying, *, uncommitted: bool) -> None:
        """Begin. With `uncommitted`, the transaction sees proposed changes and may write; otherwise neither."""
        self._overlay = overlay
        self.is_writable = uncommitted
        self._swapped_at = overlay.swapped_at  # A restore changes that value; see `is_outdated`.
        self._changes: dict[bytes, dict[bytes, bytes | None]] = {}  # by prefix; None: deleted
        self._last_put = b""  # the key of the last `put`, for `has_records`
        # The reads so far, while `record` runs. Each method whose effect `confirms` cannot repeat sets this to None, so that
        # `record` returns no reads, and the result is not cached.
        self._reads: Reads | None = None
        self.events: list[bytes] = []
        self.count_changes: list[Any] | None = None
        self.revision = _UNKNOWN

    @property
    def is_outdated(self) -> bool:
        """Whether a restored state has replaced the one that this transaction saw."""
        return self._swapped_at != self._overlay.swapped_at

    @property
    def has_read_set(self) -> bool:
        """Whether it belongs to a prepared write, which fails if anything that it has read changes."""
        return self._overlay.has_read_set

    @property
    def has_changes(self) -> bool:
        """Whether anything was put or deleted, or there is an event."""
        return bool(self._changes or self.events)

    @property
    def changed_prefixes(self) -> AbstractSet[bytes]:
        """The directories and tables with changes of this transaction."""
        return self._changes.keys()

    def version_of(self, prefixes: Collection[bytes]) -> int:
        """Return a number that changes with each record directly under these 16-byte prefixes.

        It is 0 if the caller must read the records: this transaction may see uncommitted ones, or records its reads.
        """
        overlay = self._overlay
        # `overlay.versions` follows only committed changes. So it says nothing about this transaction's own changes, or about
        # the proposed ones that a writable transaction sees.
        if self._reads is not None or self._changes:
            return 0
        version = 0
        for prefix in prefixes:
            if self.is_writable and overlay.proposes_under(prefix):
                return 0
            # The versions are concatenated, so that a change of any one of them changes the result.
            version = version << VERSION_BITS | overlay.versions[prefix]
        return version

    def record[T, *Ts](self, function: Callable[[*Ts], T], *arguments: *Ts) -> tuple[T, Reads | None]:
        """Call a function; return its result and its reads. These are None if it did more than `get` and `keys`."""
        outer, self._reads = self._reads, Reads()
        # A cache inside the function must repeat its reads, so that they are noted. A known revision would let it skip them.
        revision, self.revision = self.revision, _UNKNOWN
        try:
            return function(*arguments), self._reads
        finally:
            self.revision = revision
            inner: Reads | None = self._reads
            # If the inner reads cannot be repeated, the reads of an enclosing `record` cannot either.
            self._reads = None if inner is None else outer
            if outer is not None and inner is not None:
                outer.tags |= inner.tags
                outer.listings += inner.listings

    def confirms(self, reads: Reads) -> bool:
        """Repeat some reads, and tell whether all have the same result."""
        for key, tag in reads.tags.items():
            value = self.get(key)
            if (value and value[-TAG_BYTES:]) != tag:  # A missing record has the tag None.
                return False
        return not reads.listings or all(
            self.keys(prefix, start, limit) == found for prefix, start, limit, found in reads.listings
        )

    def get(self, key: bytes) -> bytes | None:
        """Return a key's value as this transaction sees it."""
        changes = self._changes.get(key[:PREFIX_BYTES]) if self._changes else None
        if changes is not None and key in changes:
            value = changes[key]
        else:
            value = self._overlay.get(key, uncommitted=self.is_writable)
        if self._reads is not None:
            self._reads.tags[key] = value and value[-TAG_BYTES:]
        return value

    def is_committed(self, key: bytes) -> bool:
        """Whether a key has a committed value. This is in no read set, so no change may depend on it."""
        self._reads = None
        return self._overlay.get(key, uncommitted=False) is not None

    def keys(self, prefix: bytes, start: bytes = b"", limit: int | None = None) -> list[bytes]:
        """Return the keys under a 16-byte prefix from `start` on, in order, as this transaction sees them."""
        found = self._keys(prefix, start, limit)
        if self._reads is not None:
            self._reads.listings.append((prefix, start, limit, list(found)))
        return found

    def _keys(self, prefix: bytes, start: bytes, limit: int | None) -> list[bytes]:
        changes = self._changes.get(prefix)
        if changes is None:
            return self._overlay.keys(prefix, uncommitted=self.is_writable, start=start, limit=limit)
        # Each deletion of this transaction may hide one record, so read that many more.
        wanted = None if limit is None else limit + sum(value is None for value in changes.values())
        below = self._overlay.keys(prefix, uncommitted=self.is_writable, start=start, limit=wanted)
        return merged(below, changes, start, limit)

    def last_key(self, prefix: bytes) -> bytes | None:
        """Return the greatest key of an ordered table that this transaction has not changed; see `Overlay.last_key`."""
        assert prefix not in self._changes, "own changes would be ignored"
        self._reads = None
        return self._overlay.last_key(prefix, uncommitted=self.is_writable)

    def has_records(self, prefix: bytes) -> bool:
        """Whether there is any record under a 16-byte prefix, as this transaction sees it."""
        self._reads = None
        changes = self._changes.get(prefix, {})
        # An operation that puts a record often deletes others in the same directory. If the last record that it has put is
        # still there, no search is needed.
        if changes.get(self._last_put) is not None:
            return True
        # Otherwise, look for a record of the overlay that this transaction has not changed, and then for one that it has put.
        return self._overlay.has_records(prefix, uncommitted=self.is_writable, without=changes) or any(
            value is not None for value in changes.values()
        )

    def has_marker(self, key: bytes) -> bool:
        """Whether a directory's *marker* exists: its record in the parent directory (`barrier/tree.py`).

        This sees proposed markers, too. It is meant for a caller that puts the marker if it is missing.
        """
        self._reads = None
        changes = self._changes.get(key[:PREFIX_BYTES])
        if changes is not None and key in changes:
            return changes[key] is not None
        return self._overlay.has_marker(key)

    def committed(self) -> Transaction:
        """Return a transaction that sees only committed data. Its reads are in no read set."""
        self._reads = None
        return Transaction(self._overlay, uncommitted=False)

    def followers(self) -> MutableMapping[bytes, Follower] | None:
        """Return the caches that follow the keys of a directory (`Overlay.followers`).

        The result is None while `record` runs, which must see each listing.
        """
        return self._overlay.followers if self._reads is None else None

    def unsettled_keys(self, prefix: bytes) -> AbstractSet[bytes]:
        """Return the keys under a 16-byte prefix at which this transaction may see something that is not committed."""
        self._reads = None
        if not self.is_writable:
            return _NONE
        proposed = self._overlay.proposed_keys(prefix)
        changes = self._changes.get(prefix)
        return proposed if changes is None else changes.keys() | proposed

    def put(self, key: bytes, value: bytes) -> None:
        """Set a key's (encrypted) value.

        Raises:
            NotWritable: this transaction reads only, or is closed.
        """
        self._set(key, value)
        self._last_put = key

    def delete(self, key: bytes) -> None:
        """Remove a key, if it is there.

        Raises:
            NotWritable: this transaction reads only, or is closed.
        """
        self._set(key, None)

    def add_event(self, event: bytes) -> None:
        """Record an event. Like a change, it makes the transaction an entry.

        Raises:
            NotWritable: this transaction reads only, or is closed.
        """
        self.require_writable()
        self._reads = None
        self.events.append(event)

    def adopt(self, puts: Iterable[tuple[bytes, bytes]], deletes: Iterable[bytes], events: Iterable[bytes]) -> None:
        """Add the changes of another transaction."""
        for key, value in puts:
            self._set(key, value)
        for key in deletes:
            self._set(key, None)
        self.events += events

    def require_writable(self) -> None:
        """Raise `NotWritable` if a `put` would."""
        if not self.is_writable:
            raise NotWritable(_READ_ONLY)
        if type(self._changes) is _ClosedChanges:
            raise TransactionClosed(_CLOSED)

    def close(self) -> None:
        """Make further changes raise `TransactionClosed`. It can still be read and proposed."""
        self._changes = _ClosedChanges(self._changes)

    def write_set(self, time_ns: int, *, request_id: bytes = b"", response: bytes = b"") -> WriteSet | None:
        """Return everything that was changed, to be proposed as one entry; None without changes and events."""
        if not (self._changes or self.events):
            return None
        puts: list[tuple[bytes, bytes]] = []
        deletes: list[bytes] = []
        for changes in self._changes.values():
            for key, value in changes.items():
                if value is None:
                    deletes.append(key)
                else:
                    puts.append((key, value))
        return WriteSet(time_ns, puts, deletes, request_id, response)

    def _set(self, key: bytes, value: bytes | None) -> None:
        if not self.is_writable:
            raise NotWritable(_READ_ONLY)
        self._reads = None
        self._changes.setdefault(key[:PREFIX_BYTES], {})[key] = value
