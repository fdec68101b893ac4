"""transit/keys and related paths: create, read, list, configure, trim and delete keys.

A key has numbered versions, and each rotation adds one. `keyset.py` defines the stored `Key`. The versions of an *external*
key hold no key material, but refer to keys of `sys/external-keys` (`external.py`).
"""

from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from conclave.engines.transit import batches, external, keyset
from conclave.engines.transit.keyset import KEYS, Key
from conclave.engines.transit.primitives import ALL_TYPES, EXTERNAL, HMAC_BYTES_MAX, HMAC_BYTES_MIN, KeyType
from conclave.engines.transit.rotation import check_period, described, forget, keep, prepare_version
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Response,
    Step,
    Unavailable,
    common,
    hints,
    ignored,
    keeps_omitted,
    one_of,
    operation,
    or_not_found,
)
from conclave.sdk.fields.managed_keys import ManagedKey, reject_managed_key
from conclave.sdk.formats import Seconds

CACHE_SIZE_MIN: Final = 10
CONFIG: Final = "config"


@common("type", "auto_rotate_period", "exportable")
class CreateKey(Struct):
    type: Annotated[str, Meta(description="The type of the key."), one_of(*ALL_TYPES)] = "aes256-gcm96"
    derived: Annotated[
        bool, Meta(description="Derive a separate key for each context, which every request must contain.")
    ] = False
    convergent_encryption: Annotated[
        bool, Meta(description="Whether the same plaintext and context give the same ciphertext; needs `derived`.")
    ] = False
    exportable: Annotated[bool, Meta(description="Whether the key can be exported; cannot be disabled later.")] = False
    allow_plaintext_backup: Annotated[
        bool, Meta(description="Whether an exportable key can be backed up; cannot be disabled later.")
    ] = False
    key_size: Annotated[int, Meta(description="Required for the type hmac. The length in bytes: 32 to 512.")] = 0
    auto_rotate_period: Annotated[
        Seconds, Meta(description="The time between automatic rotations, at least an hour; 0: none.")
    ] = 0
    context: Annotated[str, Meta(description="For a derived ed25519 key: shows the public key of this context.")] = ""
    managed_key_name: ManagedKey = ""
    managed_key_id: ManagedKey = ""
    external_key_ref: external.Reference = ""


class ReadKey(Struct):
    context: Annotated[str, Meta(description="For a derived ed25519 key: shows the public keys of this context.")] = ""


@keeps_omitted
class Config(Struct):
    """The changed settings; missing fields stay unchanged."""

    min_decryption_version: Annotated[
        int | None, Meta(description="The oldest version that may decrypt or verify; `1` by default.")
    ] = None
    min_encryption_version: Annotated[
        int | None, Meta(description="The oldest version that may encrypt or sign; 0: any that may decrypt.")
    ] = None
    deletion_allowed: Annotated[bool | None, Meta(description="Whether the key can be deleted.")] = None
    exportable: Annotated[bool | None, Meta(description="True makes the key exportable, permanently.")] = None
    allow_plaintext_backup: Annotated[bool | None, Meta(description="True allows backups, permanently.")] = None
    auto_rotate_period: Annotated[
        Seconds | None, Meta(description="The time between automatic rotations, at least an hour; 0: none.")
    ] = None


class Trim(Struct):
    """The versions to remove."""

    min_available_version: Annotated[
        int | None,
        Meta(
            description="Required. The oldest version to keep; at most the key's `min_decryption_version` and "
            "`min_encryption_version`."
        ),
    ] = None


@keeps_omitted
class KeysConfig(Struct):
    """The settings for all keys of this mount."""

    disable_upsert: Annotated[bool | None, Meta(description="Do not create missing keys when encrypting.")] = None


class CacheConfig(Struct):
    """The size of Vault's key cache."""

    size: Annotated[int, ignored("all mounts share one cache of a fixed size")] = 0


class MountConfig(Struct, array_like=True, frozen=True):
    """The stored settings of a mount. New fields go last, with defaults."""

    disables_upsert: bool = False
    cache_size: int = 0  # only shown, for tools that compare it with their own settings


def mount_config(ctx: Context) -> MountConfig:
    """Return the settings for all keys of this mount."""
    return ctx.storage.get(CONFIG, MountConfig) or MountConfig()


class KeyOperations(Engine):
    """The part of transit that manages keys."""

    type = "transit-keys"

    # `keep` stores a key, and schedules its next automatic rotation; `forget` deletes both. `@hints` describes a route for
    # the web interface, where people confirm the sentence in `destroys` before the request is sent.

    list_keys = KEYS.lister("List the names of all keys.", at=("keys", "keys/"))

    @operation("keys/{name}", read=ReadKey)
    def read_key(self, ctx: MountContext, name: str, body: ReadKey) -> Response:
        """Show a key's settings, usable versions and public keys."""
        key = or_not_found(keyset.find(ctx, name))
        return described(ctx, key, batches.decoded(body.context))

    # `edits=False` tells the web interface that this write only creates.
    @operation("keys/{name}", update=CreateKey)
    @hints(edits=False)
    async def create_key(self, ctx: MountContext, name: str, body: CreateKey) -> Step:
        """Create a key; an existing one stays as it is."""
        kind = _checked_type(body)
        check_period(body.auto_rotate_period)
        # Generating the first version can be slow, so it precedes the atomic step `create`. Other requests may create or
        # delete the key meanwhile, so that step looks for it again.
        is_new = keyset.find(ctx, name) is None
        new_version = await prepare_version(ctx, kind, body.key_size, body.external_key_ref) if is_new else None

        def create(step: MountContext) -> Response:
            key = keyset.find(step, name)
            if key is None:
                if new_version is None:
                    raise Unavailable("the key was deleted meanwhile; try again")
                key = Key(
                    name,
                    kind.name,
                    {1: new_version(step)},
                    is_derived=body.derived,
                    is_convergent=body.convergent_encryption,
                    is_exportable=body.exportable,
                    allows_plaintext_backup=body.allow_plaintext_backup,
                    key_size=body.key_size if kind.name == "hmac" else 0,
                    auto_rotate_period_seconds=body.auto_rotate_period,
                    derives_like_vault=body.derived,  # New keys use Vault's scheme of derivation; see `keyset.py`.
                )
                keep(step, key)
            elif kind is EXTERNAL and all(each.external_ref != body.external_key_ref for each in key.versions.values()):
                raise InvalidRequest(f"key {name!r} already exists, and does not use this external key")
            return described(step, key, batches.decoded(body.context))

        return create

    @operation("keys/{name}", delete=True)
    @hints(destroys="All versions of the key are lost, and data encrypted with them cannot be decrypted.")
    def delete_key(self, ctx: MountContext, name: str) -> Response:
        """Delete a key that has `deletion_allowed`; data encrypted with it is lost."""
        key = keyset.find(ctx, name)
        if key is None:
            raise InvalidRequest(f"error deleting policy {name}: could not delete key; not found")
        if not key.allows_deletion:
            raise InvalidRequest(f"error deleting policy {name}: deletion is not allowed for this key")
        forget(ctx, key)
        return Response()

    @operation("keys/{name}/config", update=Config)
    def configure(self, ctx: MountContext, name: str, body: Config) -> Response:
        """Change the settings of a key."""
        key = keyset.find(ctx, name)
        if key is None:
            raise InvalidRequest(f"no existing key named {name} could be found")
        check_period(body.auto_rotate_period or 0)
        key = _configured(ctx, key, body)
        keep(ctx, key)
        return described(ctx, key)

    @operation("keys/{name}/trim", update=Trim)
    @hints(destroys="The older versions are lost, and data encrypted with them cannot be decrypted.")
    def trim(self, ctx: MountContext, name: str, body: Trim) -> Response:
        """Remove old versions permanently."""
        key = keyset.find(ctx, name)
        if key is None:
            raise InvalidRequest("invalid key name")
        if body.min_available_version is None:
            raise InvalidRequest("missing min_available_version")
        key = _trimmed(key, body.min_available_version)
        keep(ctx, key)
        return described(ctx, key)

    @operation("keys/{name}/soft-delete", delete=True)
    @hints(destroys="The key cannot be used until it is restored.")
    def soft_delete(self, ctx: MountContext, name: str) -> Response:
        """Delete a key softly: it cannot be used until it is restored."""
        return _mark(ctx, name, is_soft_deleted=True)

    # The empty `destroys` says that nothing is lost, so the web interface asks for no confirmation.
    @operation("keys/{name}/soft-delete-restore", update=True)
    @hints(destroys="")
    def restore_soft_deleted(self, ctx: MountContext, name: str) -> Response:
        """Restore a softly deleted key."""
        return _mark(ctx, name, is_soft_deleted=False)

    @operation("config/keys", read=True)
    @hints(title="Creation of keys")
    def read_config(self, ctx: Context) -> Response:
        """Show the configuration of this mount."""
        return Response({"disable_upsert": mount_config(ctx).disables_upsert})

    @operation("config/keys", update=KeysConfig)
    def write_config(self, ctx: Context, body: KeysConfig) -> Response:
        """Change the configuration of this mount."""
        if body.disable_upsert is not None:
            ctx.storage.put(CONFIG, msgspec.structs.replace(mount_config(ctx), disables_upsert=body.disable_upsert))
        return self.read_config(ctx)

    @operation("cache-config", read=True)
    @hints(title="Cache")
    def read_cache_config(self, ctx: Context) -> Response:
        """Show the cache size that was set."""
        return Response({"size": mount_config(ctx).cache_size})

    @operation("cache-config", update=CacheConfig)
    def write_cache_config(self, ctx: Context, body: CacheConfig) -> Response:
        """Store a cache size, for tools that set one."""
        if body.size and body.size < CACHE_SIZE_MIN:
            raise InvalidRequest(f"size must be 0 or a value greater or equal to {CACHE_SIZE_MIN}")
        ctx.storage.put(CONFIG, msgspec.structs.replace(mount_config(ctx), cache_size=body.size))
        return self.read_cache_config(ctx)


def _checked_type(body: CreateKey) -> KeyType:
    """Return the type of a new key, after checking that the other fields fit it."""
    reject_managed_key(body.managed_key_name, body.managed_key_id)
    kind = EXTERNAL if body.type == EXTERNAL.name else keyset.kind_named(body.type)
    external.check_reference(kind, body.external_key_ref, "create")
    _check_external_options(kind, body)
    if body.convergent_encryption and not body.derived:
        raise InvalidRequest("convergent encryption requires derivation to be enabled")
    if body.derived and not kind.derives:
        raise InvalidRequest(
            "1 error occurred:\n\t* key derivation and convergent encryption not supported for keys of type "
            f"{kind.name}\n\n"
        )
    if body.convergent_encryption and not kind.encrypts:
        raise InvalidRequest(f"convergent encryption not supported for keys of type {kind.name}")
    if kind.name == "hmac" and body.key_size and not HMAC_BYTES_MIN <= body.key_size <= HMAC_BYTES_MAX:
        raise InvalidRequest(f"invalid key_size {body.key_size}")
    if kind.name == "hmac" and not body.key_size:
        raise InvalidRequest(
            f"1 error occurred:\n\t* invalid key size {body.key_size} for HMAC key, must be between {HMAC_BYTES_MIN} and "
            f"{HMAC_BYTES_MAX} bytes\n\n"
        )
    if kind.name != "hmac" and body.key_size:
        raise InvalidRequest(f"key_size is not valid for algorithm {kind.name}")
    return kind


def _check_external_options(kind: KeyType, body: CreateKey | Config) -> None:
    for name in ("exportable", "allow_plaintext_backup", "auto_rotate_period"):
        if kind is EXTERNAL and getattr(body, name):
            raise InvalidRequest(f"{name} is not supported for keys of type external-key")


def _configured(ctx: Context, key: Key, body: Config) -> Key:
    _check_external_options(key.kind, body)
    min_decryption, min_encryption = _minimum_versions(key, body)
    for name, before, wanted in (
        ("exportable", key.is_exportable, body.exportable),
        ("allow_plaintext_backup", key.allows_plaintext_backup, body.allow_plaintext_backup),
    ):
        if before and wanted is False:
            ctx.warn(f"{name} cannot be disabled once it is enabled")
    period_seconds = key.auto_rotate_period_seconds if body.auto_rotate_period is None else body.auto_rotate_period
    return msgspec.structs.replace(
        key,
        auto_rotate_period_seconds=period_seconds,
        min_decryption_version=min_decryption,
        min_encryption_version=min_encryption,
        allows_deletion=key.allows_deletion if body.deletion_allowed is None else body.deletion_allowed,
        is_exportable=key.is_exportable or bool(body.exportable),
        allows_plaintext_backup=key.allows_plaintext_backup or bool(body.allow_plaintext_backup),
    )


def _minimum_versions(key: Key, body: Config) -> tuple[int, int]:
    """Return the checked `min_decryption_version` and `min_encryption_version` after a change of the settings."""
    min_decryption = key.min_decryption_version
    if body.min_decryption_version is not None:
        if body.min_decryption_version < 0:
            raise InvalidRequest("min decryption version cannot be negative")
        min_decryption = max(1, body.min_decryption_version)  # Versions count from 1.
    min_encryption = key.min_encryption_version
    if body.min_encryption_version is not None:
        min_encryption = body.min_encryption_version
    if min_encryption < 0:
        raise InvalidRequest("min encryption version cannot be negative")
    if min_decryption > key.latest_version:
        raise InvalidRequest(
            f"cannot set min decryption version of {min_decryption}, latest key version is {key.latest_version}"
        )
    if min_encryption > key.latest_version:
        raise InvalidRequest(
            f"cannot set min encryption version of {min_encryption}, latest key version is {key.latest_version}"
        )
    if 0 < min_encryption < min_decryption:  # 0 means that encryption has no minimum of its own.
        raise InvalidRequest(
            f"cannot set min encryption/decryption values; min encryption version of {min_encryption} must be greater "
            f"than or equal to min decryption version of {min_decryption}"
        )
    if min_decryption < key.min_available_version:
        raise InvalidRequest("min decryption version should not be less then min available version")
    return min_decryption, min_encryption


def _trimmed(key: Key, lowest: int) -> Key:
    if lowest < key.min_available_version:
        raise InvalidRequest("minimum available version cannot be decremented")
    if key.min_encryption_version == 0:
        raise InvalidRequest("minimum available version cannot be set when minimum encryption version is not set")
    if lowest > key.latest_version:
        raise InvalidRequest("minimum available version cannot be higher than the latest version")
    if lowest > key.min_encryption_version:
        raise InvalidRequest("minimum available version cannot be higher than minimum encryption version")
    if lowest > key.min_decryption_version:
        raise InvalidRequest("minimum available version cannot be higher than minimum decryption version")
    kept = {number: version for number, version in key.versions.items() if number >= lowest}
    return msgspec.structs.replace(key, versions=kept, min_available_version=lowest)


def _mark(ctx: MountContext, name: str, *, is_soft_deleted: bool) -> Response:
    key = keyset.find(ctx, name)
    if key is None:
        raise InvalidRequest("key not found")
    key = msgspec.structs.replace(key, is_soft_deleted=is_soft_deleted)
    keep(ctx, key)
    return described(ctx, key)
