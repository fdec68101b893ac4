"""Imports the keys and settings of a transit mount from a snapshot of Vault or OpenBao.

Vault stores a key as two records: `policy/NAME` and `archive/NAME`. "Policy" is its word for the key itself here, not for an
ACL policy. A backup of a key has the same two parts, so `vault_backups.py` converts them.

Each object is imported in a `ctx.item` block. If the block raises `Unsupported`, the report names the object, and the import
goes on.
"""

from typing import Final, override

from msgspec import structs

from conclave.engines.transit import external, rotation, vault_backups
from conclave.engines.transit.imports import WRAPPING_KEY, WrappingKey
from conclave.engines.transit.keys import CONFIG, MountConfig
from conclave.engines.transit.keyset import VERSIONS_BYTES_MAX, VERSIONS_MAX, Key
from conclave.engines.transit.primitives import EXTERNAL
from conclave.sdk.importing import ImportContext, Importer, Record, Unsupported

_WRAPPING_KEY_NAME: Final = "import/wrapping-key"
"""Vault stores the key with which clients wrap imported keys like an ordinary key of this name."""
_DERIVED_FIELDS: Final = ("key_size", "archive_version")
_HISTORY_FIELDS: Final = ("backup_info", "restore_info")


class TransitImporter(Importer):
    known_paths = ("policy/", "archive/", "config/keys", "config/cache")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        _import_config(ctx)
        for name, policy in ctx.source.items("policy/"):
            if name == _WRAPPING_KEY_NAME:
                with ctx.item("wrapping_key"):
                    key = _converted(ctx, name, policy)
                    latest = key.versions[key.latest_version]
                    ctx.storage.put(WRAPPING_KEY, WrappingKey(latest.key, latest.public_text))
                continue
            # The report names each field of `record` that was not read. The conversion decodes `policy` by itself, so the
            # known fields are marked here.
            record = Record(policy)
            record.ignore(*vault_backups.POLICY_FIELDS, *_DERIVED_FIELDS, *_HISTORY_FIELDS)
            with ctx.item(f"keys/{name}", "transit_keys", record):  # The report counts it among the "transit_keys".
                _store(ctx, _converted(ctx, name, policy))


def _import_config(ctx: ImportContext) -> None:
    keys, cache = (ctx.source.record(path) or Record({}) for path in ("config/keys", "config/cache"))
    with ctx.item("config/keys", "", keys, cache):  # With "" as its kind, the report does not count it.
        config = MountConfig(disables_upsert=keys.flag("disable_upsert"), cache_size=cache.integer("size"))
        ctx.storage.put(CONFIG, config)


def _converted(ctx: ImportContext, name: str, policy: bytes) -> Key:
    archive = ctx.source.get(f"archive/{name}")
    try:
        key, older = vault_backups.convert_records(policy, archive, ctx.random, is_from_openbao=ctx.is_from_openbao)
    except vault_backups.UnsupportedKey as error:
        raise Unsupported(f"Conclave does not support {error.feature}", error.remedy) from None
    if not key.is_sound:
        raise Unsupported("its settings do not fit its type or its versions", "replace the key on the old server")
    # An external key stays in an HSM or in another server, its holder.
    if key.kind is EXTERNAL and (key.is_exportable or key.allows_plaintext_backup or key.auto_rotate_period_seconds):
        ctx.note(
            f"keys/{name}",
            "an external key has no export, backup or automatic rotation, so these are turned off",
            "back up and rotate the key at its holder",
        )
        key = structs.replace(key, is_exportable=False, allows_plaintext_backup=False, auto_rotate_period_seconds=0)
    if older:
        ctx.note(
            f"keys/{name}",
            f"its versions up to {max(older)} have an old scheme of convergent encryption: they decrypt, but an "
            "encryption with one of them gives another ciphertext",
            "rewrap their ciphertexts before you search for them",
        )
    versions = {n: structs.replace(each, created_ns=ctx.from_wall(each.created_ns)) for n, each in key.versions.items()}
    # Applications search for the convergent ciphertexts that Vault returned. So the present versions keep Vault's nonces.
    nonce_version = key.latest_version if key.is_convergent else 0
    return structs.replace(key, name=name, versions=versions, last_vault_nonce_version=nonce_version)


def _store(ctx: ImportContext, key: Key) -> None:
    if sum(each.size_bytes for each in key.versions.values()) > VERSIONS_BYTES_MAX:
        raise Unsupported(f"its versions take more than {VERSIONS_BYTES_MAX} bytes", "trim it on the old server")
    if len(key.versions) >= VERSIONS_MAX:
        ctx.note(f"keys/{key.name}", f"it cannot be rotated while it has {VERSIONS_MAX} versions or more", "trim it")
    rotation.keep(ctx, key)  # This stores the key, and schedules its next rotation.
    if key.kind is EXTERNAL:  # Jobs fetch the missing public keys from the holder.
        for number in key.usable_versions():
            ctx.schedule(f"{external.PUBLIC_KEY_TASK}{key.name}/{number}", ctx.now_ns)
