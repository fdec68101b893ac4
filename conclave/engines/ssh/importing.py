"""Imports the issuers, roles and one-time passwords of an ssh mount from a snapshot of Vault or OpenBao.

`ctx.source` has the mount's records in that snapshot. Each `ctx.item` block imports one object. If the block fails, its
writes are undone, the import's report names the object, and the import continues after the block.

Vault has one key pair, in `config/ca_private_key` and `config/ca_public_key`. OpenBao has several issuers, in
`config/issuer/`.
"""

import hashlib
from typing import Final, override

from msgspec import structs

from conclave.engines.ssh import keys
from conclave.engines.ssh.issuers import DEFAULT, ISSUERS_PATH, issuers_of, new_issuer
from conclave.engines.ssh.passwords import Password, PasswordLease, password_path
from conclave.engines.ssh.roles import ZERO_ADDRESS_PATH, Role, WriteRole, ZeroAddress, checked_role
from conclave.sdk.crypto import new_uuid
from conclave.sdk.fields.bodies import convert_fields
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease

_BACKDATING_VERSION: Final = 3
"""The first `role_version` with `not_before_duration`."""
_SHA2_VERSION: Final = 2
"""The first `role_version` in which an RSA issuer does not sign with SHA-1 by default."""


class SshImporter(Importer):
    known_paths = (
        "config/ca_private_key",
        "config/ca_public_key",
        "config/issuer/",
        "config/issuers",
        "config/migrationLog",
        "config/zeroaddress",
        "otp/",
        "roles/",
        "salt",
    )

    @override
    def import_records(self, ctx: ImportContext) -> None:
        _import_issuers(ctx)
        for name, record in ctx.source.records("roles/"):
            with ctx.item(f"roles/{name}", "ssh_roles", record):
                ctx.storage.put(f"roles/{name}", _role(ctx, record))
        if zero_address := ctx.source.record("config/zeroaddress"):
            with ctx.item("config/zeroaddress", "", zero_address):
                names = [name for name in zero_address.texts("roles") if ctx.storage.exists(f"roles/{name}")]
                ctx.storage.put(ZERO_ADDRESS_PATH, ZeroAddress(names))

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        """Import the lease of a one-time password, and also the password if it is still unused.

        The source stores an unused password under its salted hash. Only the lease has the text, which `password_path` needs.
        """
        text = Record(lease.internal_data).text("otp")
        salted = hashlib.sha256((ctx.source.get("salt") or b"") + text.encode()).hexdigest()
        if unused := ctx.source.record(f"otp/{salted}"):
            password = Password(unused.text("username"), unused.text("ip"), unused.text("role_name"), lease.expires_ns)
            ctx.storage.put(password_path(text), password)
        return ImportedLease(PasswordLease(password_path(text)))


def _import_issuers(ctx: ImportContext) -> None:
    default_id = ""  # This stays if the following block fails.
    with ctx.item("config/issuers"):
        default_id = (ctx.source.record("config/issuers") or Record({})).text("default")
    for issuer_id, record in ctx.source.records("config/issuer/"):
        with ctx.item(f"issuer/{issuer_id}", "ssh_issuers", record):
            record.ignore("id", "version")
            pair = record.text("private_key"), record.text("public_key")
            _import_issuer(ctx, issuer_id, record.text("name"), pair, is_default=issuer_id == default_id)
    private, public = (ctx.source.record(f"config/ca_{part}_key") for part in ("private", "public"))
    # OpenBao keeps Vault's key pair after it has made an issuer of it, also when that issuer is deleted. So the pair is
    # imported only if there is no log of such a migration.
    if private and public and ctx.source.get("config/migrationLog") is None:
        with ctx.item("config/ca", "ssh_issuers", private, public):
            issuer_id = new_uuid(ctx.random)
            pair = private.text("key"), public.text("key")
            _import_issuer(ctx, issuer_id, name="", pair=pair, is_default=True)


def _import_issuer(ctx: ImportContext, issuer_id: str, name: str, pair: tuple[str, str], *, is_default: bool) -> None:
    private_text, public_text = pair
    issuer = new_issuer(issuer_id, name, keys.parse_private(private_text))
    encoded_public_key = issuer.public_line.split()[1]  # It follows the name of the algorithm.
    if encoded_public_key in public_text.split():
        issuer = structs.replace(issuer, imported_text=public_text)
    else:
        text = "its stored public key does not belong to its private key; Conclave shows the one that does"
        ctx.note("config/ca" if is_default else f"issuer/{issuer_id}", text, "check which key your hosts trust")
    issuers = issuers_of(ctx).including(issuer)
    ctx.storage.put(ISSUERS_PATH, structs.replace(issuers, default_id=issuer_id) if is_default else issuers)


def _role(ctx: ImportContext, record: Record) -> Role:
    """Convert a role of the source. Most of its fields have the names of `WriteRole`, so they are checked like a write."""
    fields = record.take(*WriteRole.__struct_fields__)
    version = record.integer("role_version")
    for name in ("ttl", "max_ttl"):
        fields[name] = fields.get(name) or 0
    if sizes := record.get("allowed_user_key_types_lengths"):
        fields["allowed_user_key_lengths"] = sizes
    uses_templates = any(value for name, value in fields.items() if name.endswith("_template"))
    if uses_templates:
        fields.setdefault("allow_commas_in_identity_templates", True)  # a source without the field allows them
    # The source stores this duration in nanoseconds. A role of an older version gets the default.
    fields.pop("not_before_duration", None)
    if version >= _BACKDATING_VERSION:
        fields["not_before_duration"] = record.seconds("not_before_duration")
    if version < _SHA2_VERSION and not fields.get("algorithm_signer"):
        issuer = issuers_of(ctx).find(DEFAULT)
        has_rsa_issuer = issuer is not None and issuer.public_line.startswith("ssh-rsa")
        fields["algorithm_signer"] = "ssh-rsa" if has_rsa_issuer else DEFAULT  # "ssh-rsa" signs with SHA-1.
    return checked_role(Role(**structs.asdict(convert_fields(WriteRole, fields))))
