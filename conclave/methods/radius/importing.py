"""Imports the configuration and users of a radius mount from a snapshot of Vault or OpenBao.

Both store a user's name as it was written. Vault finds it by that spelling, and OpenBao only if it is in lower case. Conclave
ignores case, so "Ada" and "ada" become one user. Neither may gain a right, so that user gets only their common policies.
"""

from typing import override

from msgspec import structs

from conclave.methods.radius.exchange import Config
from conclave.methods.radius.method import USERS, User, WriteConfig, changed
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.importing import (
    ImportContext,
    ImportedLogin,
    Importer,
    Record,
    SourceLogin,
    Unsupported,
    token_parameters,
)


class RadiusImporter(Importer):
    known_paths = ("config", "user/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):
                config = changed(Config(), convert_fields(WriteConfig, record.take(*Config.__struct_fields__)))
                ctx.storage.put("config", structs.replace(config, parameters=token_parameters(record)))
        for name, record in ctx.source.records("user/"):
            with ctx.item(f"users/{name}", "radius_users", record):
                _import_user(ctx, name, record)

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        del ctx
        # A renewal sends the user's password to the RADIUS server again.
        return ImportedLogin(login.metadata, evidence=login.internal_data.get("password") or "")


def _import_user(ctx: ImportContext, name: str, record: Record) -> None:
    remedy = f"write the policies of users/{name.lower()}"
    if ctx.is_from_openbao and name != name.lower():
        raise Unsupported("its name has capitals, so its policies have never applied", remedy)
    policies = sorted(filter(None, record.texts("Policies")))
    other = ctx.storage.get(USERS.path(name), User)  # The path is in lower case, so this finds another spelling.
    if other is not None and other.policies != policies:
        policies = sorted({*policies} & {*other.policies})
        ctx.note(f"users/{name}", "names that differ only in case become one user, with their common policies", remedy)
    ctx.storage.put(USERS.path(name), User(policies))
