"""Imports the configuration, groups and users of an ldap auth mount of Vault or OpenBao; see `sdk/importing/`.

Names and policies stay as they are stored. A login with the policy `root` fails here as it does on the source.
"""

from typing import Final, override

from msgspec import structs

from conclave.methods.ldap.mappings import checked_name
from conclave.methods.ldap.rotation import READER
from conclave.methods.ldap.settings import Config, WriteConfig, changed
from conclave.sdk.auth.mappings import Grant
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.fields.root_rotation import SCHEDULE_FIELDS
from conclave.sdk.importing import ImportContext, ImportedLogin, Importer, Record, SourceLogin, token_parameters
from conclave.sdk.importing.external import import_root_schedule

_GO_NAMES: Final = {
    "case_sensitive_names": "CaseSensitiveNames",
    "client_tls_cert": "ClientTLSCert",
    "client_tls_key": "ClientTLSKey",
    "enable_samaccountname_login": "EnableSamaccountnameLogin",
}
"""The settings that the source stores under the name of a field in Go, by their names in the API."""
_SAME_NAMES: Final = set(WriteConfig.__struct_fields__) - {*TokenFields.__struct_fields__, *_GO_NAMES, *SCHEDULE_FIELDS}
"""Those that it stores under their names in the API. The settings for tokens and for rotation are imported separately."""
_IF_ABSENT: Final = {"case_sensitive_names": True, "use_pre111_group_cn_behavior": True}
"""The values for a record that lacks these settings: Vault behaved like this before it had them."""
_DEFAULT_IF_EMPTY: Final = ("dereference_aliases", "tls_min_version", "tls_max_version")
"""An empty value of these settings is dropped, so that the default applies."""


class LdapImporter(Importer):
    known_paths = ("config", "group/", "user/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):  # "": it is not counted in the report
                ctx.storage.put("config", _config(ctx, record))
                import_root_schedule(ctx, READER, record)  # when the password of the method's own account rotates
        for kind in ("group", "user"):
            for name, record in ctx.source.records(f"{kind}/"):
                with ctx.item(f"{kind}s/{name}", f"ldap_{kind}s", record):
                    policies = [each for each in record.texts("Policies") if each]
                    groups = [each for each in record.texts("Groups") if each]
                    ctx.storage.put(f"{kind}/{checked_name(name)}", Grant(policies, groups))

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        del ctx
        # To renew a token, the method logs in to the directory again with the user's password.
        return ImportedLogin(login.metadata, evidence=login.internal_data.get("password") or "")


def _config(ctx: ImportContext, record: Record) -> Config:
    fields = _IF_ABSENT | record.take(*_SAME_NAMES, **_GO_NAMES)
    fields = {name: value for name, value in fields.items() if value or name not in _DEFAULT_IF_EMPTY}
    config = changed(Config(), convert_fields(WriteConfig, fields))
    if not config.deny_null_bind:
        ctx.note(
            "config", "empty passwords are rejected, although deny_null_bind is false", "give every user a password"
        )
    return structs.replace(config, parameters=token_parameters(record))
