"""The settings of a versioned mount and the metadata of its secrets: their fields, their checks, and their changes.

A mount's `config` and each secret's `metadata/` take the same four `Settings`. The metadata also has the user's own keys
(`custom_metadata`), and the secret's *upkeep*: its owner, its deadlines, and the keys whose values the server generates
(`generating.py`). The handlers are in `v2.py`.
"""

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from conclave.engines.kv import generating, reports
from conclave.engines.kv.records import NO_UPKEEP, VERSIONS_MAX, Secret, Upkeep, load_config, save
from conclave.sdk import Context, InvalidRequest, MountContext
from conclave.sdk.fields.marks import sent_as
from conclave.sdk.formats import Seconds, SignedSeconds

CUSTOM_KEYS_MAX: Final = 64
CUSTOM_KEY_CHARACTERS_MAX: Final = 128
CUSTOM_VALUE_CHARACTERS_MAX: Final = 512
"""Vault's limits for custom metadata."""
_STORED_NUMBER_MAX: Final = 2**63 - 1
"""A higher `max_versions` is stored as this number."""
STORED_NAMES: Final = {
    "max_versions": "max_versions",
    "cas_required": "cas_required",
    "delete_version_after": "delete_version_after_seconds",
    "metadata_cas_required": "metadata_cas_required",
}
"""The name of each setting in the stored records, by its name in the API."""


class Settings(Struct):
    max_versions: Annotated[
        int | None,
        Meta(
            description="Versions to keep. The larger of the mount's and the secret's number applies; 10 if both are 0."
        ),
    ] = None
    cas_required: Annotated[bool | None, Meta(description="Whether each write of a version needs `options.cas`.")] = (
        None
    )
    delete_version_after: Annotated[
        SignedSeconds | None,
        Meta(
            description="Delete each new version after this time; it can be undeleted. 0: only if the secret has its "
            "own setting. A negative value turns automatic deletion off, even for such secrets."
        ),
        sent_as("duration"),
    ] = None
    metadata_cas_required: Annotated[
        bool | None, Meta(description="Whether each write of metadata needs `metadata_cas`.")
    ] = None


class MetadataWrite(Settings):
    delete_version_after: Annotated[
        Seconds | None,
        Meta(
            description="Delete each new version after this time, or after the mount's if that is shorter; 0: the "
            "mount's setting."
        ),
    ] = None
    custom_metadata: Annotated[
        dict[str, str] | None, Meta(description="Your own keys, with string values; replaces the current entries.")
    ] = None
    metadata_cas: Annotated[int | None, Meta(description="Write only if this is the `current_metadata_version`.")] = (
        None
    )
    owner: reports.Owner = None
    expire_time: reports.ExpireTime = None
    rotation_period: reports.RotationPeriod = None
    generate: Annotated[
        dict[str, str] | None,
        Meta(
            description='Maps keys of the secret to the password policies that generate their values. `{"password": '
            '""}` uses the default policy.'
        ),
    ] = None


class MetadataPatch(Settings):
    """Changes of a secret's metadata; null resets a field."""

    delete_version_after: Annotated[
        Seconds | None,
        Meta(
            description="Delete each new version after this time, or after the mount's if that is shorter; 0: the "
            "mount's setting."
        ),
    ] = None
    custom_metadata: Annotated[dict[str, Any] | None, Meta(description="Entries to set; null removes an entry.")] = None
    metadata_cas: Annotated[int | None, Meta(description="Write only if this is the `current_metadata_version`.")] = (
        None
    )
    owner: reports.Owner = None
    expire_time: reports.ExpireTime = None
    rotation_period: reports.RotationPeriod = None
    generate: Annotated[
        dict[str, Any] | None,
        Meta(
            description="Maps keys of the secret to the password policies that generate their values; null removes an "
            "entry."
        ),
    ] = None


METADATA_NAMES: Final = frozenset(field.encode_name for field in msgspec.structs.fields(MetadataWrite))


def given_settings(ctx: Context, body: Settings) -> dict[str, Any]:
    """Return the settings in a request, by the names of the stored fields."""
    given = {stored: getattr(body, name) for name, stored in STORED_NAMES.items()}
    if body.max_versions is not None and body.max_versions < 0:
        raise InvalidRequest("max_versions must not be negative")
    if body.max_versions is not None and body.max_versions > VERSIONS_MAX:
        given["max_versions"] = min(body.max_versions, _STORED_NUMBER_MAX)
        ctx.warn(
            f"a secret has at most {VERSIONS_MAX} versions; with a higher max_versions, writes to a full secret are "
            "rejected instead of removing its oldest version"
        )
    return {name: value for name, value in given.items() if value is not None}


def save_metadata(
    ctx: MountContext, path: str, secret: Secret, body: MetadataWrite | MetadataPatch, custom: dict[str, str] | None
) -> None:
    """Check a write or a patch of a secret's metadata, and store the result.

    `custom` is the secret's whole custom metadata after the request; the caller has worked that out.
    """
    config = load_config(ctx)
    if body.cas_required is False and config.cas_required:
        ctx.warn('"cas_required" set to false, but is mandated by backend config. This value will be ignored.')
    if body.metadata_cas is not None and body.metadata_cas != secret.metadata_version:
        raise InvalidRequest("metadata check-and-set parameter does not match the current version")
    if body.metadata_cas is None and (secret.metadata_cas_required or config.metadata_cas_required):
        raise InvalidRequest("metadata check-and-set parameter required for this call")
    check_custom_metadata(custom or {})
    upkeep = upkeep_after(ctx, secret, body)
    changed = msgspec.structs.replace(
        secret,
        upkeep=None if upkeep == NO_UPKEEP else upkeep,
        updated_ns=ctx.wall_ns,
        custom_metadata=custom or None,
        metadata_version=secret.metadata_version + 1,
        **given_settings(ctx, body),
    )
    changed = generating.apply(ctx, path, secret, changed)  # checks the generated keys, and schedules their rotation
    save(ctx, path, changed)


def upkeep_after(ctx: Context, secret: Secret, body: MetadataWrite | MetadataPatch) -> Upkeep:
    """Return the upkeep of a secret after this request. Omitted fields are kept."""
    sent = {name: getattr(body, name) for name in METADATA_NAMES.intersection(ctx.request.parameters())}
    upkeep = reports.changed_upkeep(secret.upkeep or NO_UPKEEP, sent)
    if "generate" not in sent:
        return upkeep
    # A patch with a map changes single entries, and `with_keys` drops those that it sets to null. A write replaces all
    # entries, and `"generate": null` removes all.
    is_merge = isinstance(body, MetadataPatch) and body.generate is not None
    kept = generating.keys_of(secret) if is_merge else {}
    return generating.with_keys(upkeep, kept | (body.generate or {}), ctx.wall_ns)


def check_custom_metadata(custom: dict[str, str]) -> None:
    if len(custom) > CUSTOM_KEYS_MAX:
        raise _invalid_custom(f"payload must contain at most {CUSTOM_KEYS_MAX} keys, provided {len(custom)}")
    for key, value in custom.items():
        if not 0 < len(key) <= CUSTOM_KEY_CHARACTERS_MAX:
            bounds = f"0 < len(key) <= {CUSTOM_KEY_CHARACTERS_MAX}"
            raise _invalid_custom(f'length of key "{key}" is {len(key)} but must be {bounds}')
        if not 0 < len(value) <= CUSTOM_VALUE_CHARACTERS_MAX:
            bounds = f"0 < len(value) <= {CUSTOM_VALUE_CHARACTERS_MAX}"
            raise _invalid_custom(f'length of value for key "{key}" is {len(value)} but must be {bounds}')
        if not key.isprintable():
            raise _invalid_custom(f"key {key!r} contains unprintable characters")
        if not value.isprintable():
            raise _invalid_custom(f'value for key "{key}" contains unprintable characters')


def _invalid_custom(problem: str) -> InvalidRequest:
    return InvalidRequest(f"1 error occurred:\n\t* custom_metadata validation failed: {problem}\n\n")
