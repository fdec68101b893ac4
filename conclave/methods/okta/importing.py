"""Imports the configuration, users and groups of an okta mount from Vault's storage. `sdk/importing/` has the interface.

Each object is imported within `ctx.item`. If the object is invalid, that block undoes its writes, names it in the import's
report, and suppresses the error, so the import goes on.
"""

from typing import override

from msgspec import structs

from conclave.methods.okta.mappings import GROUPS, WriteUser, store_user
from conclave.methods.okta.settings import Config, WriteConfig, changed
from conclave.sdk.auth.checks import policy_names
from conclave.sdk.auth.mappings import Grant
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.importing import ImportContext, ImportedLogin, Importer, Record, SourceLogin, token_parameters


class OktaImporter(Importer):
    known_paths = ("config", "group/", "user/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):  # The empty kind means that the report does not count it.
                # Vault stores these three fields of the API under other names.
                stored_names = {"org_name": "organization", "api_token": "token", "production": "is_production"}
                sent = convert_fields(WriteConfig, record.take("base_url", "bypass_okta_mfa", **stored_names))
                parameters = token_parameters(record, ttl="ttl", max_ttl="max_ttl")
                ctx.storage.put("config", structs.replace(changed(Config(), sent), parameters=parameters))
        for name, record in ctx.source.records("group/"):
            with ctx.item(f"groups/{name}", "okta_groups", record):
                _import_group(ctx, name, record)
        for name, record in ctx.source.records("user/"):
            with ctx.item(f"users/{name}", "okta_users", record):
                user = WriteUser(policies=record.texts("Policies"), groups=record.texts("Groups"))
                store_user(ctx.storage, name, user)

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        del ctx
        # A renewal of the token logs in at Okta again, so it needs the password that Vault has kept with the token.
        return ImportedLogin(login.metadata, evidence=login.internal_data.get("password") or "")


def _import_group(ctx: ImportContext, name: str, record: Record) -> None:
    # Early versions of Vault stored a group's name as it was written, so the source can have both "Ops" and "ops". Here they
    # are one group, which gets only the policies that both have. A `Grant` is the stored list of a group's policies.
    policies = policy_names(record.texts("Policies"))
    other = ctx.storage.get(GROUPS.path(name), Grant)
    if other is not None and other.policies != policies:
        policies = sorted({*policies} & {*other.policies})
        remedy = f"write the policies of groups/{name.lower()}"
        ctx.note(
            f"groups/{name}", "names that differ only in case become one group, with their common policies", remedy
        )
    ctx.storage.put(GROUPS.path(name), Grant(policies))
