"""Imports the connection, roles and leases of a consul mount of Vault or OpenBao.

`ctx.source` has that server's records, with the roles below `policy/`. Each `ctx.item` block imports one object. If the block
fails, its writes are undone, the import's report names the object, and the import continues (`sdk/importing/importer.py`).
"""

from typing import override

from conclave.engines.consul.engine import TARGET, Token, WriteAccess, new_config
from conclave.engines.consul.roles import CLIENT, ROLES, Role
from conclave.providers.acl_client import checked_access
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease, Unsupported
from conclave.sdk.importing.external import noting_rejection


class ConsulImporter(Importer):
    known_paths = ("config/access", "policy/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config/access"):
            with ctx.item("config/access", "", record):  # Without a kind, the report does not count the object.
                # The source stores the connection with the field names of a write.
                config = new_config(convert_fields(WriteAccess, record.take(*WriteAccess.__struct_fields__)))
                ctx.storage.put("config/access", config)
                with noting_rejection(ctx, "config/access"):  # Unusable settings are reported, but stay imported.
                    checked_access(config.access)
        for name, record in ctx.source.records("policy/"):
            with ctx.item(f"roles/{name}", "consul_roles", record):
                ctx.storage.put(ROLES.path(name), _role(record))

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        internal = Record(lease.internal_data)
        response = Record(lease.data)
        if not internal.text("token"):
            raise Unsupported("it does not say which token it has", "delete the token in Consul yourself")
        token = Token(
            namespace=response.text("consul_namespace"),
            partition=response.text("partition"),
            role=internal.text("role"),
            id=internal.text("token"),
            is_legacy=not internal.text("version"),
        )
        return ImportedLease(token, TARGET)


def _role(record: Record) -> Role:
    return Role(
        token_type=record.text("token_type") or CLIENT,
        rules=record.text("policy").encode(),
        policies=record.texts("policies"),
        roles=record.texts("consul_roles"),
        service_identities=record.texts("service_identities"),
        node_identities=record.texts("node_identities"),
        is_local=record.flag("local"),
        namespace=record.text("consul_namespace"),
        partition=record.text("partition"),
        ttl_seconds=record.seconds("lease"),
        max_ttl_seconds=record.seconds("max_ttl"),
    )
