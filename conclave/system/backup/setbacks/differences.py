"""Finds the records in which the live state differs from a *copy*, the state of a backup. `survey.py` reports on them.

A first pass (`count_all`) counts them by their storage keys, so it misses none. But storage keys are hashes, so a record's
path is only found by a *walk* (`below`), which descends from a directory and decrypts the names (`storage/barrier/tree.py`).
Walks end as soon as all counted records are found. Neither pass needs the key of a sealed namespace. Both take constant
memory, and yield None after each short step, so that the caller can let other work run.

A record that was written again differs even if its value is the same, because its nonce is new. But a *full rotation* of the
keys writes all records again, so after one, the plaintexts are compared.
"""

from collections.abc import Callable, Iterator
from itertools import takewhile
from typing import Final

from conclave.storage.barrier.cipher import ID_BYTES, Barrier
from conclave.storage.barrier.tree import name_in, record_at
from conclave.storage.errors import Corrupt
from conclave.storage.state.store import StateReader
from conclave.system.backup.opening import StateCopy

PIECE_KEYS: Final = 64
STEP_BYTES: Final = 16 << 10
"""The bytes of records between two yields. A yield after each record would cost more than comparing a small one."""

type _Pairs = Iterator[tuple[bytes, bytes]]


class Differences:
    """One comparison. The copy must not change until its last walk has ended.

    Args:
        live, barrier: the live state.
        copy: None for a state with other keys, which has no record in common.
        is_ignored: tells whether a storage key is left out.

    Attributes:
        count: of the differing records. At first it includes *markers*, the records that stand for subdirectories, because
            the first pass reads no names. A walk subtracts each marker that it finds.
    """

    def __init__(
        self, live: StateReader, barrier: Barrier, copy: StateCopy | None, is_ignored: Callable[[bytes], bool]
    ) -> None:
        self.count = 0
        self._found_count = self._step_bytes = 0
        self._live = live
        # During the comparison, a rotation may make the node's barrier reject the older key terms that `live` still has.
        # This barrier accepts them all.
        self._barrier = Barrier(barrier.keyring.for_backups())
        self._had_full_rotation = bool(barrier.keyring.full_term or (copy and copy.barrier.keyring.full_term))
        self._copy = copy
        self._is_ignored = is_ignored

    def count_all(self) -> Iterator[None]:
        """Do the first pass."""
        copied = self._copy.scratch.pairs() if self._copy else iter(())
        for key, record, is_equal in _merged(self._live.pairs(), copied, self._is_reencrypted):
            if not is_equal and not self._is_ignored(key):
                self.count += 1
            if self._ends_step(record):
                yield None

    def below(self, directory_id: bytes, directory: str = "") -> Iterator[str | None]:
        """Yield the path of each differing record below a directory, and None between steps. Call `count_all` first.

        `directory` is the prefix of the yielded paths. A row of a table has no name, so it yields only that prefix.
        """
        live = takewhile(lambda pair: pair[0].startswith(directory_id), self._live.pairs(directory_id))
        for key, record, is_equal in _merged(live, self._copied(directory_id), self._is_reencrypted):
            # The walk stops early only when no counted record is left: each was yielded, or subtracted as a marker.
            if self._found_count == self.count:
                return
            if self._ends_step(record):
                yield None
            if not is_equal and self._is_ignored(key):
                continue
            # An equal record is decrypted, too: it may be the marker of a directory that has differences below it.
            has_name = len(key) == 2 * ID_BYTES  # the id of its directory, and the hash of its name
            name = self._name(key, record, is_equal=is_equal) if has_name else ""
            if name.endswith("/"):
                if not is_equal:  # The first pass has counted this marker of a directory as a record.
                    self.count -= 1
                yield from self.below(self._barrier.directory_id(directory_id, name.encode()), directory + name)
            elif not is_equal:
                self._found_count += 1
                yield directory + name

    def _is_reencrypted(self, key: bytes, live: bytes, copied: bytes) -> bool:
        if self._copy is None or not self._had_full_rotation:
            return False
        try:
            return self._barrier.decrypt_record(key, live) == self._copy.barrier.decrypt_record(key, copied)
        except Corrupt:  # The record is damaged, or is one of those for unsealing, which the barrier does not encrypt.
            return False

    def _ends_step(self, record: bytes) -> bool:
        """Count a record towards the current step, and tell whether that step is now complete."""
        steps, self._step_bytes = divmod(self._step_bytes + len(record), STEP_BYTES)
        return steps > 0

    def _name(self, key: bytes, record: bytes, *, is_equal: bool) -> str:
        """Return the name in a record, preferably from the copy, which is authenticated.

        After a failover, one key term can have another key in each state. So each record needs its own state's barrier.
        """
        if not is_equal and self._copy is not None:
            copied = self._copy.scratch.get(key)
            if copied:
                return name_in(self._copy.barrier.decrypt_record(key, copied))
        return name_in(self._barrier.decrypt_record(key, record))

    def _copied(self, directory_id: bytes) -> _Pairs:
        """Yield the copy's storage keys and records in a directory, in order."""
        start = b""
        while self._copy is not None and (keys := self._copy.scratch.keys(directory_id, start, PIECE_KEYS)):
            yield from ((key, record_at(self._copy.scratch, key)) for key in keys)
            start = keys[-1] + b"\0"  # the lowest possible key after the last one


def _merged(
    first: _Pairs, second: _Pairs, is_same: Callable[[bytes, bytes, bytes], bool]
) -> Iterator[tuple[bytes, bytes, bool]]:
    """Merge two sequences of (key, record) that are sorted by key.

    For each key, yield the key, its record, and whether both sequences have an equal record. The record is that of `first` if
    it has one. Two records with different bytes still count as equal if `is_same` says so.
    """
    other = next(second, None)
    for key, record in first:
        while other is not None and other[0] < key:
            yield *other, False
            other = next(second, None)
        if other is not None and other[0] == key:
            yield key, record, record == other[1] or is_same(key, record, other[1])
            other = next(second, None)
        else:
            yield key, record, False
    while other is not None:
        yield *other, False
        other = next(second, None)
