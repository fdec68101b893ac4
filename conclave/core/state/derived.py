"""Cached results that depend on several records, such as the permissions of a token.

A result is stored with everything that its function has read. It is valid for any transaction in which these reads give the
same results, so nothing invalidates it: not a change, a dropped proposal or a restore. While its areas are unchanged,
the reads are not even repeated.
"""

from collections.abc import Callable, Hashable
from functools import partial
from typing import Final, Generic, TypeVar

from msgspec import Struct

from conclave.core.state.doorkeeper import Doorkeeper
from conclave.core.state.view import StateView
from conclave.storage.state.transaction import Reads

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

REPEATED_READS_MAX: Final = 8
"""A prepared write repeats this many reads instead of relying on the areas, so that other changes in them are no conflict.
Without named areas, it repeats all."""
_ENTRY_BYTES: Final = 700
_READ_BYTES: Final = 170


class _Entry(Struct, Generic[V], gc=False):
    value: V
    reads: Reads
    read_count: int
    area_ids: tuple[bytes, ...]
    version: int = 0  # of the areas, when the reads were last confirmed; 0: none


class Derived(Generic[K, V]):
    """A function of a namespace's records, with its results in the barrier's caches.

    Args:
        function: depends only on its key, and on the records that it gets or lists. All callers share its result, which must
            not refer to the view. A call that writes or raises is not cached.
        areas: each change of those records also changes a record directly in one of these. Empty: their own directories.
        size_of: estimates the memory of a result, in bytes.
        doorkeeper: admits only repeated keys; for a cheap function with many keys.
    """

    def __init__(
        self,
        function: Callable[[StateView, K], V],
        areas: tuple[str, ...],
        size_of: Callable[[V], int],
        doorkeeper: Doorkeeper | None = None,
    ) -> None:
        self._function = function
        self._areas = areas
        self._size_of = size_of
        self._doorkeeper = doorkeeper

    def get(self, view: StateView, key: K) -> V:
        """Return the function's result for the records of `view`."""
        namespace, transaction = view.namespace, view.transaction
        entry: _Entry[V] | None = view.barrier.caches[self].get((namespace.uuid, key))
        if entry is None or (namespace.seal_ids and view.is_sealed):
            is_admitted = self._doorkeeper is None or self._doorkeeper.has_seen(key)
            return self.compute(view, key) if is_admitted else self._function(view, key)
        version = self._version(view, entry)
        if not version or version != entry.version:
            if not transaction.confirms(entry.reads):
                return self.compute(view, key)
            entry.version = version or entry.version
        return entry.value

    def compute(self, view: StateView, key: K) -> V:
        """Call the function, and replace its cached result."""
        value, reads = view.transaction.record(partial(self._function, view, key))
        if reads is not None:
            count = len(reads.tags) + sum(1 + len(found) for *_, found in reads.listings)
            area_ids = [view.area(name).directory.id for name in self._areas] or reads.prefixes()
            entry = _Entry(value, reads, count, tuple(area_ids))
            entry.version = self._version(view, entry)
            size_bytes = _ENTRY_BYTES + count * _READ_BYTES + self._size_of(value)
            view.barrier.caches[self].put((view.namespace.uuid, key), entry, size_bytes)
        return value

    def _version(self, view: StateView, entry: _Entry[V]) -> int:
        transaction = view.transaction
        is_prepared = transaction.is_writable and transaction.has_read_set
        if is_prepared and (entry.read_count <= REPEATED_READS_MAX or not self._areas):
            return 0
        return transaction.version_of(entry.area_ids)
