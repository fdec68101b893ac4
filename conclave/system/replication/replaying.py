"""Writes a primary's changes to a DR secondary's own log. After each entry, the state is one that the primary has had.

The primary uploads its log entries to an archive, in numbered *segments*, and `follower.py` downloads them. This module
merges a segment's write sets into batches, and proposes each batch as an entry of the secondary. It skips the primary's
*local* records, such as its seal, because each cluster keeps its own (`core/state/local_records.py`).

The record `Progress` says how far the secondary has come in the primary's log. It is written with each batch, so a new leader
continues at the right entry, even within a segment.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from msgspec import structs

from conclave.core.core_node import CoreNode
from conclave.core.scope import Scope
from conclave.core.seal.keys import Keys
from conclave.core.state.local_records import LocalKeys, store_fixed
from conclave.core.state.view import StateView
from conclave.storage.archive.segment import Entry, Segment
from conclave.storage.barrier.keyring import Keyring, wrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.state.writeset import KEY_BYTES_MIN, WriteSet
from conclave.system.replication.primary_time import receive_time
from conclave.system.replication.records import PROGRESS_KEY, Progress, read_progress
from conclave.system.replication.settings import receive_settings

BATCH_BYTES_MAX: Final = 256 << 10
"""Write sets share an entry up to this size; merging them takes a few milliseconds."""
IN_FLIGHT_MAX: Final = 8
"""Entries that are proposed before the next wait."""
INTERRUPTED: Final = "the active node has changed, or cannot commit; read sys/replication/dr/status, and try again"


class Replayer:
    """Proposes entries within one scope. Methods raise `Unavailable` after its end, or if an entry is not committed."""

    def __init__(self, node: CoreNode, scope: Scope) -> None:
        self._node = node
        self._store = node.store
        self._scope = scope

    def view(self) -> StateView:
        """Return the state after all proposed entries."""
        if not self._scope.is_open:
            raise self._node.unavailable(INTERRUPTED)
        return self._node.writing(self._scope)

    @property
    def progress(self) -> Progress:
        return read_progress(self.view())

    async def commit(self, change: Callable[[StateView], object] = lambda _: None) -> None:
        """Wait for all proposed entries, and for one more change."""
        if not (self._scope.is_open and await self._node.commit(self._scope, change)):
            raise self._node.unavailable(INTERRUPTED)

    async def store(self, progress: Progress) -> None:
        await self.commit(lambda view: store_fixed(view, PROGRESS_KEY, progress))

    async def replay(self, segment: Segment, keyring: Keyring) -> bool:
        """Propose the entries of the next segment that are not applied yet, and return whether any of them changes a record.

        `keyring` is the primary's. If it has a newer key, it is committed first, because the records may need that key.
        """
        keys = self._node.serving_keys()
        overlay = self._store.overlay
        before = self.progress
        if keyring.active > keys.barrier.keyring.active:
            await self.commit(partial(_store_keyring, keys, keyring))
        local = LocalKeys(keys.barrier)
        batches = list(_batches(entry for entry in segment.entries if entry.index > before.index))
        for batch in batches:
            # `_store.replay` only proposes an entry. This waits for those in flight if there are too many.
            if overlay.last_proposed_index - overlay.applied_index >= IN_FLIGHT_MAX:
                await self.commit()
            view = self.view()
            write_set, changes = _merged(batch, local)
            if batch and len(batch[0].data) > BATCH_BYTES_MAX:
                # This one write set may fill a whole entry, and leave no room for the progress. So it is proposed alone,
                # and the progress follows in the next entry. If that one is lost, the write set is applied again, which
                # changes nothing.
                self._store.replay(write_set, lambda _: None)
            else:
                view.transaction.adopt(write_set.puts, write_set.deletes, ())
            # The primary's archive settings and its clock's offset are local records, so `write_set` lacks them.
            # `receive_settings` and `receive_time` take them from `changes`, and keep them separately.
            receive_settings(view, view.barrier, changes)
            # Within a segment, only the index advances. The last batch moves the progress past the whole segment.
            is_last = batch is batches[-1]
            progress = Progress.after(segment) if is_last else structs.replace(before, index=batch[-1].index)
            receive_time(view, view.barrier, changes, max(write_set.time_ns, progress.time_ns))
            store_fixed(view, PROGRESS_KEY, progress)
            with_progress = view.transaction.write_set(write_set.time_ns)
            assert with_progress is not None, "the position is a change"
            self._store.replay(with_progress, lambda _: None)
        # A write set that has only a time is shorter than a single key, so the length tells without decoding it again.
        return any(len(entry.data) > KEY_BYTES_MIN for batch in batches for entry in batch)


def _store_keyring(keys: Keys, keyring: Keyring, view: StateView) -> None:
    """Store the primary's keyring under this cluster's root key, but keep this cluster's oldest key term.

    The keyring can be ahead of the replayed records: the primary may have ended a key term that records here still use. So
    this cluster ends key terms itself (`system/keys/records.py`).
    """
    root_key, stored = keys.stored_in(view.transaction)
    view.transaction.put(KEYRING_KEY, wrap_keyring(root_key, keyring.with_oldest_term(stored.oldest_term)))


def _batches(entries: Iterable[Entry]) -> Iterator[list[Entry]]:
    """Group entries by their size; a larger entry is alone. Without entries, one empty batch still stores the progress."""
    batch: list[Entry] = []
    size_bytes = 0
    for entry in entries:
        if batch and size_bytes + len(entry.data) > BATCH_BYTES_MAX:
            yield batch
            batch = []
            size_bytes = 0
        batch.append(entry)
        size_bytes += len(entry.data)
    yield batch


def _merged(entries: Iterable[Entry], skipped: LocalKeys) -> tuple[WriteSet, dict[bytes, bytes | None]]:
    """Return one write set without the skipped records, and the last value of all changed records, skipped ones included.

    The value None stands for a deletion.
    """
    changes: dict[bytes, bytes | None] = {}
    time_ns = 0
    for entry in entries:
        write_set = WriteSet.decode(entry.data)
        changes.update(write_set.puts)
        changes.update(dict.fromkeys(write_set.deletes))
        time_ns = max(time_ns, write_set.time_ns)
    puts = [(key, value) for key, value in changes.items() if value is not None and key not in skipped]
    deletes = [key for key, value in changes.items() if value is None and key not in skipped]
    return WriteSet(time_ns, puts, deletes), changes
