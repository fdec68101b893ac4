"""Cached results that depend on several records, such as the permissions of a token.

A result is stored with everything that its function has read. It is valid for any transaction in which these reads give the
same results. So no code has to invalidate it after a change, a dropped proposal or a restore. Instead, `Results.find` checks
the result before each use. One of three checks must succeed, and it tries the cheapest first:

1. The *revision* is the same as at the last check. It is a number that changes with every committed write.
2. The *version* is the same as at the last check. It changes only with the records directly in the directories that the
   result depends on. The owner of a cache can name these as *areas*, the core's directories (`view.py`).
3. The reads are repeated, and give the same results.

A transaction gives 0 for a revision or a version that it cannot rely on, as when it may see uncommitted writes. 0 never
counts as a match, so an entry without a revision has -1.
"""

from collections.abc import Callable, Hashable
from typing import Final

from msgspec import Struct, msgpack

from conclave.core.state.view import NAMESPACE_AREAS, StateView
from conclave.storage.state.transaction import Reads

REPEATED_READS_MAX: Final = 8
"""A prepared write that relies on the version conflicts with every change in those areas. So for a result with at most this
many reads, it repeats the reads instead. If the cache names no areas, it always repeats them."""
_ENTRY_BYTES: Final = 480
_READ_BYTES: Final = 80
_encode_reads: Final = msgpack.Encoder().encode
_decode_reads: Final = msgpack.Decoder(Reads).decode


class _Entry[V](Struct, gc=False):
    value: V
    reads: bytes  # encoded, which takes a third of the memory
    read_count: int
    area_ids: tuple[bytes, ...] = ()  # the directories behind `version`; `_version` fills this in at its first need
    version: int = 0  # of the areas, when the reads were last confirmed; 0: none
    revision: int = -1  # of the whole state, when the entry was last found valid; -1: none


class Results[K: Hashable, V]:
    """A cache of values that derive from a namespace's records. All callers share the values.

    This object holds no entries. It is the key of its cache in `view.barrier.caches`.

    Args:
        areas: the directories whose version is checked. Each change of a record that a value depends on must also change a
            record directly in one of them. If empty, the directories of the value's own reads are checked.
    """

    def __init__(self, areas: tuple[str, ...] = ()) -> None:
        self._areas = areas

    def find(self, view: StateView, key: K) -> V | None:
        """Return a cached value; None if there is none, if it is outdated for `view`, or if the namespace is sealed."""
        namespace = view.namespace
        transaction = view.transaction
        entry: _Entry[V] | None = view.barrier.caches[self].get((namespace.uuid, key))
        if entry is None or (namespace.seal_ids and view.is_sealed):
            return None
        if entry.revision != transaction.revision.number:
            version = self._version(view, entry)
            if not version or version != entry.version:
                if not transaction.confirms(_decode_reads(entry.reads)):
                    return None
                entry.version = version or entry.version  # Here and below, a 0 must not replace a usable number.
            entry.revision = transaction.revision.number or entry.revision
        return entry.value

    def keep(self, view: StateView, key: K, value: V, reads: Reads | None, size_bytes: int) -> None:
        """Add or replace a value, which must not refer to the view.

        `reads` comes from `Transaction.record`. It is None if the reads cannot be repeated, and then nothing is cached.
        """
        if reads is not None:
            count = len(reads.tags)
            for *_, found in reads.listings:  # A listing counts as one read, and so does each key that it has found.
                count += 1 + len(found)
            encoded = memoryview(_encode_reads(reads)).tobytes()  # without the spare room of the encoder's buffer
            entry = _Entry(value, encoded, count, (), 0, view.transaction.revision.number or -1)
            if self._areas:
                entry.version = self._version(view, entry)
            size_bytes += _ENTRY_BYTES + count * _READ_BYTES
            view.barrier.caches[self].put((view.namespace.uuid, key), entry, size_bytes)

    def _version(self, view: StateView, entry: _Entry[V]) -> int:
        """Return the present version of an entry's directories; 0 if its reads must be repeated instead."""
        transaction = view.transaction
        is_prepared = transaction.is_writable and transaction.has_read_set
        if is_prepared and (entry.read_count <= REPEATED_READS_MAX or not self._areas):
            return 0
        if not entry.area_ids:
            # Each namespace has its own `NAMESPACE_AREAS`. All other areas are in the root namespace.
            homes = ((view if name in NAMESPACE_AREAS else view.root, name) for name in self._areas)
            named = [home.area(name).directory.id for home, name in homes]
            entry.area_ids = tuple(named or _decode_reads(entry.reads).prefixes())
        return transaction.version_of(entry.area_ids)


class Derived[K: Hashable, V](Results[K, V]):
    """A function of a namespace's records, with its results.

    Args:
        function: depends only on its key, and on the records that it gets or lists. A call that writes is not cached.
        size_of: estimates the memory of a result, in bytes.
    """

    def __init__(
        self, function: Callable[[StateView, K], V], areas: tuple[str, ...], size_of: Callable[[V], int]
    ) -> None:
        super().__init__(areas)
        self._function = function
        self._size_of = size_of

    def get(self, view: StateView, key: K) -> V:
        """Return the function's result for the records of `view`."""
        value = self.find(view, key)
        return self.compute(view, key) if value is None else value

    def compute(self, view: StateView, key: K) -> V:
        """Call the function, and replace its cached result."""
        value, reads = view.transaction.record(self._function, view, key)
        self.keep(view, key, value, reads, self._size_of(value))
        return value
