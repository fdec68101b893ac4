"""The configuration, teams and users of a github mount of Vault."""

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
            with ctx.item("config", "", record):
                sent = convert_fields(WriteConfig, record.take("organization", "organization_id", "base_url"))
                parameters = token_parameters(record, ttl="ttl", max_ttl="max_ttl")
                ctx.storage.put("config", structs.replace(changed(Config(), sent), parameters=parameters))
        for kind in ("teams", "users"):
            for key, record in ctx.source.records(f"struct/map/{kind}/"):
                with ctx.item(f"map/{kind}/{key}", f"github_{kind}", record):
                    written = record.text("key")
                    store(ctx.storage, kind, written if written.lower() == key else key, record.text("value"))

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        del ctx
        return ImportedLogin(login.metadata, login.internal_data.get("token") or "")
