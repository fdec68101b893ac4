"""Reads and writes the records of an external store with a time limit, and remembers why the last call has failed.

`records.py` defines the records. The *head* describes the log, and every write to the log compares and replaces it. A *batch*
holds the entries of one write. A *checkpoint* is the whole state at one index, stored in numbered *chunks*.

A store reads only ranges of keys, and a range excludes its end. "!" sorts before every other visible character. So
`key + "!"` ends a range that holds only `key`, and starts the range after it.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Final, Literal

from msgspec import structs

from conclave.cluster.external import records
from conclave.cluster.external.records import (
    DATA_KEYS,
    HEAD_KEY,
    NODE_KEYS,
    ROW_OVERHEAD_BYTES,
    Batch,
    Checkpoint,
    Head,
)
from conclave.cluster.external.stores.store import Change, Store, StoreError
from conclave.storage.errors import Corrupt
from conclave.storage.snapshot.stream import Manifest, Pairs, Progress, advance

log = logging.getLogger(__name__)

PAGE_KEYS_MIN: Final = 4
PAGE_KEYS_MAX: Final = 128
PAGE_BYTES: Final = 4 << 20
"""The intended size of a page, the result of one read. Its number of keys follows from the previous page's largest value."""
RANGE_ENTRIES_MAX: Final = 2048
"""The widest range of the log in one read. etcd visits every key of a range, whatever the limit."""
NODES_MAX: Final = 256


class StoredLog:
    """Every method raises `StoreError` if the store fails, and `StorageError` if a record does not decode."""

    def __init__(self, store: Store, call_seconds: float) -> None:
        self.has_history = store.has_history
        self._store = store
        self._call_seconds = call_seconds
        self.on_fault: Callable[[], None] = lambda: None  # called after `fault` has changed
        self._faults = {"read": "", "write": ""}  # apart, because a full store can still be read

    @property
    def fault(self) -> str:
        """Why the last read or the last write has failed; empty if neither has."""
        return self._faults["read"] or self._faults["write"]

    def forget_failed_write(self) -> None:
        """End the fault of the last write, for a node that will make no further write that could end it."""
        self._note("write", "")

    async def has_data(self) -> bool:
        """Tell whether there is any batch or chunk."""
        return bool(await self._call("read", self._store.read(*DATA_KEYS, limit=1)))

    async def head(self) -> Head | None:
        """Return the head; None in an empty store."""
        found = await self._call("read", self._store.read(HEAD_KEY, HEAD_KEY + "!", limit=1))
        if not found:
            return None
        _, stored = found[0]
        return records.decode(stored, Head)

    async def swap(
        self,
        old: Head | None,
        new: Head,
        puts: Sequence[tuple[str, bytes]] = (),
        deleted: tuple[str, str] | None = None,
    ) -> Head | None:
        """Replace the head with `new`, whose `serial` is raised by one; `puts` and `deleted` are as in `Change`.

        Returns:
            The new head as it is stored; None if the store's head is no longer `old`, and so nothing has changed.
        """
        return await self.replace(old, structs.replace(new, serial=new.serial + 1), puts, deleted)

    async def replace(
        self,
        old: Head | None,
        new: Head,
        puts: Sequence[tuple[str, bytes]] = (),
        deleted: tuple[str, str] | None = None,
    ) -> Head | None:
        """Do the same as `swap`, but leave the `serial` of `new` as it is, so that a write can keep the head unchanged."""
        change = Change(HEAD_KEY, None if old is None else records.encode(old), records.encode(new), puts, deleted)
        return new if await self.change(change) else None

    async def append(
        self,
        old: Head,
        new: Head,
        batch: Batch,
        puts: Sequence[tuple[str, bytes]] = (),
        deleted: tuple[str, str] | None = None,
    ) -> Head | None:
        """Do the same as `swap`, and add a batch to the log unless it is empty."""
        assert batch.first_index == old.index + 1, "the log has no gaps"
        if batch.entries:
            stored = records.encode(batch)
            log_bytes = new.log_bytes + len(stored) + ROW_OVERHEAD_BYTES
            new = structs.replace(new, index=batch.last_index, log_bytes=log_bytes)
            puts = [*puts, (records.batch_key(batch.last_index), stored)]
        return await self.swap(old, new, puts, deleted)

    async def change(self, change: Change) -> bool:
        """Perform a change; see `Store.swap`."""
        return await self._call("write", self._store.swap(change))

    async def batches(self, first_index: int, last_index: int) -> AsyncIterator[Batch]:
        """Yield the stored batches that end within these indexes."""
        for start in range(first_index, last_index + 1, RANGE_ENTRIES_MAX):
            end = min(start + RANGE_ENTRIES_MAX, last_index + 1)
            async for _, stored in self._scan(records.batch_key(start), records.batch_key(end)):
                yield records.decode(stored, Batch)

    async def chunks(self, first: int, end: int) -> AsyncIterator[tuple[int, bytes]]:
        """Yield the stored chunks from one number up to, and without, another; each with its number."""
        async for key, chunk in self._scan(records.chunk_key(first), records.chunk_key(end)):
            yield records.number_in(key), chunk

    async def checkpoint(self, checkpoint: Checkpoint) -> AsyncIterator[tuple[Manifest, Pairs]]:
        """Yield the records of a checkpoint, chunk by chunk. They are valid only if the iteration ends without an error.

        Raises:
            Corrupt: a chunk is missing, or belongs to another checkpoint.
        """
        if not checkpoint.index:  # The store has no checkpoint yet.
            return
        progress = Progress()
        async for number, chunk in self.chunks(checkpoint.first_chunk, checkpoint.end_chunk):
            expected_number = checkpoint.first_chunk + progress.position.sequence
            if number != expected_number:
                break
            progress, pairs = advance(progress, chunk)
            if progress.manifest is None or progress.manifest.applied.index != checkpoint.index:
                break
            yield progress.manifest, pairs
        if not progress.is_complete:
            raise Corrupt("the store lacks a part of its checkpoint")

    async def registrations(self) -> dict[str, bytes]:
        """Return the nodes' records by key."""
        return dict(await self._call("read", self._store.read(*NODE_KEYS, NODES_MAX)))

    async def _scan(self, start: str, end: str) -> AsyncIterator[tuple[str, bytes]]:
        limit = PAGE_KEYS_MIN
        while True:
            page = await self._call("read", self._store.read(start, end, limit))
            for pair in page:
                yield pair
            if len(page) < limit:
                return
            largest_bytes = max(len(value) for _, value in page) or 1
            last_key, _ = page[-1]
            start = last_key + "!"
            limit = max(PAGE_KEYS_MIN, min(PAGE_KEYS_MAX, PAGE_BYTES // largest_bytes))

    async def _call[T](self, kind: Literal["read", "write"], call: Awaitable[T]) -> T:
        try:
            async with asyncio.timeout(self._call_seconds):
                result = await call
        except TimeoutError:
            self._note(kind, f"cannot {kind} the store: no response within {self._call_seconds:g} s")
            raise StoreError(self._faults[kind]) from None
        except StoreError as error:
            self._note(kind, f"cannot {kind} the store: {error}")
            raise
        self._note(kind, "")
        return result

    def _note(self, kind: str, fault: str) -> None:
        """Record the result of a read or a write; `fault` is empty after a success."""
        before = self.fault
        self._faults[kind] = fault
        if self.fault and not before:
            log.error("the store is unavailable", extra={"reason": fault})
        elif before and not self.fault:
            log.info("the store is available again")
        if self.fault != before:
            self.on_fault()
