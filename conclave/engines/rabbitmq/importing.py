"""Imports the connection, roles and leases of a rabbitmq mount of Vault or OpenBao.

`ctx.source` has that server's records. Each `ctx.item` block imports one object, and the import's report counts it under the
kind in the second argument, unless that is empty. If the block fails, its writes are undone, the report names the object, and
the import continues (`sdk/importing/importer.py`).
"""

from typing import override

import msgspec

from conclave.engines.rabbitmq.engine import (
    ROLES,
    Account,
    Connection,
    LeaseTimes,
    Rights,
    Role,
    TopicRights,
    check_template,
)
from conclave.sdk.connectors.http_client import check_address
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease
from conclave.sdk.importing.external import noting_rejection


class RabbitMqImporter(Importer):
    known_paths = ("config/connection", "config/lease", "role/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if connection := ctx.source.record("config/connection"):
            with ctx.item("config/connection", "", connection):
                _import_connection(ctx, connection)
        if times := ctx.source.record("config/lease"):
            with ctx.item("config/lease", "", times):
                ctx.storage.put("config/lease", LeaseTimes(times.seconds("ttl"), times.seconds("max_ttl")))
        for name, record in ctx.source.records("role/"):
            with ctx.item(f"roles/{name}", "rabbitmq_roles", record):
                vhosts = msgspec.convert(record.get("vhosts") or {}, dict[str, Rights])
                topics = msgspec.convert(record.get("vhost_topics") or {}, dict[str, dict[str, TopicRights]])
                ctx.storage.put(ROLES.path(name), Role(record.text("tags"), vhosts, topics))

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        return ImportedLease(Account(Record(lease.internal_data).text("username")), target="broker")


def _import_connection(ctx: ImportContext, record: Record) -> None:
    connection = Connection(
        address=check_address(record.text("connection_uri"), "connection_uri"),
        username=record.text("username"),
        password=record.text("password"),
        password_policy=record.text("password_policy"),
        username_template=record.text("username_template"),
    )
    ctx.storage.put("config/connection", connection)
    if connection.username_template:
        with noting_rejection(ctx, "config/connection"):  # An invalid template is reported, but the connection stays.
            check_template(ctx, connection.username_template)
