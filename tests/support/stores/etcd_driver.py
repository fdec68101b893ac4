"""Helpers for tests of the etcd driver."""

import asyncio
import contextlib

from conclave.cluster.external.stores.etcd import EtcdSettings, EtcdStore
from conclave.cluster.external.stores.store import Change, StoreError


@contextlib.asynccontextmanager
async def driver(*urls, report=lambda _: None, **settings):
    """Yield a driver, and close it."""
    store = EtcdStore(EtcdSettings(endpoints=urls, **settings), report)
    try:
        yield store
    finally:
        await store.close()


async def everything(store):
    return dict(await store.read("", "~", 1000))


async def put(store, value, key="head"):
    """Set a key, whatever its value is."""
    old = dict(await store.read(key, key + "!", 1)).get(key)
    assert await store.swap(Change(key, old, value))


async def eventually(call):
    """Repeat a call with a time limit, as a node does, until it succeeds."""
    async with asyncio.timeout(60):
        while True:
            with contextlib.suppress(StoreError, TimeoutError):
                async with asyncio.timeout(3):
                    return await call()
            await asyncio.sleep(0.05)
