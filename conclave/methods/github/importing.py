"""Imports a github mount from Vault's storage: its configuration, and the policies of its teams and users.

`sdk/importing/` defines the interface. A `ctx.item` block imports one object. If the block fails, the import's report names
the object, and the import goes on.
"""

from typing import override

from msgspec import structs

from conclave.methods.github.maps import store
from conclave.methods.github.method import Config, WriteConfig, changed
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.importing import ImportContext, ImportedLogin, Importer, SourceLogin, token_parameters


class GitHubImporter(Importer):
    known_paths = ("config", "struct/map/teams/", "struct/map/users/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        if record := ctx.source.record("config"):
            with ctx.item("config", "", record):  # Without a kind, the report does not count it.
                sent = convert_fields(WriteConfig, record.take("organization", "organization_id", "base_url"))
                parameters = token_parameters(record, ttl="ttl", max_ttl="max_ttl")
                ctx.storage.put("config", structs.replace(changed(Config(), sent), parameters=parameters))
        for kind in ("teams", "users"):
            for key, record in ctx.source.records(f"struct/map/{kind}/"):
                with ctx.item(f"map/{kind}/{key}", f"github_{kind}", record):
                    # The path has the name in lower case. The record has it as the operator wrote it, which reads show.
                    written = record.text("key")
                    name = written if written.lower() == key else key
                    store(ctx.storage, kind, name, record.text("value"))

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        del ctx
        # A renewal asks GitHub again, so it needs the user's GitHub token.
        return ImportedLogin(login.metadata, evidence=login.internal_data.get("token") or "")
