"""`python -m bench.bulk_node server …`: a node whose database engine can also create leases in bulk.

A million requests for credentials take half an hour. A write to `creds/NAME` stores the same records for many leases in one
entry, without accounts in the database. Everything else is the real server.
"""

import sys
from typing import Final

from conclave.cli.main import main
from conclave.core.contract import MountContext, Response, operation
from conclave.core.crypto import new_base62
from conclave.engines import REGISTRY
from conclave.engines.database import Database
from conclave.engines.database.records import Account

LEASES_AT_ONCE: Final = 250


class BulkDatabase(Database):
    """The database engine, with one more operation."""

    @operation("creds/{name}", update=True)
    def create_leases(self, ctx: MountContext, name: str) -> Response:
        """Create leases of the connection `pg`, with account names of the usual length."""
        for _ in range(LEASES_AT_ONCE):
            account = Account("pg", f"v-root-{name}-{new_base62(ctx.random, 20)}-{ctx.now_ns // 10**9}", name, [])
            ctx.lease(account, ttl_seconds=12 * 3600, max_ttl_seconds=24 * 3600, target="pg")
        return Response()


if __name__ == "__main__":
    REGISTRY[Database.type] = BulkDatabase
    sys.exit(main())
