"""The driver for PostgreSQL: one table of keys and values. Start with `driver.py`.

* Each call is one statement and one round trip. No lock or setting outlasts it, so a pooler may be in between.
* Only a writable primary is used, also for reads.
* A change counts once it is on the primary's disk and on its synchronous standbys, whatever the server's defaults are.
* Messages name no user or host, because `sys/health` shows them.
"""

from conclave.cluster.external.stores.postgresql.driver import PostgreSqlStore

__all__ = ["PostgreSqlStore"]
