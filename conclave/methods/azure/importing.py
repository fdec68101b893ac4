"""Imports the configuration and roles of an azure auth mount of Vault or OpenBao. `sdk/importing/` explains importers."""

from typing import Any, Final, override

from conclave.methods.azure.method import Config
from conclave.methods.azure.roles import BOUNDS, Role
from conclave.providers.azure.importing import import_account
from conclave.sdk.auth.named_roles import role_path
from conclave.sdk.importing import ImportContext, Importer, Record, token_parameters

_OLDER_FIELDS: Final = {name: name for name in ("policies", "ttl", "max_ttl", "period", "num_uses")}
"""The fields of a role from before the `token_…` fields. Each is stored under the name that it has in the API."""


class AzureImporter(Importer):
    known_paths = ("config", "role/", "wal/")  # `wal/` is not imported: its entries say nothing that `config` does not.

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):
                import_account(ctx, record)
                config = Config(
                    retry_delay=record.seconds("retry_delay"),
                    max_retry_delay=record.seconds("max_retry_delay"),
                    resource=record.text("resource"),
                    max_retries=record.integer("max_retries"),
                )
                ctx.storage.put("config", config)
        for name, record in ctx.source.records("role/"):
            with ctx.item(f"role/{name}", "azure_auth_roles", record):
                role = _role(record)
                ctx.storage.put(role_path(name), role)
                if not role.names_principals:
                    remedy = "set bound_service_principal_ids or bound_group_ids"
                    ctx.note(f"role/{name}", "nobody can log in with it, as in current versions of Vault", remedy)


def _role(record: Record) -> Role:
    bounds: dict[str, Any] = {name: record.texts(name) for name in BOUNDS}
    parameters = token_parameters(record, **_OLDER_FIELDS)
    return Role(**bounds, parameters=parameters, shows_num_uses=bool(record.integer("num_uses")))
