"""Imports the roles and secret ids of an approle mount of Vault or OpenBao, the *source*.

The source has these records:

    role/NAME                                  a role, with the key of its HMACs
    role_id/SALTED_ROLE_ID                     an index that gives the role's name
    secret_id/HMAC_OF_NAME/HMAC_OF_SECRET_ID   a secret id; in `secret_id_local/` if the role's secret ids are local
    accessor/SALTED_ACCESSOR                   an index of the accessors; likewise in `accessor_local/`

The source has only an HMAC of each secret id. It becomes the secret id's hash here, and the role keeps the HMAC's key.
Secret ids of removed roles, and those without an accessor, are dropped: the source rejects them, too.
"""

import hashlib
from typing import override

from conclave.methods.approle.method import Role, SecretId, imported_hash, save_role, save_secret_id
from conclave.sdk.crypto import new_uuid
from conclave.sdk.fields.cidrs import check_cidrs
from conclave.sdk.importing import ImportContext, ImportedLogin, Importer, Record, SourceLogin, token_parameters


class AppRoleImporter(Importer):
    known_paths = ("role/", "role_id/", "secret_id/", "secret_id_local/", "accessor/", "accessor_local/", "salt")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        for name, record in ctx.source.records("role/"):
            # If its block fails, `ctx.item` undoes the writes, reports the error and suppresses it. `role` then stays None.
            role = None
            with ctx.item(f"role/{name}", "approle_roles", record):
                translated = _role(ctx, record)
                hashed_name = imported_hash(translated, _hashed_spelling(ctx, name, record))
                save_role(ctx, name, translated, translated.role_id)
                role = translated
            if role is not None:
                _import_secret_ids(ctx, name, role, hashed_name)

    @override
    def import_login(self, ctx: ImportContext, login: SourceLogin) -> ImportedLogin:
        """Add the role's name to the metadata, where early versions of Vault did not put it."""
        del ctx
        name = login.internal_data.get("role_name")
        return ImportedLogin({**login.metadata, "role_name": name} if name else login.metadata)


def _role(ctx: ImportContext, record: Record) -> Role:
    # The source has had three fields for this setting. A value in an older field overrides the current one.
    oldest_cidrs = [cidr for cidr in record.text("bound_cidr_list").split(",") if cidr.strip()]
    older_cidrs = record.texts("bound_cidr_list_list")
    cidrs = record.texts("secret_id_bound_cidrs")
    return Role(
        role_id=record.text("role_id"),
        key=new_uuid(ctx.random),
        parameters=token_parameters(record, policies="policies", period="period"),
        binds_secret_id=record.flag("bind_secret_id"),
        secret_id_bound_cidrs=check_cidrs(older_cidrs or oldest_cidrs or cidrs, keeps_length=True),
        secret_id_num_uses=record.integer("secret_id_num_uses"),
        secret_id_ttl_seconds=record.seconds("secret_id_ttl"),
        has_local_secret_ids=record.text("secret_id_prefix") == "secret_id_local/",
        imported_hmac_key=record.text("hmac_key"),
    )


def _hashed_spelling(ctx: ImportContext, name: str, record: Record) -> str:
    """Return the spelling of a role's name from which the source has computed the directory of its secret ids.

    That directory is named by an HMAC of the role's name, so case matters. A login takes the name from the index of role
    ids, in which early versions of Vault kept capitals: the role `web` may have its secret ids under the HMAC of "Web".
    """
    if record.flag("lower_case_role_name"):
        return name
    indexed = ctx.source.record(f"role_id/{_salted(ctx, record.text('role_id'))}")
    return name if indexed is None else indexed.text("name")


def _import_secret_ids(ctx: ImportContext, name: str, role: Role, hashed_name: str) -> None:
    suffix = "_local" if role.has_local_secret_ids else ""
    for hashed, record in ctx.source.records(f"secret_id{suffix}/{hashed_name}/"):
        # The inner item is named by the accessor. This outer one reports a record whose accessor cannot be read.
        with ctx.item(f"role/{name}/secret-id"):
            accessor = record.text("secret_id_accessor")
            if ctx.source.get(f"accessor{suffix}/{_salted(ctx, accessor)}") is not None:
                with ctx.item(f"role/{name}/secret-id-accessor/{accessor}", "approle_secret_ids", record):
                    save_secret_id(ctx.storage, role, hashed, _secret_id(ctx, record))


def _secret_id(ctx: ImportContext, record: Record) -> SecretId:
    # The second field is an older name of the first. In both, 0 means no limit, so the lowest other value applies.
    uses = (record.integer("secret_id_num_uses"), record.integer("SecretIDNumUses"))
    return SecretId(
        accessor=record.text("secret_id_accessor"),
        created_ns=record.time_ns("creation_time"),
        updated_ns=record.time_ns("last_updated_time"),
        expires_ns=ctx.from_wall(record.time_ns("expiration_time")),
        ttl_seconds=record.seconds("secret_id_ttl"),
        uses_left=min(filter(None, uses), default=0),
        metadata=record.text_map("metadata"),
        bound_cidrs=check_cidrs(record.texts("cidr_list"), keeps_length=True),
        token_bound_cidrs=check_cidrs(record.texts("token_cidr_list"), keeps_length=True),
        granted_ns=ctx.now_ns,
    )


def _salted(ctx: ImportContext, text: str) -> str:
    """Return the name of a role id or an accessor in the source's indexes."""
    return hashlib.sha256((ctx.source.get("salt") or b"") + text.encode()).hexdigest()
