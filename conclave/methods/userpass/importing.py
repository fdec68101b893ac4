"""The users of a userpass mount of Vault or OpenBao. Their bcrypt hashes are used as they are."""

from typing import override

from conclave.methods.userpass.method import USERS, User
from conclave.sdk.crypto import check_password_hash
from conclave.sdk.importing import ImportContext, Importer, Record, Unsupported, token_parameters


class UserpassImporter(Importer):
    known_paths = ("user/",)

    @override
    def import_records(self, ctx: ImportContext) -> None:
        for name, record in ctx.source.records("user/"):
            # If a user cannot be imported, `ctx.item` swallows the error, and names the user in the import's report.
            with ctx.item(f"users/{name}", "userpass_users", record):
                # The keywords give the stored names of older fields, which count if the `token_…` fields are empty.
                parameters = token_parameters(
                    record, policies="Policies", ttl="TTL", max_ttl="MaxTTL", bound_cidrs="BoundCIDRs"
                )
                user = User(_password_hash(record), parameters)
                ctx.storage.put(USERS.path(name), user)


def _password_hash(record: Record) -> str:
    hashed = record.data("PasswordHash").decode(errors="replace")
    try:
        check_password_hash(hashed)
    except ValueError as error:
        raise Unsupported(str(error), "set the user's password again before the snapshot") from None
    return hashed
