"""Imports the configuration, roles and tokens of a gcp auth mount of Vault or OpenBao.

If a block of `ctx.item` rejects its record, the report names that object, and the import goes on with the next.
"""

from typing import Final, override

import msgspec

from conclave.methods.gcp import roles, settings
from conclave.methods.gcp.tokens import Instance, Proof
from conclave.providers.google.importing import import_access
from conclave.sdk.auth.named_roles import role_path
from conclave.sdk.crypto import new_uuid
from conclave.sdk.importing import ImportContext, ImportedLogin, Importer, Record, SourceLogin, token_parameters

_OLDER_FIELDS: Final = {name: name for name in ("policies", "ttl", "max_ttl", "period")}
"""The predecessors of a role's `token_…` fields: the name of each in the API, and its stored name, which is the same."""


class GcpImporter(Importer):
    known_paths = ("config", "role/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):  # Without a kind, the report does not count it.
                _import_config(ctx, record)
        for name, record in ctx.source.records("role/"):
            with ctx.item(f"role/{name}", "gcp_auth_roles", record):
                ctx.storage.put(role_path(name), _role(ctx, record))

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        """Rebuild from a token's metadata what its login has proven: the role, the service account and the instance.

        A renewal checks this `Proof` again; Vault's reads the metadata instead. Without a proof, the token is not renewed.
        """
        del ctx
        metadata = login.metadata
        try:
            instance = msgspec.convert(metadata, Instance, strict=False) if "instance_id" in metadata else None
            proof = Proof(metadata["role"], metadata["service_account_id"], instance)
        except KeyError, msgspec.ValidationError:
            return ImportedLogin(metadata)
        return ImportedLogin(metadata, proof.text())


def _import_config(ctx: ImportContext, record: Record) -> None:
    key_file = record.get("credentials")
    endpoints = {}
    for service in settings.SERVICES:
        address = record.text(f"{service}_custom_endpoint")
        if address:
            endpoints[service] = address
    import_access(ctx, record, msgspec.json.encode(key_file).decode() if key_file else "", endpoints)
    sent = settings.WriteConfig(
        iam_alias=record.text("iam_alias"),
        gce_alias=record.text("gce_alias"),
        iam_metadata=record.child("iam_auth_metadata_handler").get("auth_metadata"),
        gce_metadata=record.child("gce_auth_metadata_handler").get("auth_metadata"),
        disable_automated_rotation=record.flag("disable_automated_rotation"),
    )
    ctx.storage.put("config", settings.changed(settings.Config(), sent))


def _role(ctx: ImportContext, record: Record) -> roles.Role:
    def bound(name: str, older: str) -> list[str]:
        """Return a list, or else the single value of its older field."""
        older_value = record.text(older)
        return record.texts(name) or ([older_value] if older_value else [])

    role = roles.Role(
        role_id=record.text("role_id") or new_uuid(ctx.random),
        type=record.text("role_type"),
        bound_service_accounts=record.texts("bound_service_accounts"),
        bound_projects=bound("bound_projects", "project_id"),
        add_group_aliases=record.flag("add_group_aliases"),
        max_jwt_exp=record.seconds("max_jwt_exp"),
        allow_gce_inference=record.flag("allow_gce_inference"),
        bound_zones=bound("bound_zones", "bound_zone"),
        bound_regions=bound("bound_regions", "bound_region"),
        bound_instance_groups=bound("bound_instance_groups", "bound_instance_group"),
        labels=record.text_map("bound_labels"),
        parameters=token_parameters(record, **_OLDER_FIELDS),
    )
    return roles.checked(role)
