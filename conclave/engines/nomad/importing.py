"""Imports the connection, roles and leases of a nomad mount of Vault or OpenBao.

`ctx.source` has that server's records. Each `ctx.item` block imports one object, and the import's report counts it under the
kind in the second argument, unless that is empty. If the block fails, its writes are undone, the report names the object, and
the import continues (`sdk/importing/importer.py`).
"""

from typing import override

from conclave.engines.nomad.engine import ROLES, TARGET, LeaseTimes, Role, WriteAccess, changed_config
from conclave.engines.nomad.tokens import Token
from conclave.providers.acl_client import checked_access
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease, Unsupported
from conclave.sdk.importing.external import noting_rejection


class NomadImporter(Importer):
    known_paths = ("config/access", "config/lease", "role/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config/access"):
            with ctx.item("config/access", "", record):
                _import_access(ctx, record)
        if times := ctx.source.record("config/lease"):
            with ctx.item("config/lease", "", times):
                ctx.storage.put("config/lease", LeaseTimes(times.seconds("ttl"), times.seconds("max_ttl")))
        for name, record in ctx.source.records("role/"):
            with ctx.item(f"role/{name}", "nomad_roles", record):
                policies = None if record.get("policies") is None else record.texts("policies")
                role = Role(type=record.text("type"), policies=policies, is_global=record.flag("global"))
                ctx.storage.put(ROLES.path(name), role)

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        accessor = Record(lease.internal_data).text("accessor_id")
        if not accessor:
            raise Unsupported("it does not say which token it has", "delete the token in Nomad yourself")
        return ImportedLease(Token(name="", accessor=accessor), TARGET)


def _import_access(ctx: ImportContext, record: Record) -> None:
    # The source stores the connection with the field names of a write, so it is imported like a first write.
    written = convert_fields(WriteAccess, record.take(*WriteAccess.__struct_fields__))
    config = changed_config(before=None, sent=written)
    ctx.storage.put("config/access", config)
    if not (config.address and config.access.token):
        text = "it has no address or no token, and Conclave does not read NOMAD_ADDR and NOMAD_TOKEN"
        ctx.note("config/access", text, "write both")
    with noting_rejection(ctx, "config/access"):  # Unusable settings are reported, but stay imported.
        checked_access(config.access)
