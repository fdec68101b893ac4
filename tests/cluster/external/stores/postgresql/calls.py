"""Calls to the driver for PostgreSQL, as its tests make them."""

import asyncio
import contextlib
import functools
import os
from pathlib import Path

import pytest
import uvloop

from conclave.cluster.external.stores.postgresql import PostgreSqlStore
from conclave.cluster.external.stores.store import Change, StoreError
from tests.support import loops
from tests.support.stores.postgresql import connection_url

FIRST = Change("head", None, b"1")
SECOND = Change("head", b"1", b"2")


def in_real_time(test):
    """Run a test in the loop that a node has."""

    async def with_cleanup(*arguments, **named):
        before = _sockets()
        await test(*arguments, **named)
        await loops.until(lambda: _sockets() <= before)  # After a rejected login, asyncpg closes TLS in the background.

    @functools.wraps(test)
    def run(*arguments, **named):
        uvloop.run(with_cleanup(*arguments, **named))

    return run


def _sockets():
    targets = {os.path.realpath(each) for each in Path("/proc/self/fd").iterdir()}
    return {each for each in targets if "socket:" in each}


def opened(url, **settings):
    return contextlib.aclosing(_Store(url, **settings))


def opened_as(server, login, **settings):
    return opened(connection_url(server.port, login=login), **settings)


class _Store(PostgreSqlStore):
    aclose = PostgreSqlStore.close

    async def everything(self):
        return dict(await self.read("", "~", 1000))


async def failure_of(url, **settings):
    """Return the error of a store's first call."""
    with pytest.raises(StoreError) as caught:
        async with opened(url, **settings) as store:
            await store.everything()
    return caught.value


async def until(server, query, result):
    """Wait until a query gives a result, while the driver's calls go on."""
    async with asyncio.timeout(60):
        while await asyncio.to_thread(server.ask, query) != result:
            pass
