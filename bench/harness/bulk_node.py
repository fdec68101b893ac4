"""`python -m bench.harness.bulk_node server …`: a node whose database engine can also create leases in bulk.

A million requests for credentials take half an hour. A write to `creds/NAME` stores the same records for many leases in one
entry, without accounts in the database. Everything else is the real server.
"""

import sys
from typing import Final

from conclave.cli.main import main
from conclave.crypto.primitives import new_base62
from conclave.engines import REGISTRY
from conclave.engines.database.engine import Database
from conclave.engines.database.records import Account, Role
from conclave.sdk.engine import MountContext, Response, operation

LEASES_AT_ONCE: Final = 250


class BulkDatabase(Database):
    """The database engine, with one more operation."""

    @operation("creds/{name}", update=True)
    def create_leases(self, ctx: MountContext, name: str) -> Response:
        """Create leases of a role, with account names of the usual length."""
        role = ctx.storage.get(f"role/{name}", Role)
        assert role is not None, "the benchmark writes the role first"
        for _ in range(LEASES_AT_ONCE):
            account = Account(
                role.db_name, f"v-root-{name}-{new_base62(ctx.random, 20)}-{ctx.now_ns // 10**9}", name, []
            )
            ctx.lease(account, ttl_seconds=role.default_ttl, max_ttl_seconds=role.max_ttl, target=role.db_name)
        return Response()


if __name__ == "__main__":
    REGISTRY[Database.type] = BulkDatabase
    sys.exit(main())
