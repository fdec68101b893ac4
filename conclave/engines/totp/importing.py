"""Imports the keys of a totp mount from the storage of Vault or OpenBao. Neither of them stores which codes were used."""

from typing import override

from conclave.engines.totp.engine import KEYS, Key
from conclave.sdk.importing import ImportContext, Importer
from conclave.sdk.totp import STORED_ALGORITHMS, CodeKey, secret_of


class TotpImporter(Importer):
    known_paths = ("key/",)

    @override
    def import_records(self, ctx: ImportContext) -> None:
        for name, record in ctx.source.records("key/"):
            # If a key is invalid, `item` names it in the report, and the loop goes on. The report counts "totp_keys".
            with ctx.item(f"keys/{name}", "totp_keys", record):
                secret = secret_of(record.text("key"))
                algorithm = STORED_ALGORITHMS[record.integer("algorithm")]
                codes = CodeKey(secret, algorithm, record.integer("digits"), record.integer("period"))
                key = Key(codes, record.text("issuer"), record.text("account_name"), record.integer("skew"))
                ctx.storage.put(KEYS.path(name), key)
