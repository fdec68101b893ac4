"""Rotation of keys: on request, or automatically when the latest version reaches the age `auto_rotate_period`.

A key with a period has a task (`MountContext.schedule`), which is rescheduled whenever the key is stored. So a manual
rotation delays the next automatic one, and deleted and soft-deleted keys are not rotated. Source: Vault's API page "Transit
secrets engine"; messages recorded from a real server.
"""

from collections.abc import Callable
from typing import Final, override

import msgspec

from conclave.engines.transit import external, keyset
from conclave.engines.transit.keyset import KEYS, Key, KeyVersion
from conclave.engines.transit.primitives import EXTERNAL, KeyType
from conclave.sdk import Context, Engine, InvalidRequest, MountContext, Response, Step, hints, operation
from conclave.sdk.fields.managed_keys import ManagedKey, reject_managed_key
from conclave.sdk.formats import NANOSECONDS

PERIOD_SECONDS_MIN: Final = 3600
_TASK_PREFIX: Final = "rotate/"


class Rotate(msgspec.Struct):
    """Where the new version comes from."""

    managed_key_name: ManagedKey = ""
    managed_key_id: ManagedKey = ""
    external_key_ref: external.Reference = ""


class RotationOperations(Engine):
    """The part of transit that rotates keys."""

    type = "transit-rotation"

    @operation("keys/{name}/rotate", update=Rotate)
    @hints(destroys="")  # Nothing is lost, so the web interface asks for no confirmation.
    async def rotate(self, ctx: MountContext, name: str, body: Rotate) -> Step:
        """Add a new version to a key, which is used from now on."""
        reject_managed_key(body.managed_key_name, body.managed_key_id)
        return await _rotation(ctx, name, body.external_key_ref)

    @override
    async def run_task(self, ctx: MountContext, task: str) -> Step | None:
        """Rotate a key that is due, or fetch the public key that an imported version of an external key lacks."""
        if task.startswith(external.PUBLIC_KEY_TASK):
            return await external.fetch_public_key(ctx, task)
        name = task.removeprefix(_TASK_PREFIX)
        key = keyset.find(ctx, name)
        if key is None or not _due_ns(key):  # The key is gone, or no longer rotates automatically.
            return None
        return await _rotation(ctx, name)


async def prepare_version(
    ctx: MountContext, kind: KeyType, key_size: int, reference: str
) -> Callable[[MountContext], KeyVersion]:
    """Do the slow part of creating a key's version, and return a function that finishes it in the step that stores it.

    The slow part is generating a private key such as RSA's, or linking to the key of `sys/external-keys` that `reference`
    names.
    """
    if kind is EXTERNAL:
        return await external.link(ctx, reference)
    if kind.is_slow and kind.generate is not None:
        private = await ctx.in_thread(kind.generate)
        return lambda step: keyset.version_of(step, private)
    return lambda step: keyset.new_version(step, kind, key_size)


async def _rotation(ctx: MountContext, name: str, reference: str = "") -> Step:
    before = _rotatable(ctx, name)
    external.check_reference(before.kind, reference, "rotate")
    new_version = await prepare_version(ctx, before.kind, before.key_size, reference)

    def add(step: MountContext) -> Response:
        key = _rotatable(step, name)  # Other requests may have changed it while the version was prepared.
        if (key.type, key.key_size) != (before.type, before.key_size):
            raise InvalidRequest("the key was replaced meanwhile; try again")
        # `is_imported` describes only the latest version. Once it is False, `import_version` rejects the key.
        key = msgspec.structs.replace(key.with_version(new_version(step)), is_imported=False)
        keep(step, key)
        step.emit("transit/rotate", f"keys/{name}", name=name, latest_version=key.latest_version)
        return described(step, key)

    return add


def _rotatable(ctx: Context, name: str) -> Key:
    key = keyset.usable(ctx, name, missing="key not found")
    if not key.allows_rotation:
        raise InvalidRequest(f"imported key {name} does not allow rotation; give it a new version by import_version")
    return key


def check_period(seconds: int) -> None:
    """Check that a key can have this rotation period.

    Raises:
        InvalidRequest: it is too short.
    """
    if 0 < seconds < PERIOD_SECONDS_MIN:
        raise InvalidRequest("auto rotate period must be 0 to disable or at least an hour")


def keep(ctx: MountContext, key: Key) -> None:
    """Store a new or changed key, and schedule its next rotation."""
    keyset.save(ctx, key)
    due_ns = _due_ns(key)
    if due_ns:
        ctx.schedule(_task(key.name), due_ns)
    else:
        ctx.unschedule(_task(key.name))


def forget(ctx: MountContext, key: Key) -> None:
    """Delete a key and its scheduled rotation."""
    ctx.storage.delete(KEYS.path(key.name))
    ctx.unschedule(_task(key.name))


def described(ctx: MountContext, key: Key, context: bytes = b"") -> Response:
    """Return a key's description, with a warning if its period has no effect. `context` is that of key derivation."""
    # An older release stored the period, but scheduled no task. Such a key is not rotated, so it is shown without a period.
    if _due_ns(key) and ctx.planned(_task(key.name)) is None:
        ctx.warn(
            "This key has an auto_rotate_period from before an upgrade, which has no effect until it is set again."
        )
        key = msgspec.structs.replace(key, auto_rotate_period_seconds=0)
    return Response(key.describe(ctx, context))


def _due_ns(key: Key) -> int:
    """Return when a key must be rotated; 0: never."""
    if not key.auto_rotate_period_seconds or not key.allows_rotation or key.is_soft_deleted:
        return 0
    return key.versions[key.latest_version].created_ns + key.auto_rotate_period_seconds * NANOSECONDS


def _task(name: str) -> str:
    return _TASK_PREFIX + name
