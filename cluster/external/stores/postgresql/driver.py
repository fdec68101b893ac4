"""The external store on PostgreSQL: its two calls, `read` and `swap`, and the pool of connections that they reuse.

Each call runs one statement (`statements.py`) on a `Session`, which is one connection. The URL may name several hosts, and
`hosts.py` finds the primary among them. A host on which a call has failed may be a deposed primary. So after a failure, all
idle connections are closed, and the next call connects again and tries that host last.
"""

import asyncio
from typing import Final, override

import asyncpg

from conclave.cluster.external.stores.postgresql import failures, statements
from conclave.cluster.external.stores.postgresql.hosts import Hosts, address_of
from conclave.cluster.external.stores.postgresql.session import Session
from conclave.cluster.external.stores.postgresql.table import Table
from conclave.cluster.external.stores.store import Change, Store, StoreError

CONNECTIONS_MAX: Final = 128
IDLE_CONNECTIONS_MAX: Final = 4


class PostgreSqlStore(Store):
    """A table in PostgreSQL. The first call connects.

    Args:
        url: a URL or keywords of libpq; the `PG…` variables supply what it lacks.
        table: the key `table` of the configuration; see `table.own_name`.

    Raises:
        StoreMisconfigured: the URL or the table's name is invalid.
    """

    def __init__(
        self,
        url: str,
        *,
        table: str = "",
        may_create_table: bool = True,
        connections_max: int = CONNECTIONS_MAX,
        idle_connections_max: int = IDLE_CONNECTIONS_MAX,
    ) -> None:
        self._hosts = Hosts(address_of(url), Table(table, may_create=may_create_table))
        self._permits = asyncio.Semaphore(connections_max)
        self._idle_max = idle_connections_max
        self._idle: list[Session] = []
        # This rises each time the idle connections are closed. A connection that was busy at that moment must not be
        # reused either, so its call closes it when it finds a new generation.
        self._generation = 0

    @override
    async def read(self, start: str, end: str, limit: int) -> list[tuple[str, bytes]]:
        return [(key, value) for key, value in await self._run(statements.read(start, end, limit))]

    @override
    async def swap(self, change: Change) -> bool:
        return bool(await self._run(statements.swap(change)))

    @override
    async def close(self) -> None:
        self._close_idle()

    async def _run(self, statement: statements.Statement) -> list[asyncpg.Record]:
        async with self._permits:
            generation = self._generation
            session = self._take_idle() or await self._hosts.connect()
            try:
                rows = await session.run(statement)
            except BaseException as error:  # This includes a cancellation, which is raised again unchanged.
                session.close()
                self._hosts.try_last(session.host)
                self._close_idle()
                if isinstance(error, Exception) and not isinstance(error, StoreError):
                    raise failures.explain(error) from None
                raise
            if generation == self._generation and len(self._idle) < self._idle_max:
                self._idle.append(session)
            else:
                session.close()
            return rows

    def _take_idle(self) -> Session | None:
        while self._idle:
            session = self._idle.pop()
            if session.is_open and session.host == self._hosts.preferred:
                return session
            session.close()
        return None

    def _close_idle(self) -> None:
        self._generation += 1
        while self._idle:
            self._idle.pop().close()
