"""Reading a long log from a store."""

from typing import override

import pytest

from conclave.cluster.external.log import RANGE_ENTRIES_MAX, StoredLog
from conclave.cluster.external.records import Batch, Term, batch_key, encode, number_in
from tests.support.fakes import on_loop
from tests.support.memory_store import MemoryStore


class WatchedStore(MemoryStore):
    """Notes the widest range of indexes that was read."""

    widest = 0

    @override
    async def read(self, start, end, limit):
        self.widest = max(self.widest, number_in(end) - number_in(start.rstrip("!")))
        return await super().read(start, end, limit)


@pytest.mark.parametrize("entries", [64, 17, 2 * RANGE_ENTRIES_MAX + 1])
@on_loop
async def test_a_long_log_is_read_in_narrow_ranges_with_each_batch_once(entries):
    store = WatchedStore()
    batches = [Batch(Term(), first, [b""] * entries) for first in range(1, 5 * RANGE_ENTRIES_MAX, entries)]
    store.values = {batch_key(batch.last_index): encode(batch) for batch in batches}

    found = [batch async for batch in StoredLog(store, 60).batches(1, batches[-2].last_index)]

    assert found == batches[:-1]
    assert store.widest <= RANGE_ENTRIES_MAX
