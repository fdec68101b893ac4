"""Verifies a snapshot file without a server, as far as possible without the keys of its cluster.

It checks the exact format, all checksums, and that the records are complete and in order. Only a server can check that the
snapshot was encrypted by its keys, which it does before a restore.
"""

from collections import Counter
from pathlib import Path
from typing import Final

from msgspec import Struct

from conclave.storage.errors import StorageError
from conclave.storage.snapshot.archive import Checking, verify_file

_DIRECTORY_BYTES: Final = 16
"""A storage key starts with the id of its directory or table (docs/internals/storage.md)."""


class CorruptSnapshot(Exception):
    """A file is not a snapshot, or no server could restore it; the message says why."""


class Verified(Struct, frozen=True):
    """The data of a valid snapshot.

    Attributes:
        index, term: of its last log entry.
        records: number of encrypted records.
        state_bytes: their size.
    """

    snapshot_id: str
    index: int
    term: int
    records: int
    state_bytes: int


def verify_snapshot(file: Path) -> Verified:
    """Verify a whole snapshot, in constant memory.

    Raises:
        CorruptSnapshot: it is not a snapshot, or it was changed.
        OSError: it cannot be read.
    """
    with file.open("rb") as source:
        try:
            meta, manifest = verify_file(source)
        except StorageError as error:
            raise CorruptSnapshot(str(error)) from error
    return Verified(meta.snapshot_id, meta.index, meta.term, manifest.count, meta.size)


def count_records(file: Path, *, is_by_directory: bool, prefix: str = "") -> list[tuple[str, int, int]]:
    """Return name, number and bytes of the records whose names ("DIRECTORY/RECORD", in hex) have a prefix; most first.

    Raises:
        CorruptSnapshot, OSError: as `verify_snapshot`.
    """
    counts: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    with file.open("rb") as source:
        try:
            for key, value in (pair for _, pairs in Checking(source).records() for pair in pairs):
                directory = key[:_DIRECTORY_BYTES].hex()
                whole = f"{directory}/{key[_DIRECTORY_BYTES:].hex()}"
                if whole.startswith(prefix):
                    name = directory if is_by_directory else whole
                    counts[name] += 1
                    sizes[name] += len(key) + len(value)
        except StorageError as error:
            raise CorruptSnapshot(str(error)) from error
    return [(name, count, sizes[name]) for name, count in counts.most_common()]
