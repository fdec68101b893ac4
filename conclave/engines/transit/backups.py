"""transit/backup and restore: a key with all its versions and settings, unencrypted, in Conclave's own format.

`restore` also takes the backups of Vault and OpenBao (`vault_backups.py`).

A *grant* on a key can require that other people approve each use (`sdk/engine/levels.py`). A deleted key that is
restored under its name needs those approvals again. Under another name, or in another mount, it is a new key, as after an
export and an import.
"""

import base64
import binascii
from collections.abc import Iterator, Sequence
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from conclave.engines.transit import keyset, primitives, vault_backups
from conclave.engines.transit.keyset import Key, KeyVersion
from conclave.engines.transit.rotation import check_period, keep
from conclave.sdk import (
    MULTILINE,
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Request,
    Response,
    Step,
    confidential,
    hints,
    in_path,
    operation,
)
from conclave.sdk.errors import InvalidReference
from conclave.sdk.fields.bodies import decode_fields
from conclave.sdk.formats import Data, Seconds, clean_value

BACKUP_VERSION: Final = 1
BACKUP_CHARACTERS_MAX: Final = 2 << 20
"""The longest accepted backup; a key with the maximum of versions is shorter."""
VAULT_CHARACTERS_MAX: Final = 5 << 20
"""The same for Vault's format, which has each version twice, and numbers in decimal."""
BODY_BYTES_MAX: Final = VAULT_CHARACTERS_MAX + (64 << 10)
_JSON_START: Final = "ey"
"""How a JSON object starts in base64. Vault's backups are JSON; Conclave's start with the byte `BACKUP_VERSION`."""


class Backup(Struct):
    backup: Annotated[
        Data,
        Meta(description="Required. The result of `transit/backup`, from Conclave, Vault or OpenBao."),
        confidential(),
        MULTILINE,
    ] = ""
    name: Annotated[str, Meta(description="The name of the key; the backup's by default."), in_path("name")] = ""
    force: Annotated[bool, Meta(description="Replace an existing key.")] = False
    auto_rotate_period: Annotated[Seconds | None, Meta(description="The rotation period; the backup's by default.")] = (
        None
    )


class BackupOperations(Engine):
    """The part of transit that backs up and restores keys."""

    type = "transit-backups"

    @operation("backup/{name}", read=True)
    def backup(self, ctx: Context, name: str) -> Response:
        """Return a key with all its versions, unencrypted. It needs `exportable` and `allow_plaintext_backup`."""
        key = keyset.find(ctx, name)
        if key is None:
            raise InvalidReference(f'1 error occurred:\n\t* key "{name}" not found\n\n')
        _reject_external(key)
        if not key.is_exportable:
            raise InvalidReference("1 error occurred:\n\t* exporting is disallowed on the policy\n\n")
        if not key.allows_plaintext_backup:
            raise InvalidReference("1 error occurred:\n\t* plaintext backup is disallowed on the policy\n\n")
        packed = bytes([BACKUP_VERSION]) + msgspec.msgpack.encode(key)
        return Response({"backup": base64.b64encode(packed).decode()})

    @operation("restore", update=Backup, body_bytes_max=BODY_BYTES_MAX)
    @hints(title="Restore a backup", destroys="With `force`, a key of the same name is lost.")
    async def restore(self, ctx: Context, body: Backup) -> Step:
        """Restore a key from a backup, under its own name or another one."""
        return await _restore(ctx, body, body.name)

    @operation("restore/{name}", update=Backup, body_bytes_max=BODY_BYTES_MAX)
    async def restore_as(self, ctx: Context, name: str, body: Backup) -> Step:
        """Restore a key from a backup under this name."""
        return await _restore(ctx, body, name)


class _Named(Struct):
    name: str


class _ForeignStart(Struct):
    """The part of Vault's backup with the key's name."""

    policy: _Named


class _OwnStart(Struct, array_like=True):
    """The first field of a `Key`, which is encoded as an array. Decoding skips the other fields."""

    name: str


def name_in_backup(request: Request) -> str:
    """Return the name of the key in a request's backup, without decoding the key.

    Policies and approvals need the name before the handler runs. It is empty for a malformed request, which the handler
    rejects.
    """
    if len(request.body) > BODY_BYTES_MAX:
        return ""
    try:
        text = decode_fields(Backup, request)[0].backup
        packed = primitives.decode_base64(clean_value(text))
        if _is_foreign(text):
            return msgspec.json.decode(packed, type=_ForeignStart).policy.name
        return msgspec.msgpack.decode(packed[1:], type=_OwnStart).name
    except InvalidRequest, ValueError, RecursionError, msgspec.MsgspecError:
        return ""


def _reject_external(key: Key) -> None:
    if key.type == primitives.EXTERNAL.name:
        raise InvalidRequest("backups are not supported for keys of type external-key")


def _is_foreign(backup: str) -> bool:
    """Tell whether a backup has the format of Vault and OpenBao."""
    # A text from a file may begin with a byte order mark or white space.
    return backup[:16].lstrip("\ufeff \t\r\n").startswith(_JSON_START)


async def _restore(ctx: Context, body: Backup, name: str) -> Step:
    is_foreign = _is_foreign(body.backup)
    key = await ctx.in_thread(lambda: _unpacked(ctx, body.backup, is_foreign=is_foreign))
    _reject_external(key)
    name = name or key.name
    if not name or "/" in name or not key.is_sound:
        raise InvalidRequest("the backup is corrupt, or the name is invalid")
    keyset.check_capacity(list(key.versions.values()))
    if body.auto_rotate_period is not None:
        key = msgspec.structs.replace(key, auto_rotate_period_seconds=body.auto_rotate_period)
    check_period(key.auto_rotate_period_seconds)
    for versions in _pieces(key):
        await ctx.in_thread(lambda versions=versions: _check_versions(key, versions))  # type: ignore[misc]  # bound now

    def put(step: MountContext) -> Response:
        if keyset.find(step, name) is not None and not body.force:
            raise InvalidRequest(f"1 error occurred:\n\t* key {name!r} already exists\n\n")
        keep(step, msgspec.structs.replace(key, name=name))
        step.inherit_approvals(f"keys/{name}")
        return Response()

    return put


def _pieces(key: Key) -> Iterator[list[KeyVersion]]:
    """Yield the versions in groups, each of which is checked in one call of a thread."""
    # Checking an RSA key takes milliseconds, and other requests share the threads. So a slow type has one version per group.
    versions = list(key.versions.values())
    length = 1 if key.kind.is_slow else len(versions)
    return (versions[start : start + length] for start in range(0, len(versions), length))


def _check_versions(key: Key, versions: Sequence[KeyVersion]) -> None:
    """Check the restored versions: the backup may have been changed, and later uses rely on valid keys."""
    try:
        for version in versions:
            if version.key or key.kind.is_symmetric:
                # `check_kept` returns the public half of a valid key, which is empty for a symmetric one.
                is_sound = primitives.check_kept(key.kind, version.key) == version.public_text
            else:  # Only the public half was imported. No keys can be derived from that.
                primitives.check_type(key.kind, version.public)
                is_sound = not key.is_derived
            if not is_sound:
                raise ValueError("the two halves do not match")  # noqa: TRY301  (reported like a failed check)
    except ValueError:
        raise InvalidRequest("the backup contains an invalid key") from None


def _unpacked(ctx: Context, text: str, *, is_foreign: bool) -> Key:
    if not text:
        raise InvalidRequest("'backup' must be supplied")
    characters_max = VAULT_CHARACTERS_MAX if is_foreign else BACKUP_CHARACTERS_MAX
    if len(text) > characters_max:
        raise InvalidRequest(f"a backup has at most {characters_max} characters")
    try:
        packed = primitives.decode_base64(clean_value(text))
    except ValueError as error:
        raise InvalidRequest(f"1 error occurred:\n\t* {error}\n\n") from None
    if is_foreign:
        return vault_backups.convert(packed, ctx.random)
    try:
        if packed[:1] != bytes([BACKUP_VERSION]):
            raise InvalidRequest("the backup comes from an unknown version of this server")
        return msgspec.msgpack.decode(packed[1:], type=Key)
    except msgspec.MsgspecError, binascii.Error:
        raise InvalidRequest("the backup is corrupt") from None
