"""Generated values: the metadata's `generate` maps keys to password policies, and a rotation gives them new values.

* With a `rotation_period`, a secret has one task. The period counts from the last rotation of all its keys, or from when
  `generate` was set, so other writes do not postpone it.
* A deleted secret is never rotated. Its task ends, and the next write or undelete schedules it again.
* A rotation is a write: it emits the same event, and `Kv.included_write` applies the rules of `data/` to it.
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
from conclave.sdk import InvalidRequest, MountContext
from conclave.sdk.fields.bodies import bounded, merge_patch
from conclave.sdk.formats import NANOSECONDS, format_duration

TASKS: Final = "rotate/"
"""The name of a task is this and the secret's path."""
KEYS_MAX: Final = 32
"""Generated keys of one secret; one step generates all their values."""
NAME_CHARACTERS_MAX: Final = 256
"""Limit of a generated key, and of the name of its policy."""
PAUSE_SECONDS_MAX: Final = 600
"""An overdue rotation waits this long, or one period, after an undelete: `kv move` undeletes versions for a moment."""


class Rotation(Struct):
    """A rotation on request."""

    keys: Annotated[list[str], Meta(description="The generated keys that get new values; all by default.")] = []
    options: Annotated[dict[str, Any], Meta(description="`cas`: the version to replace, 0 for none.")] = {}


def keys_of(secret: Secret | None, chosen: Collection[str] = ()) -> dict[str, str]:
    """Return the generated keys with their policies: the chosen ones, or else all."""
    generate = (secret and secret.upkeep and secret.upkeep.generate) or {}
    return {key: policy for key, policy in generate.items() if not chosen or key in chosen}


def rotate(ctx: MountContext, path: str, secret: Secret, chosen: Collection[str] = ()) -> Secret:
    """Write a version with new values, and return the new metadata."""
    upkeep, keys = secret.upkeep or NO_UPKEEP, keys_of(secret, chosen)
    if not upkeep.generate:
        raise InvalidRequest("this secret has no generated keys; set `generate` in its metadata first")
    if keys.keys() < set(chosen):
        raise InvalidRequest("keys has a key that is not in the secret's `generate`")
    if secret.is_deleted(ctx.now_ns):
        raise InvalidRequest("the newest version is deleted or destroyed; undelete it, or write a new one first")
    before = data_of(ctx.storage, path, secret, secret.current_version) if secret.current_version else b"{}"
    data = bounded(merge_patch(before, json.encode({key: ctx.password(policy) for key, policy in keys.items()})))
    if keys == upkeep.generate:
        upkeep = structs.replace(upkeep, rotated_ns=ctx.wall_ns)
    secret = structs.replace(secret, upkeep=upkeep)
    secret = add_version(ctx, path, secret, load_config(ctx), data, "rotate", kept_min=2)
    emit_new_version(ctx, "kv-v2/data-write", path, secret)
    plan(ctx, path, upkeep)
    return secret


# -- the schedule --


async def run(ctx: MountContext, path: str) -> None:
    """Rotate a secret that is due. After a failure, the core runs the task again."""

    def rotate_if_due(step: MountContext) -> None:
        if (step.planned(TASKS + path) or 0) > step.now_ns:  # A request has just moved the task.
            return
        secret = load(step, path)
        if secret and secret.upkeep and secret.upkeep.due_ns and not secret.is_deleted(step.now_ns):
            rotate(step, path, secret)
        else:
            step.unschedule(TASKS + path)

    ctx.emit_on_failure("kv-v2/rotate-fail", f"data/{path}")
    await ctx.atomically(rotate_if_due)


def plan(ctx: MountContext, path: str, upkeep: Upkeep) -> None:
    """Schedule the next rotation, or cancel it if there is none."""
    if upkeep.due_ns:
        ctx.schedule(TASKS + path, ctx.from_wall(upkeep.due_ns))
    else:
        ctx.unschedule(TASKS + path)


def resume(ctx: MountContext, path: str, secret: Secret) -> None:
    """Schedule the rotation of a secret whose task has ended."""
    upkeep = secret.upkeep
    if upkeep is not None and upkeep.due_ns and ctx.planned(TASKS + path) is None:
        pause_ns = min(upkeep.rotation_period_seconds, PAUSE_SECONDS_MAX) * NANOSECONDS
        ctx.schedule(TASKS + path, max(ctx.from_wall(upkeep.due_ns), ctx.now_ns + pause_ns))


# -- changes of the metadata --


def with_keys(upkeep: Upkeep, given: Mapping[str, Any], wall_ns: int) -> Upkeep:
    """Return the upkeep with these generated keys, except those whose policy is None."""
    generate = {key: policy for key, policy in given.items() if policy is not None}
    if len(generate) > KEYS_MAX:
        raise InvalidRequest(f"generate has at most {KEYS_MAX} keys")
    names = (*generate, *generate.values())
    if "" in generate or not all(
        isinstance(it, str) and len(it) <= NAME_CHARACTERS_MAX and it.isprintable() for it in names
    ):
        raise InvalidRequest(
            'generate maps keys to names of password policies, or to "" for the default one; '
            f"each has at most {NAME_CHARACTERS_MAX} characters, which must be printable"
        )
    if not generate:
        return structs.replace(upkeep, generate=None, rotated_ns=0)
    return structs.replace(upkeep, generate=generate, rotated_ns=upkeep.rotated_ns or wall_ns)


def is_changed(before: Upkeep, after: Upkeep) -> bool:
    """Tell whether other values are generated, or at other times."""
    return (before.generate, before.due_ns) != (after.generate, after.due_ns)


def apply(ctx: MountContext, path: str, before: Secret, after: Secret) -> None:
    """Check new metadata, and move the task. Unchanged settings pass, so that other clients can still write."""
    old, new = before.upkeep or NO_UPKEEP, after.upkeep or NO_UPKEEP
    for _, policy in keys_of(after).items() - keys_of(before).items():
        ctx.password(policy)
    if new.due_ns and (old.due_ns, before.delete_version_after_seconds) != (
        new.due_ns,
        after.delete_version_after_seconds,
    ):
        lifetime_seconds = delete_after_seconds(after, load_config(ctx))
        if 0 < lifetime_seconds <= new.rotation_period_seconds:
            raise InvalidRequest(
                f"rotation_period must be shorter than delete_version_after ({format_duration(lifetime_seconds)}), "
                "or the secret is deleted before its rotation"
            )
    if is_changed(old, new):
        plan(ctx, path, new)
