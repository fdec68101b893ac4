"""Generated values: the metadata's `generate` maps keys to password policies, and a rotation gives them new values.

* With a `rotation_period`, a secret has one scheduled task, for its next rotation. The period counts from the last rotation
  of all its keys, or from when `generate` was set, so other writes do not postpone it. If `delete_version_after` would delete
  the newest version before the period ends, the secret is rotated earlier.
* A deleted secret is never rotated. Its task ends, and the next write or undelete schedules it again.
* A rotation is a write: it emits the same event, and `Kv.included_write` applies the rules of `data/` to it.

The *upkeep* of a secret is the part of its metadata with these settings; see `records.Upkeep`.
"""

from collections.abc import Collection, Mapping
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, json, structs

from conclave.engines.kv.records import (
    NO_UPKEEP,
    Secret,
    Upkeep,
    add_version,
    data_of,
    delete_after_seconds,
    emit_new_version,
    load,
    load_config,
)
from conclave.sdk import Context, InvalidRequest, MountContext
from conclave.sdk.fields.bodies import bounded, merge_patch
from conclave.sdk.fields.marks import nested
from conclave.sdk.formats import NANOSECONDS, format_duration

TASKS: Final = "rotate/"
"""The name of a task is this and the secret's path."""
KEYS_MAX: Final = 32
"""Generated keys of one secret; one step generates all their values."""
NAME_CHARACTERS_MAX: Final = 256
"""Limit of a generated key, and of the name of its policy."""
PAUSE_SECONDS_MAX: Final = 600
"""The *pause* of a secret is this long, or one rotation period if that is shorter. It has two uses:

* After an undelete, an overdue rotation waits for the pause, so that a mistaken undelete can be undone first.
* A version that expires before its period ends is rotated one pause before its expiry.
"""
ENOUGH_BITS: Final = 80
"""A password policy may be weakened down to this. Its author must not be able to make a secret guessable."""
_FAILED: Final = "kv-v2/rotate-fail"


class _Options(Struct):
    cas: int = 0


Options = Annotated[
    dict[str, Any],
    Meta(description='`{"cas": 3}` writes only if the newest version is 3; `{"cas": 0}` only if there is no version.'),
    nested(_Options),
]


class Rotation(Struct):
    """A rotation on request."""

    keys: Annotated[list[str], Meta(description="The generated keys that get new values; all by default.")] = []
    options: Options = {}


def keys_of(secret: Secret | None, chosen: Collection[str] = ()) -> dict[str, str]:
    """Return the generated keys with their policies: the chosen ones, or else all."""
    if secret is None or secret.upkeep is None or not secret.upkeep.generate:
        return {}
    generate = secret.upkeep.generate
    if not chosen:
        return dict(generate)
    return {key: policy for key, policy in generate.items() if key in chosen}


def rotate(ctx: MountContext, path: str, secret: Secret, chosen: Collection[str] = ()) -> Secret:
    """Write a version with new values, and return the new metadata."""
    upkeep = secret.upkeep or NO_UPKEEP
    keys = keys_of(secret, chosen)
    if not upkeep.generate:
        raise InvalidRequest("this secret has no generated keys; set `generate` in its metadata first")
    has_unknown_key = keys.keys() < set(chosen)  # `keys` has only those chosen keys that are generated.
    if has_unknown_key:
        raise InvalidRequest("keys has a key that is not in the secret's `generate`")
    if secret.is_deleted(ctx.now_ns):
        raise InvalidRequest("the newest version is deleted or destroyed; undelete it, or write a new one first")
    _check_lifetime(ctx, secret)  # The mount's setting may have changed.
    for policy in set(keys.values()):
        if ctx.password_bits(policy) < (upkeep.bits_min or {}).get(policy, 0):
            raise InvalidRequest(
                f"the password policy {policy!r} has become weaker; restore it, or choose another in `generate`"
            )
    before = data_of(ctx.storage, path, secret, secret.current_version) if secret.current_version else b"{}"
    data = bounded(merge_patch(before, json.encode({key: ctx.password(policy) for key, policy in keys.items()})))
    # Only a rotation of all keys starts a new period.
    if keys == upkeep.generate:
        upkeep = structs.replace(upkeep, rotated_ns=ctx.wall_ns)
    secret = structs.replace(secret, upkeep=upkeep)
    # The previous version stays, even with `max_versions=1`.
    secret = add_version(ctx, path, secret, load_config(ctx), data, "rotate", kept_min=2)
    emit_new_version(ctx, "kv-v2/data-write", path, secret)
    plan(ctx, path, secret)
    return secret


def _check_lifetime(ctx: Context, secret: Secret) -> None:
    upkeep = secret.upkeep or NO_UPKEEP
    lifetime_seconds = delete_after_seconds(secret, load_config(ctx))
    # `due_ns` is 0 without automatic rotation, and the lifetime is 0 if versions are never deleted.
    if upkeep.due_ns and 0 < lifetime_seconds <= upkeep.rotation_period_seconds:
        raise InvalidRequest(
            f"rotation_period must be shorter than delete_version_after ({format_duration(lifetime_seconds)}), "
            "or the secret is deleted before its rotation"
        )


# -- the schedule --


async def run(ctx: MountContext, path: str) -> None:
    """Rotate a secret that is due. After a failure, the core runs the task again."""

    def rotate_if_due(step: MountContext) -> None:
        # `planned` is the time at which the task is due, or None. If that is in the future, a request has just moved
        # it.
        if (step.planned(TASKS + path) or 0) > step.now_ns:
            return
        # A missing secret counts as one without a rotation, so `plan` cancels its task.
        secret = load(step, path) or Secret(created_ns=0, updated_ns=0)
        if secret.is_deleted(step.now_ns):
            step.unschedule(TASKS + path)
            if _expiry_ns(secret):  # No client has deleted it: it has expired before it could be rotated.
                step.emit(_FAILED, f"data/{path}")
        elif 0 < next_ns(step, secret) <= step.now_ns:
            rotate(step, path, secret)
        else:
            plan(step, path, secret)

    ctx.emit_on_failure(_FAILED, f"data/{path}")
    await ctx.atomically(rotate_if_due)


def next_ns(ctx: Context, secret: Secret) -> int:
    """Return the cluster's time of the next automatic rotation; 0: never."""
    upkeep = secret.upkeep or NO_UPKEEP
    # `Upkeep.due_ns` is the end of the period by the wall clock. It is 0 without a period or generated keys, and
    # `from_wall` keeps that 0.
    due_ns = ctx.from_wall(upkeep.due_ns)
    expiry_ns = _expiry_ns(secret)
    expires_before_rotation = 0 < expiry_ns <= due_ns
    if expires_before_rotation:
        return expiry_ns - _pause_ns(upkeep)
    return due_ns


def _expiry_ns(secret: Secret) -> int:
    """Return when `delete_version_after` deletes the newest version; 0: never, or a client has done so."""
    newest = secret.versions.get(secret.current_version)
    if newest is None or newest.is_destroyed or newest.deleted_by:
        return 0
    return newest.deletion_ns


def _pause_ns(upkeep: Upkeep) -> int:
    return min(upkeep.rotation_period_seconds, PAUSE_SECONDS_MAX) * NANOSECONDS


def plan(ctx: MountContext, path: str, secret: Secret) -> None:
    """Schedule the next rotation, or cancel it if there is none."""
    if at_ns := next_ns(ctx, secret):
        ctx.schedule(TASKS + path, at_ns)
    else:
        ctx.unschedule(TASKS + path)


def resume(ctx: MountContext, path: str, secret: Secret) -> None:
    """Schedule the rotation again after a write or an undelete, if the task has ended while the secret was deleted."""
    upkeep = secret.upkeep
    if upkeep is not None and upkeep.due_ns and ctx.planned(TASKS + path) is None:
        ctx.schedule(TASKS + path, max(ctx.from_wall(upkeep.due_ns), ctx.now_ns + _pause_ns(upkeep)))


# -- changes of the metadata --


def with_keys(upkeep: Upkeep, given: Mapping[str, Any], wall_ns: int) -> Upkeep:
    """Return the upkeep with these generated keys, except those whose policy is None."""
    generate = {key: policy for key, policy in given.items() if policy is not None}
    if len(generate) > KEYS_MAX:
        raise InvalidRequest(f"generate has at most {KEYS_MAX} keys")
    names = (*generate, *generate.values())
    has_empty_key = "" in generate
    if has_empty_key or not all(map(_is_valid_name, names)):
        raise InvalidRequest(
            'generate maps keys to names of password policies, or to "" for the default one; '
            f"each has at most {NAME_CHARACTERS_MAX} characters, which must be printable"
        )
    if not generate:
        return structs.replace(upkeep, generate=None, rotated_ns=0, bits_min=None)
    return structs.replace(upkeep, generate=generate, rotated_ns=upkeep.rotated_ns or wall_ns)


def _is_valid_name(name: object) -> bool:
    return isinstance(name, str) and len(name) <= NAME_CHARACTERS_MAX and name.isprintable()


def is_changed(before: Upkeep, after: Upkeep) -> bool:
    """Tell whether other values are generated, or at other times."""
    return (before.generate, before.due_ns) != (after.generate, after.due_ns)


def apply(ctx: MountContext, path: str, before: Secret, after: Secret) -> Secret:
    """Check and complete new metadata, and move the task.

    Only the changed settings are checked. So a client can write other metadata even if an old setting has become invalid.

    Somebody who may edit a password policy could weaken it, and then guess the next value. So the strength of a policy is
    recorded in `bits_min` when the secret first uses it, up to `ENOUGH_BITS`. `rotate` rejects a policy that has fallen
    below that.
    """
    old = before.upkeep or NO_UPKEEP
    new = after.upkeep or NO_UPKEEP
    if new.generate:
        changed_pairs = new.generate.items() - keys_of(before).items()
        chosen_policies = {policy for _, policy in changed_pairs}
        bits = {policy: min(ctx.password_bits(policy), ENOUGH_BITS) for policy in chosen_policies}
        bits.update(old.bits_min or {})  # A policy that the secret already uses keeps its recorded minimum.
        bits_min = {policy: bits[policy] for policy in new.generate.values()}
        after = structs.replace(after, upkeep=structs.replace(new, bits_min=bits_min))
    if old.due_ns != new.due_ns or before.delete_version_after_seconds != after.delete_version_after_seconds:
        _check_lifetime(ctx, after)
    if is_changed(old, new):
        plan(ctx, path, after)
    return after
