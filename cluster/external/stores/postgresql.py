"""The driver for PostgreSQL: one table of keys and values. Each call is one statement, so no lock outlasts it."""

import asyncpg
from typing_extensions import override

from conclave.cluster.external.stores.store import Change, Store, StoreError

_CREATE = 'CREATE TABLE IF NOT EXISTS conclave_store (key text COLLATE "C" PRIMARY KEY, value bytea NOT NULL)'
_READ = "SELECT key, value FROM conclave_store WHERE key >= $1 AND key < $2 ORDER BY key LIMIT $3"
_SWAP = """
WITH created AS (
    INSERT INTO conclave_store SELECT $1, $3 WHERE $2::bytea IS NULL AND $3::bytea IS NOT NULL
    ON CONFLICT DO NOTHING RETURNING 1
), replaced AS (
    UPDATE conclave_store SET value = $3 WHERE key = $1 AND value = $2 AND $3 IS NOT NULL RETURNING 1
), removed AS (
    DELETE FROM conclave_store WHERE key = $1 AND value = $2 AND $3 IS NULL RETURNING 1
), fence AS (
    TABLE created UNION ALL TABLE replaced UNION ALL TABLE removed
), puts AS (
    INSERT INTO conclave_store SELECT * FROM unnest($4::text[], $5::bytea[]) WHERE EXISTS (TABLE fence)
    ON CONFLICT (key) DO UPDATE SET value = excluded.value
), deletes AS (
    DELETE FROM conclave_store WHERE key >= $6 AND key < $7 AND EXISTS (TABLE fence)
)
SELECT EXISTS (TABLE fence)
"""


class PostgreSqlStore(Store):
    def __init__(self, url: str) -> None:
        self._url = url
        self._idle: list[asyncpg.Connection] = []

    @override
    async def read(self, start: str, end: str, limit: int) -> list[tuple[str, bytes]]:
        return [(row[0], row[1]) for row in await self._fetch(_READ, start, end, limit)]

    @override
    async def swap(self, change: Change) -> bool:
        keys, values = [key for key, _ in change.puts], [value for _, value in change.puts]
        rows = await self._fetch(_SWAP, change.key, change.old, change.new, keys, values, *(change.deleted or ("", "")))
        return bool(rows[0][0])

    @override
    async def close(self) -> None:
        while self._idle:
            self._idle.pop().terminate()

    async def _fetch(self, statement: str, *arguments: object) -> list[asyncpg.Record]:
        connection = self._idle.pop() if self._idle else None
        try:
            if connection is None:
                connection = await asyncpg.connect(self._url)
                await connection.execute(_CREATE)
            rows: list[asyncpg.Record] = await connection.fetch(statement, *arguments)
        except BaseException as error:
            if connection is not None:
                connection.terminate()
            await self.close()
            if isinstance(error, OSError | asyncpg.PostgresError | asyncpg.InterfaceError):
                raise StoreError(str(error)) from error
            raise
        self._idle.append(connection)
        return rows
