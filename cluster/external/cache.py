"""Keeps a node's state up to date: from the store's checkpoint and log, and from the batches that the leader sends.

With an external store, a node's state is only a cache of that store. The store holds the log in *batches* of entries, a
*checkpoint* (a copy of the state at one index), and the *head*, a record that says where the log ends (`records.py`).

The leader also sends committed batches directly (`offer`). Such a batch is *early* if entries before it are still missing.
It then waits until `catch_up` has read these from the store.

Rules enforced here:

* Entries are applied in order, once, and only if they are committed.
* All applied entries belong to one history: the log of one cluster id, with the same term at each index. A store that was
  restored from a backup may have other entries at these indexes, so `replica.py` checks each head (`history.py`).
* A repair builds the new state beside the corrupt one, up to the same entry. So the keys of an unsealed node still open it.
"""

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable
from itertools import chain
from typing import Final

from conclave.cluster.external.log import StoredLog
from conclave.cluster.external.records import Batch, Checkpoint, Head, Term
from conclave.cluster.replica import StateMachine
from conclave.cluster.replication.snapshot_install import READER_POLL_SECONDS
from conclave.cluster.waiting import to_the_end
from conclave.storage.errors import Corrupt, SnapshotMismatch
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.store import Applied, StateInstaller, StateStore

log = logging.getLogger(__name__)

EARLY_BATCHES_MAX: Final = 32
"""Batches from the leader that wait while earlier ones are read from the store."""
LOADED_BYTES: Final = 8 << 20
"""Records of a checkpoint that are written to the state at once."""
REPLAYED_BYTES: Final = 32 << 20
"""Applied entries stay in memory until they are flushed. So a replay is at most twice this far ahead of the flush."""
FLUSH_SECONDS_MAX: Final = 5.0
"""How long a replay waits for a flush. A node whose disk is full goes on, and reports the fault."""
_NO_PROGRESS: Final = b""
"""An installer can store its progress, to resume an interrupted installation. This module always starts again instead."""


class Outdated(Exception):
    """The store has changed while it was read; start again with its head."""


class Cache:
    """The applied state of one node.

    Args:
        applied: called after entries were applied.

    Attributes:
        cluster_id: of the applied entries; empty without any.
        term: of the last applied entry; None if that is unknown.
    """

    def __init__(
        self, stored: StoredLog, machine: StateMachine, state: StateStore, applied: Callable[[], None]
    ) -> None:
        self.cluster_id = ""
        self.term: Term | None = None
        self._stored = stored
        self._machine = machine
        self._state = state
        self._applied = applied
        self._early: deque[tuple[Head, Batch]] = deque(maxlen=EARLY_BATCHES_MAX)
        # While the state is being replaced, the leader's batches only wait in `_early`.
        self._is_loading = False

    @property
    def index(self) -> int:
        """The index of the last applied entry."""
        index, _term = self._machine.applied
        return index

    def offer(self, head: Head, batch: Batch) -> None:
        """Apply a batch that was committed with a head, at once or when the entries before it have been applied."""
        if batch.entries:
            self._early.append((head, batch))
            self._apply_early()

    async def catch_up(self, head: Head, index: int) -> None:
        """Apply the entries of a head's history up to a committed index.

        Raises:
            Outdated: the store has moved on.
            StoreError: it has failed.
            StorageError: its records are damaged, or the state cannot be written.
        """
        is_behind_log = self.index < head.trimmed_index  # The store has deleted the entries that come next.
        is_empty = self.index == 0
        if is_behind_log or (is_empty and head.checkpoint.index > 0):
            await self._replace(head)
        if self.index < index:
            await self._replay(head, index)
        self._apply_early()
        if self.index < index:
            missing = self.index + 1
            await self._check_current(head)  # The gap is no damage if the store has changed since this head was read.
            raise Corrupt(f"the store lacks entry {missing} of the log")

    async def clear(self) -> None:
        """Drop the state."""
        await self._replace(Head(cluster_id="", version=0, authority=b""))  # Its checkpoint has no records.

    async def _replay(self, head: Head, index: int) -> None:
        """Apply the stored batches up to an index, or to the first gap."""
        # After each portion of `REPLAYED_BYTES`, this waits until the previous portion is flushed. So one portion can be
        # flushed while the next one is applied.
        size_bytes = 0
        previous_portion_end = 0
        async for batch in self._stored.batches(self.index + 1, index):
            # Stop at a gap, or at a batch that is not part of the head's history. `catch_up` then finds out why.
            if batch.first_index > self.index + 1 or not head.includes(batch.last_index, batch.term):
                return
            self.apply(head, batch)
            size_bytes += sum(map(len, batch.entries))
            if size_bytes >= REPLAYED_BYTES:
                await self._until_flushed(previous_portion_end)
                size_bytes = 0
                previous_portion_end = self.index
            await asyncio.sleep(0)  # A long log must not block requests.

    async def _until_flushed(self, index: int) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_SECONDS_MAX):
                while self._state.applied_record.index < index:  # noqa: ASYNC110  # flushes have no event
                    await asyncio.sleep(READER_POLL_SECONDS)

    def _apply_early(self) -> None:
        while self._early and not self._is_loading:
            head, batch = self._early[0]
            if batch.first_index > self.index + 1:  # The entries before it must come from the store.
                return
            self._early.popleft()
            # A batch from a history that lacks this node's last applied entry is dropped.
            if head.includes(self.index, self.term):
                self.apply(head, batch)

    def apply(self, head: Head, batch: Batch) -> None:
        """Apply those entries of a committed batch that are new."""
        assert batch.first_index <= self.index + 1, "entries are applied in order"
        if batch.last_index <= self.index:
            return
        apply = self._machine.apply
        term = batch.term.number
        first = self.index + 1
        try:
            for index, data in enumerate(batch.entries[first - batch.first_index :], first):
                apply(index, term, data)
        finally:
            # Even if an entry has failed, `term` must be that of the last applied one. Otherwise the next head would not
            # include that pair of index and term, which looks like a loss of data in the store.
            if self.index >= first:
                self.cluster_id = head.cluster_id
                self.term = batch.term
        self._applied()

    async def _check_current(self, head: Head) -> None:
        """Raise `Outdated` if the records that a head names may be gone from the store."""
        now = await self._stored.head()
        if now is None or now.cluster_id != head.cluster_id or not now.includes(head.index, head.term_at(head.index)):
            raise Outdated
        if now.checkpoint != head.checkpoint or now.trimmed_index != head.trimmed_index:
            raise Outdated

    # -- repairs --

    async def repair(self) -> None:
        """Replace a corrupt state by the store's, on a node that does not lead; raises like `catch_up`."""
        log.info("repairing the state", extra={"source": "the store", "index": self.index})
        self._is_loading = True  # first, so that the head includes every applied entry
        try:
            head = await self._stored.head()
            if head is None or head.cluster_id != self.cluster_id or not head.includes(self.index, self.term):
                raise Outdated
            await self._replace(head, index_min=self.index)
        finally:
            self._is_loading = False
        log.info("repaired the state", extra={"source": "the store", "index": self.index})

    async def _extend_installed(self, head: Head, index: int) -> None:
        """Bring the checkpoint that `_fetch` has stored up to an index, before it replaces the state in use."""
        with contextlib.ExitStack() as stack:
            # If this task is cancelled, `to_the_end` waits for the thread, but drops its result. So the thread itself puts
            # the state on the stack, which closes it.
            state = await to_the_end(
                asyncio.to_thread(lambda: stack.enter_context(contextlib.closing(self._state.open_installed())))
            )
            # This overlay only fills the new state, so it need not remember the responses of forwarded requests.
            overlay = Overlay(state, keeps_outcomes=False)
            async for batch in self._stored.batches(overlay.applied_index + 1, index):
                first = overlay.applied_index + 1
                if batch.first_index > first or not head.includes(batch.last_index, batch.term):
                    break
                for number, data in enumerate(batch.entries[first - batch.first_index :], first):
                    overlay.apply(number, batch.term.number, data)
                if overlay.pending_bytes >= LOADED_BYTES:
                    await _flush(overlay)
                else:
                    await asyncio.sleep(0)  # A long log must not block requests.
            if overlay.applied_index < index:
                raise Corrupt(f"the store lacks entry {overlay.applied_index + 1} of the log")
            await _flush(overlay)

    # -- checkpoints --

    async def _replace(self, head: Head, index_min: int = 0) -> None:
        """Replace the state by a head's checkpoint. If that ends before `index_min`, the entries up to there are added."""
        checkpoint = head.checkpoint
        log.info("loading the state", extra={"index": checkpoint.index, "size_bytes": checkpoint.size_bytes})
        self._is_loading = True
        try:
            with contextlib.closing(self._state.open_installer()) as installer:
                await self._fetch(checkpoint, installer)
            if checkpoint.index < index_min:
                await self._extend_installed(head, index_min)
            # A failed installation may leave the old state or the new one, so the term is unknown until it has succeeded.
            self.term = None
            await self._install()
        except Corrupt, SnapshotMismatch:
            # The checkpoint need not be damaged. The store's chunks are deleted when a newer checkpoint replaces them, and
            # overwritten if their head was never committed. In these cases, this call raises `Outdated` instead.
            await self._check_current(head)
            raise
        finally:
            self._is_loading = False
        self.cluster_id, self.term = head.cluster_id, head.term_at(self.index)
        self._applied()

    async def _fetch(self, checkpoint: Checkpoint, installer: StateInstaller) -> None:
        """Give a checkpoint's records to an installer; raise `Corrupt` if chunks are missing or damaged."""
        await _in_thread(installer.start, _NO_PROGRESS)
        applied = Applied()
        records = []
        size_bytes = 0
        async for manifest, pairs in self._stored.checkpoint(checkpoint):
            applied = manifest.applied
            records += pairs
            size_bytes += sum(map(len, chain.from_iterable(pairs)))
            if size_bytes >= LOADED_BYTES:
                await _in_thread(installer.put, records, _NO_PROGRESS)
                records = []
                size_bytes = 0
        await _in_thread(installer.put, records, _NO_PROGRESS)
        await _in_thread(installer.complete, applied, _NO_PROGRESS)

    async def _install(self) -> None:
        # The machine finishes its writes to the old state, and starts no new ones until `state_replaced`.
        await self._machine.prepare_replacement()
        while self._state.has_readers:  # noqa: ASYNC110  # readers live in other threads, and have no event
            await asyncio.sleep(READER_POLL_SECONDS)
        try:
            self._state.install()
        finally:
            self._machine.state_replaced()


async def _flush(overlay: Overlay) -> None:
    if job := overlay.begin_flush():
        await _in_thread(job.run)
        overlay.finish_flush(job)


async def _in_thread(work: Callable[..., None], *arguments: object) -> None:
    await to_the_end(asyncio.to_thread(work, *arguments))
