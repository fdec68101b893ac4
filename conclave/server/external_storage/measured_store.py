"""Measures the calls to an external store."""

import time
from collections.abc import Awaitable
from typing import override

from conclave.cluster.external.stores.store import Change, Store
from conclave.telemetry.metrics import Metrics, Summary


class MeasuredStore(Store):
    """Passes every call on to a driver.

    Attributes:
        metrics: replaced by those of the node, which are created after its store.
    """

    def __init__(self, driver: Store) -> None:
        self.metrics = Metrics()
        self.has_history = driver.has_history
        self._driver = driver

    @override
    async def read(self, start: str, end: str, limit: int) -> list[tuple[str, bytes]]:
        return await self._timed(self._driver.read(start, end, limit), self.metrics.store_read)

    @override
    async def swap(self, change: Change) -> bool:
        return await self._timed(self._driver.swap(change), self.metrics.store_write)

    @override
    async def close(self) -> None:
        await self._driver.close()

    async def _timed[T](self, call: Awaitable[T], times: Summary) -> T:
        began_seconds = time.perf_counter()
        try:
            result = await call
        except BaseException:  # A call that takes too long is cancelled.
            self.metrics.store_failures.add()
            raise
        times.observe((time.perf_counter() - began_seconds) * 1e3)
        return result
