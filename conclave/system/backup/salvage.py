"""The intact records of a damaged state, for an operator who has neither a healthy member nor a recent snapshot."""

import logging
from collections.abc import Iterator

from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.seal import authenticate
from conclave.storage.errors import Corrupt
from conclave.storage.snapshot.stream import CHUNK_BYTES
from conclave.storage.state.store import StateReader

log = logging.getLogger(__name__)


class SalvageReader:
    """Leaves out the records that do not decrypt, or are out of order. `count` is valid after `measure`.

    A search in a damaged tree may end anywhere. So `pairs` either starts at the beginning, or continues its last walk.
    """

    def __init__(self, reader: StateReader, barrier: Barrier) -> None:
        self.applied = reader.applied
        self.count = 0
        self._reader = reader
        self._barrier = barrier
        self._walk = self._intact()
        self._last = b""

    def measure(self) -> Iterator[bytes]:
        """Count the intact records; yield an empty piece for each chunk, like `write_file`."""
        size_bytes = 0
        for key, value in self._intact():
            self.count += 1
            size_bytes += len(key) + len(value)
            if size_bytes >= CHUNK_BYTES:
                size_bytes = 0
                yield b""
        log.warning("salvaging a state", extra={"records": self.count, "left_out": self._reader.count - self.count})

    def pairs(self, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the intact records behind a key."""
        assert after in {b"", self._last}, "a file is written from its start to its end"
        if not after:
            self._walk = self._intact()
        return self._walk

    def _intact(self) -> Iterator[tuple[bytes, bytes]]:
        self._last = b""
        for pair in self._reader.pairs():
            try:
                authenticate(self._barrier, [pair])
            except Corrupt:
                continue
            if pair[0] > self._last:
                self._last = pair[0]
                yield pair
