"""The read set of a prepared write: everything that its handler has read.

A standby or a worker runs the handler on its committed state, and `WatchedOverlay` collects the reads. The leader repeats
them on its newest state (`ReadSetCheck`). If each has the same result, the handler would have done the same there.
Source: Kung and Robinson, "On optimistic methods for concurrency control", 1981.

A read set holds no values. For a record, it has the *tag*: the end of the ciphertext, which differs after each write. An
*occupancy* is the answer to whether a directory has any records. A *marker* is the record that says that a directory exists.
An *area* is a directory of the core, such as the policies. A cache hides which of an area's records were read, so any change
in the area is a conflict.
"""

from collections.abc import Callable, Collection
from collections.abc import Set as AbstractSet
from typing import Final, override

from msgspec import Struct

from conclave.core.request.authorization import NeedsLeader
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.transaction import TAG_BYTES, Reads, Transaction, Underlying

AREAS_MAX: Final = 4096
"""Limit of the areas whose last change is remembered."""


class ReadSet(Struct, array_like=True, gc=False):
    """The reads of one transaction, with their results."""

    index: int  # the applied index of the state that was read
    tags: dict[bytes, bytes | None] = {}  # by storage key; None: there was no record
    listings: list[tuple[bytes, bytes, int | None, list[bytes]]] = []  # prefix, start, limit, and the keys found
    occupancies: list[tuple[bytes, list[bytes], bool]] = []  # prefix, the keys to ignore, and whether it had others
    markers: list[bytes] = []  # these must still exist; see `WatchedOverlay.has_marker`
    areas: set[bytes] = set()  # read through a cache, so that any change counts


class WatchedOverlay(Underlying):
    """The committed state, for a transaction that writes.

    Such a transaction reads with `uncommitted=True`, to see the leader's proposals. This process does not have those, so it
    serves the read from the committed state, and records it for the leader to check.
    """

    has_read_set = True

    def __init__(self, overlay: Overlay) -> None:
        self.read_set = ReadSet(overlay.applied_index)
        self.swapped_at = overlay.swapped_at
        self.followers = overlay.followers
        self.versions = overlay.versions
        self._overlay = overlay

    @override
    def get(self, key: bytes, *, uncommitted: bool) -> bytes | None:
        value = self._overlay.get(key, uncommitted=False)
        if uncommitted:
            self.read_set.tags[key] = value and value[-TAG_BYTES:]
        return value

    @override
    def keys(self, prefix: bytes, *, uncommitted: bool, start: bytes = b"", limit: int | None = None) -> list[bytes]:
        found = self._overlay.keys(prefix, uncommitted=False, start=start, limit=limit)
        if uncommitted:
            self.read_set.listings.append((prefix, start, limit, list(found)))
        return found

    @override
    def last_key(self, prefix: bytes, *, uncommitted: bool) -> bytes | None:
        raise NeedsLeader  # A read set cannot record this kind of read.

    @override
    def has_records(self, prefix: bytes, *, uncommitted: bool, without: Collection[bytes] = ()) -> bool:
        found = self._overlay.has_records(prefix, uncommitted=False, without=without)
        self.read_set.occupancies.append((prefix, list(without), found))
        return found

    @override
    def has_marker(self, key: bytes) -> bool:
        """Tell whether a marker exists, and record the read only if it does.

        The caller puts a missing marker, which is right even if another write has put it meanwhile. So the first writes to
        a new directory do not conflict.
        """
        is_there = self._overlay.get(key, uncommitted=False) is not None
        if is_there:
            self.read_set.markers.append(key)
        return is_there

    @override
    def proposes_under(self, prefix: bytes) -> bool:
        """Record an area. A cache calls this before it serves a writing transaction from that area."""
        self.read_set.areas.add(prefix)
        return False

    @override
    def proposed_keys(self, prefix: bytes) -> AbstractSet[bytes]:
        self.read_set.areas.add(prefix)
        return frozenset()


class ReadSetCheck:
    """Checks read sets against the leader's overlay, proposals included."""

    def __init__(self, overlay: Overlay) -> None:
        self._overlay = overlay
        self._changed_at: dict[bytes, int] = {}  # by area: it has not changed after this index
        self._unsubscribe: list[Callable[[], None]] = []

    def holds(self, read_set: ReadSet, batch: Transaction) -> bool:
        """Tell whether every read would have the same result now, after the changes that `batch` has collected so far."""
        overlay = self._overlay
        changed = batch.changed_prefixes
        # The whole state was replaced after the preparation, as by a restore.
        if read_set.index < overlay.swapped_at:
            return False
        # The leader follows an area only from its first check on, and assumes then that it has just changed. `max` starts
        # that for all areas of the read set at once. So a new leader refuses one write, instead of one for each area.
        if max(map(self._last_change, read_set.areas), default=0) > read_set.index:
            return False
        if any(area in changed or overlay.proposes_under(area) for area in read_set.areas):
            return False
        if not batch.confirms(Reads(read_set.tags, read_set.listings)):
            return False
        for prefix, without, was_occupied in read_set.occupancies:
            if prefix in changed or overlay.has_records(prefix, uncommitted=True, without=set(without)) != was_occupied:
                return False
        return all(map(batch.has_marker, read_set.markers))

    def forget(self) -> None:
        """Assume that every area has just changed."""
        while self._unsubscribe:
            self._unsubscribe.pop()()
        self._changed_at.clear()

    def _last_change(self, area: bytes) -> int:
        # The first call for an area also subscribes to its changes.
        if area not in self._changed_at:
            if len(self._changed_at) >= AREAS_MAX:
                self.forget()
            self._changed_at[area] = self._overlay.applied_index
            self._unsubscribe.append(
                self._overlay.subscribe(area, lambda index, _key: self._changed_at.update({area: index}))
            )
        return self._changed_at[area]
