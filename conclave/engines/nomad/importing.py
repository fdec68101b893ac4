"""The connection, roles and leases of a nomad mount of Vault or OpenBao."""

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
                ctx.storage.put(ROLES.path(name), Role(record.text("type"), policies, record.flag("global")))

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        accessor = Record(lease.internal_data).text("accessor_id")
        if not accessor:
            raise Unsupported("it does not say which token it has", "delete the token in Nomad yourself")
        return ImportedLease(Token("", accessor=accessor), TARGET)


def _import_access(ctx: ImportContext, record: Record) -> None:
    config = changed_config(None, convert_fields(WriteAccess, record.take(*WriteAccess.__struct_fields__)))
    ctx.storage.put("config/access", config)
    if not (config.address and config.access.token):
        text = "it has no address or no token, and Conclave does not read NOMAD_ADDR and NOMAD_TOKEN"
        ctx.note("config/access", text, "write both")
    with noting_rejection(ctx, "config/access"):
        checked_access(config.access)
