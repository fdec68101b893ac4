"""The intact records of a damaged state, for an operator who has neither a healthy member nor a recent snapshot.

`snapshots.py` saves them as a snapshot file. It passes a `SalvageReader` to `write_file`, in the place of the state's usual
reader. The file needs the number of its records, so `measure` first walks over all of them to count them.
"""

import heapq
import logging
from collections.abc import Iterator

from msgspec import structs

from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.seal import authenticate
from conclave.storage.errors import Corrupt
from conclave.storage.snapshot.stream import CHUNK_BYTES
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.store import StateReader

log = logging.getLogger(__name__)


class SalvageReader:
    """Leaves out the records that do not decrypt, or are out of order. The counts are valid after `measure`.

    In a damaged B-tree of LMDB, the search for a key may end anywhere. So `pairs` never searches: it either starts at the
    first record, or continues its last walk.

    Such a tree may also reject writes, so the newest changes cannot be flushed first. They come from the overlay, which has
    them in memory, and override the records on disk.
    """

    def __init__(self, reader: StateReader, barrier: Barrier, overlay: Overlay) -> None:
        # The position in the log includes the unflushed changes.
        self.applied = structs.replace(
            reader.applied, index=overlay.applied_index, term=overlay.applied_term, time_ns=overlay.now_ns
        )
        self._unflushed = overlay.unflushed()  # None stands for a deleted key.
        self._stored_count = 0  # of the intact records on disk
        self.count = self.left_out_count = 0
        self._reader = reader
        self._barrier = barrier
        self._walk = self._intact()
        self._last = b""  # the key that the current walk has yielded last

    def measure(self) -> Iterator[bytes]:
        """Count the intact records.

        The caller sends this iterator ahead of the file's pieces. It yields an empty piece after each `CHUNK_BYTES`, like
        `write_file`, so that the walk is done in short steps.
        """
        size_bytes = 0
        for key, value in self._intact():
            self.count += 1
            size_bytes += len(key) + len(value)
            if size_bytes >= CHUNK_BYTES:
                size_bytes = 0
                yield b""
        self.left_out_count = self._reader.count - self._stored_count
        log.warning("salvaging a state", extra={"records": self.count, "left_out": self.left_out_count})

    def pairs(self, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the intact records after a key. It must be the key yielded last, or empty to start again."""
        assert after in {b"", self._last}, "a file is written from its start to its end"
        if not after:
            self._walk = self._intact()
        return self._walk

    def _intact(self) -> Iterator[tuple[bytes, bytes]]:
        self._last = b""
        changed = sorted((key, value) for key, value in self._unflushed.items() if value is not None)
        unchanged = ((key, value) for key, value in self._stored() if key not in self._unflushed)
        for key, value in heapq.merge(changed, unchanged):
            self._last = key
            yield key, value

    def _stored(self) -> Iterator[tuple[bytes, bytes]]:
        last = b""
        self._stored_count = 0
        for key, value in self._reader.remains():  # It skips damaged pages, but does not check the records.
            try:
                authenticate(self._barrier, [(key, value)])
            except Corrupt:
                continue
            if key > last:
                last = key
                self._stored_count += 1
                yield key, value
