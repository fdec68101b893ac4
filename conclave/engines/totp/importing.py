"""The keys of a totp mount of Vault or OpenBao. Neither stores which codes were used."""

import base64
from typing import Final

from typing_extensions import override

from conclave.engines.totp import Key
from conclave.sdk.importing import ImportContext, Importer
from conclave.sdk.totp import CodeKey

_ALGORITHMS: Final = ("SHA1", "SHA256", "SHA512")


class TotpImporter(Importer):
    known_paths = ("key/",)

    @override
    def import_records(self, ctx: ImportContext) -> None:
        for name, record in ctx.source.records("key/"):
            with ctx.item(f"keys/{name}", "totp_keys", record):
                text = record.text("key").rstrip("=").upper()
                secret = base64.b32decode(text + "=" * (-len(text) % 8))
                algorithm = _ALGORITHMS[record.integer("algorithm")]
                codes = CodeKey(secret, algorithm, record.integer("digits"), record.integer("period"))
                key = Key(codes, record.text("issuer"), record.text("account_name"), record.integer("skew"))
                ctx.storage.put(f"keys/{name}", key)
