"""Compares a new checkpoint with the data that it replaces: the store's last checkpoint, and the log after it.

On an external store, a *checkpoint* is a copy of the whole state at one index of the log. The leader writes it from its own
state, and then the log before it can be deleted. If the leader's state is wrong, the right data would be lost with that log.
So this file replays the log on the last checkpoint, and checks that the result has the records of the new one. The *head* is
the store's record that names the last checkpoint and the end of the log (`records.py`).

Values are reduced to their hashes, and sorted in a temporary file, so this needs neither much memory nor a second state.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Iterator
from hashlib import sha256
from pathlib import Path
from typing import Final

from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import Checkpoint, Head
from conclave.cluster.waiting import to_the_end
from conclave.storage.archive.sorting import SortedChanges
from conclave.storage.errors import Corrupt, SnapshotMismatch
from conclave.storage.snapshot.stream import Pairs
from conclave.storage.state.writeset import KEY_BYTES_MIN, Stage, WriteSet

log = logging.getLogger(__name__)

STEP_BYTES: Final = 256 << 10
"""Entries of about this size go to a thread at once."""
HASH_BYTES: Final = 16
"""Enough to find accidents."""


async def contradicts_store(new: Checkpoint, stored: StoredLog, head: Head, directory: Path) -> bool:
    """Tell whether a written checkpoint differs from the *history*: the head's checkpoint, and the log up to `new.index`.

    A damaged history contradicts nothing: no node can load it, so the new checkpoint is the only usable copy.

    Raises:
        StoreError: the store has failed.
        StorageError: the new checkpoint is damaged, or the disk of `directory` has failed.
    """
    expected = sha256()
    found = sha256()
    with contextlib.closing(_HashedState(directory)) as state:
        try:
            async for _, pairs in stored.checkpoint(head.checkpoint):
                await to_the_end(asyncio.to_thread(state.load, pairs))
            async for entries in _entries(stored, head, new.index):
                await to_the_end(asyncio.to_thread(state.apply, entries))
        except (Corrupt, SnapshotMismatch) as error:
            log.warning("cannot compare a checkpoint with the store", extra={"reason": str(error)})
            return False
        # Both sides come in the order of their keys, so one digest over each side is enough to compare them.
        blocks = state.records()
        while (hashed := await to_the_end(asyncio.to_thread(lambda: next(blocks, None)))) is not None:
            expected.update(_joined(hashed))
    async for _, pairs in stored.checkpoint(new):
        found.update(_joined(await asyncio.to_thread(_hashed, pairs)))
    return found.digest() != expected.digest()


async def _entries(stored: StoredLog, head: Head, last_index: int) -> AsyncIterator[list[bytes]]:
    """Yield the entries after a head's checkpoint, up to `last_index`, the end of a batch; raise `Corrupt` at a gap."""
    index = head.checkpoint.index
    entries = []
    size_bytes = 0
    async for batch in stored.batches(index + 1, last_index):
        if batch.first_index != index + 1 or not head.includes(batch.last_index, batch.term):
            break  # There is a gap, or the batch is not part of the head's history.
        entries += batch.entries
        index = batch.last_index
        size_bytes = size_bytes + sum(map(len, batch.entries))
        if size_bytes >= STEP_BYTES:
            yield entries
            entries = []
            size_bytes = 0
    if index != last_index:
        raise Corrupt(f"the store lacks entry {index + 1} of the log")
    yield entries


class _HashedState:
    """A state with hashes for values.

    A restore builds a second, *staged* state over many entries, and its last entry swaps that for the live one (see `Stage`).
    This class must treat those entries as `Overlay` does. It starts without a staged state, because no checkpoint is written
    during a restore.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._live = SortedChanges(directory)
        self._staged: SortedChanges | None = None
        self._staged_count = 0

    def load(self, pairs: Pairs) -> None:
        _change(self._live, pairs, deletes=[])

    def apply(self, entries: list[bytes]) -> None:
        for write_set in map(WriteSet.decode, filter(None, entries)):  # A new leader's no-op is empty.
            if write_set.stage is Stage.NONE:
                _change(self._live, write_set.puts, write_set.deletes)
            elif write_set.stage is Stage.BEGIN:
                self._drop_staged()
                self._staged = SortedChanges(self._directory)
            elif write_set.stage is Stage.PUTS and self._staged:
                _change(self._staged, write_set.puts, deletes=[])
                self._staged_count += len(write_set.puts)
            else:  # The restore ends. It takes effect only if this entry is a swap, and no staged record is missing.
                if write_set.stage.swaps and self._staged and write_set.stage_count == self._staged_count:
                    self._live, self._staged = self._staged, self._live
                self._drop_staged()

    def records(self) -> Iterator[Pairs]:
        return self._live.applied_to(iter(()))  # There is no base: `load` has added the checkpoint as changes, too.

    def close(self) -> None:
        self._drop_staged()
        self._live.close()

    def _drop_staged(self) -> None:
        if self._staged:
            self._staged.close()
        self._staged = None
        self._staged_count = 0


def _change(table: SortedChanges, puts: Pairs, deletes: list[bytes]) -> None:
    estimated_bytes = (len(puts) + len(deletes)) * (KEY_BYTES_MIN + HASH_BYTES)
    table.add(WriteSet(time_ns=0, puts=_hashed(puts), deletes=deletes), estimated_bytes)


def _hashed(pairs: Pairs) -> Pairs:
    # Each hash covers the key, too, because `_joined` leaves the keys out.
    return [(key, sha256(len(key).to_bytes(2) + key + value).digest()[:HASH_BYTES]) for key, value in pairs]


def _joined(hashed: Pairs) -> bytes:
    return b"".join([digest for _, digest in hashed])
