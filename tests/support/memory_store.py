"""A store in memory, for tests of everything above the drivers."""

import asyncio
from typing import override

from conclave.cluster.external.stores.store import CHANGE_BYTES_MAX, Change, Store


class MemoryStore(Store):
    """Several nodes of one process can share it."""

    def __init__(self) -> None:
        self.values: dict[str, bytes] = {}

    @override
    async def read(self, start: str, end: str, limit: int) -> list[tuple[str, bytes]]:
        await asyncio.sleep(0)
        return self.find(start, end, limit)

    def find(self, start: str, end: str, limit: int) -> list[tuple[str, bytes]]:
        """Do the same as `read`, at once."""
        return sorted(pair for pair in self.values.items() if start <= pair[0] < end)[:limit]

    @override
    async def swap(self, change: Change) -> bool:
        await asyncio.sleep(0)
        return self.perform(change)

    def perform(self, change: Change) -> bool:
        """Do the same as `swap`, at once."""
        assert sum(len(value) for _, value in change.puts) <= CHANGE_BYTES_MAX, "a real store would reject it"
        if self.values.get(change.key) != change.old:
            return False
        if change.deleted is not None:
            start, end = change.deleted
            self.values = {key: value for key, value in self.values.items() if not start <= key < end}
        self.values.update(change.puts)
        if change.new is None:
            self.values.pop(change.key, None)
        else:
            self.values[change.key] = change.new
        return True

    @override
    async def close(self) -> None:
        """Do nothing: other nodes may still use it."""
