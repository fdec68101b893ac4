"""One connection to PostgreSQL, which runs statements and decides whether they have really succeeded.

PostgreSQL reports success in two cases that must count as failures here:

* A commit was waiting for a synchronous standby, and that wait was cancelled. A failover could lose the commit.
* A read ran on a server that is not writable, such as a standby, whose data may be outdated.

One failure is hidden from the caller instead: a statement that was rolled back by a serialization failure is repeated.
"""

import asyncio
import contextlib
from typing import Final

import asyncpg
from asyncpg.prepared_stmt import PreparedStatement

from conclave.cluster.external.stores.postgresql import failures
from conclave.cluster.external.stores.postgresql.statements import Statement
from conclave.cluster.external.stores.store import StoreError

CONFLICT_PAUSES_SECONDS: Final = (0, 0, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5)
"""The pause before each further attempt after a serialization failure."""
STATEMENTS_MAX: Final = 32
"""Limit of the prepared statements that a session keeps; a node uses about ten."""


class Session:
    """A connection to a primary whose table has been checked.

    Args:
        connection: without a statement cache.
        host: the position of its server among the hosts of the connection URL.
        table: quoted, and with its schema.
    """

    def __init__(self, connection: asyncpg.Connection, host: int, table: str) -> None:
        self.host = host
        self._connection = connection
        self._table = table
        self._described: dict[str, PreparedStatement] = {}  # by template
        self._is_unconfirmed = False  # `_notice_received` sets it while a statement runs
        connection.add_log_listener(self._notice_received)

    @property
    def is_open(self) -> bool:
        """Whether neither side has closed it."""
        return not self._connection.is_closed()

    def close(self) -> None:
        """Close it at once. No cancel request is sent: that would publish a commit which still waits for a standby."""
        self._connection.terminate()

    async def run(self, statement: Statement) -> list[asyncpg.Record]:
        """Return the rows of a statement, once it is committed. After any exception, close the session.

        Raises:
            StoreError: the server is not writable, or no standby has confirmed the commit.
        """
        rows = await self._fetch_despite_conflicts(statement)
        if self._is_unconfirmed:
            raise StoreError("the wait for the synchronous standby was cancelled")
        if rows and rows[-1][0] is None:  # `statements.read` adds a null row on a server that is not writable.
            raise StoreError(failures.READ_ONLY)
        return rows

    async def _fetch_despite_conflicts(self, statement: Statement) -> list[asyncpg.Record]:
        """Run a statement, and repeat it after a serialization failure.

        A single statement cannot choose its isolation level. If the server's default is above read committed, concurrent
        changes cause such failures. The statement was then rolled back for certain, so repeating it is safe.
        """
        for pause_seconds in CONFLICT_PAUSES_SECONDS:
            with contextlib.suppress(asyncpg.SerializationError):
                return await self._fetch(statement)
            await asyncio.sleep(pause_seconds)
        return await self._fetch(statement)

    async def _fetch(self, statement: Statement) -> list[asyncpg.Record]:
        described = self._described.get(statement.template)
        if described is None:
            if len(self._described) >= STATEMENTS_MAX:
                self._described.clear()
            # The statement has no name, so the server does not keep it. asyncpg keeps its description, which is the types of
            # its parameters and columns, and sends its text with each execution.
            described = await self._connection.prepare(statement.template.format(table=self._table), name="")
            self._described[statement.template] = described
        rows: list[asyncpg.Record] = await described.fetch(*statement.arguments)
        return rows

    def _notice_received(self, _connection: object, notice: asyncpg.PostgresLogMessage) -> None:
        """PostgreSQL reports a cancelled wait for a standby as success, after a warning in the server's language."""
        if notice.server_source_filename == "syncrep.c" or "synchronous replication" in notice.message:
            self._is_unconfirmed = True
