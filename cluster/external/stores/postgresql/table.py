"""The PostgreSQL table with the store's keys and values: its name, its creation, and the checks before a connection uses it.

Other tables are neither read nor changed. Those of a Vault are recognised by their columns, in the catalog.
"""

import contextlib
import logging
from typing import Final

import asyncpg

from conclave.cluster.external.stores.postgresql import failures
from conclave.cluster.external.stores.postgresql.statements import LOCK_TIMEOUT
from conclave.cluster.external.stores.store import StoreError, StoreMisconfigured

log = logging.getLogger(__name__)

DEFAULT_NAME: Final = "conclave_store"
SUFFIX: Final = "_conclave"
NAME_BYTES_MAX: Final = 63
"""PostgreSQL cuts longer names, which could make ours that of another table."""

# Each write of the leader replaces the row `head` (docs/internals/external-stores.md). `fillfactor` leaves free space, so the
# new versions of that row stay in its page, where they need no vacuum. `STORAGE EXTERNAL` turns compression off, because
# ciphertext does not compress.
DEFINITION: Final = """\
CREATE TABLE {table} (key text COLLATE "C" PRIMARY KEY, value bytea NOT NULL) WITH (
    fillfactor = 70,
    autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 500,
    toast.autovacuum_vacuum_scale_factor = 0.02, toast.autovacuum_vacuum_threshold = 500
);
ALTER TABLE {table} ALTER value SET STORAGE EXTERNAL;
"""
_LIMIT_WAITS: Final = f"SET LOCAL lock_timeout = '{LOCK_TIMEOUT}';"
# Describes the server, and the table whose name is $1. The LEFT JOIN gives one row even if the table is missing; `schema` is
# NULL then. `has_shape` means an ordinary table without row security, with exactly the columns and primary key of DEFINITION.
_INSPECT: Final = """
SELECT pg_is_in_recovery() AS is_standby, current_setting('transaction_read_only')::boolean AS is_read_only,
    relnamespace::regnamespace::text AS schema,
    relkind = 'r' AND NOT relrowsecurity AND ARRAY['key text "C"', 'value bytea -'] = ARRAY(
        SELECT concat_ws(' ', attname, atttypid::regtype, coalesce(quote_ident(collname), '-'))
        FROM pg_attribute LEFT JOIN pg_collation ON pg_collation.oid = attcollation
        WHERE attrelid = own.oid AND attnum > 0 AND NOT attisdropped ORDER BY attname
    ) AND EXISTS (
        SELECT FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0]
        WHERE indrelid = own.oid AND indisprimary AND indnatts = 1 AND attname = 'key'
    ) AS has_shape,
    relpersistence = 'p' AS is_logged,
    (SELECT bool_and(has_table_privilege(own.oid, needed)) FROM unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) AS needed)
        AS has_privileges
FROM (SELECT) AS server LEFT JOIN pg_class AS own ON own.oid = to_regclass($1::text)
"""
# Finds the causes for warnings: a server without fsync, and tables with the four columns of Vault's PostgreSQL storage.
_SURROUNDINGS: Final = """
SELECT current_setting('fsync')::boolean AS has_fsync, (
    SELECT string_agg(relname, ', ' ORDER BY relname) FROM pg_class
    WHERE relkind = 'r' AND pg_table_is_visible(oid) AND oid IN (
        SELECT attrelid FROM pg_attribute WHERE attname IN ('parent_path', 'path', 'key', 'value')
        GROUP BY attrelid HAVING count(*) = 4
    )
) AS vault_tables
"""


def own_name(configured: str) -> str:
    """Return the table's name for the configuration's key `table`.

    The name differs from the key's value, so that Conclave can use a Vault's configuration beside that Vault's table.

    Raises:
        StoreMisconfigured: PostgreSQL cannot have a table of that name.
    """
    name = DEFAULT_NAME if configured in ("", "vault_kv_store") else configured + SUFFIX
    if not name.isprintable() or len(name.encode()) > NAME_BYTES_MAX:
        raise StoreMisconfigured(f"table must be a printable name of at most {NAME_BYTES_MAX - len(SUFFIX)} bytes")
    return name


class Table:
    """The table of one store, in the first schema of the search path that has it."""

    def __init__(self, configured: str, *, may_create: bool) -> None:
        self._name = '"' + own_name(configured).replace('"', '""') + '"'
        self._may_create = may_create
        self._was_seen = False  # whether `open` has succeeded for any connection

    async def open(self, connection: asyncpg.Connection) -> str:
        """Check the server and the table, which is created if it is missing; return its quoted name with the schema.

        Raises:
            StoreMisconfigured: the table cannot be created or used.
            StoreError: the server is not writable.
        """
        # This is read before the wait. If another connection creates the table meanwhile, it must not count as gone.
        was_seen = self._was_seen
        found = await self._inspect(connection)
        if found["schema"] is None:
            if was_seen:  # A restore of the database may have dropped the table, and would fail if a new one existed.
                raise StoreMisconfigured(failures.TABLE_GONE)
            await self._create(connection)
            found = await self._inspect(connection)
        self._check(found)
        name = f"{found['schema']}.{self._name}"
        # A write takes this lock before its own `lock_timeout` applies. So if somebody else has locked the table, the write
        # waits on the server without a limit, even after this node has closed its connection. The following calls open new
        # connections. They wait here instead, with a limit, so that they do not use up the server's connections.
        await connection.execute(f"{_LIMIT_WAITS} LOCK TABLE {name} IN ROW EXCLUSIVE MODE")
        if not self._was_seen:
            (surroundings,) = await connection.fetch(_SURROUNDINGS)
            self._warn_once(surroundings)
        return name

    async def _inspect(self, connection: asyncpg.Connection) -> asyncpg.Record:
        (found,) = await connection.fetch(_INSPECT, self._name)
        if found["is_standby"]:
            raise StoreError("the server is a standby")
        if found["is_read_only"]:
            raise StoreError(failures.READ_ONLY)
        return found

    async def _create(self, connection: asyncpg.Connection) -> None:
        if not self._may_create:
            raise StoreMisconfigured(f"the table {self._name} does not exist, and skip_create_table is set")
        # Which of these errors the slower of two nodes gets depends on how far the other one is.
        lost_race = (asyncpg.DuplicateTableError, asyncpg.DuplicateObjectError, asyncpg.UniqueViolationError)
        try:
            with contextlib.suppress(*lost_race):
                await connection.execute(_LIMIT_WAITS + DEFINITION.format(table=self._name))
        except asyncpg.InsufficientPrivilegeError, asyncpg.InvalidSchemaNameError:
            raise StoreMisconfigured(
                f"the table {self._name} does not exist, and the user may not create it; grant CREATE on a schema in "
                "the user's search_path, or create the table"
            ) from None

    def _check(self, found: asyncpg.Record) -> None:
        if not found["has_shape"]:
            raise StoreMisconfigured(
                f'the table {self._name} is not Conclave\'s: it must have only the columns key (text COLLATE "C", the '
                "primary key) and value (bytea), and no row security; set table to another name"
            )
        if not found["is_logged"]:
            raise StoreMisconfigured(f"the table {self._name} is unlogged, so a crash would empty it; set it to LOGGED")
        if not found["has_privileges"]:
            raise StoreMisconfigured(f"the user needs SELECT, INSERT, UPDATE and DELETE on the table {self._name}")

    def _warn_once(self, surroundings: asyncpg.Record) -> None:
        if self._was_seen:
            return
        self._was_seen = True
        if surroundings["vault_tables"]:
            log.warning(
                "the database holds a Vault's table, which Conclave neither reads nor changes; "
                "to copy its data, see `conclave operator import`",
                extra={"vault_table": surroundings["vault_tables"], "table": self._name},
            )
        if not surroundings["has_fsync"]:
            log.warning("PostgreSQL runs with fsync = off: a crash of its machine can lose or corrupt the data")
