"""Runs the single requests that a change consists of, each with the client's rights and by its own route's handler."""

import inspect
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeAlias

from msgspec import json, structs

from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext, core_context
from conclave.sdk.engine import MountContext, Operation
from conclave.sdk.errors import InvalidRequest, permission_denied
from conclave.system.access.reader import run_handler


class Write(NamedTuple):
    """A request. Without fields, it is a deletion."""

    path: str
    fields: dict[str, Any] | None = None
    run: Callable[[RequestContext], object] | None = None  # replaces the handler


Planned: TypeAlias = Callable[[RequestContext], Write]
"""It is called again in the step that writes, so that a list keeps what others have changed meanwhile."""


def fixed(write: Write) -> Planned:
    return lambda _: write


def policy_path(name: str) -> str:
    return f"sys/policies/acl/{name}"


def require(ctx: RequestContext, write: Write) -> Operation:
    """Return the operation of a write; raise `PermissionDenied` unless the client may send it without an approval."""
    operation = Operation.DELETE if write.fields is None else Operation.UPDATE
    if not permits(ctx, write.path, operation, write.fields):
        raise permission_denied(f"this needs {operation.value!r} on {write.path}")
    return operation


async def perform(ctx: RequestContext, writes: Sequence[Planned]) -> None:
    """Make the writes in order, each in a step of its own."""
    for planned in writes:
        outcome = await ctx.atomically(partial(_start, planned))
        if inspect.isawaitable(outcome) and callable(last := await outcome):
            await ctx.atomically(partial(_finish, planned, last))


def _start(planned: Planned, step: MountContext) -> object:
    ctx = core_context(step)
    operation = require(ctx, write := planned(ctx))
    if write.run:
        return write.run(ctx)
    location = ctx.view.router.locate(write.path)
    engine = ctx.view.engine_of(location.mount) if location.mount else None
    if not location.mount or not engine or not (match := engine.match(location.relative_path, operation)):
        raise InvalidRequest(f"{write.path} was removed meanwhile")
    return run_handler(engine, match, _context_of(ctx, write), write.fields or {})


def _finish(planned: Planned, last: Callable[[MountContext], object], step: MountContext) -> None:
    last(_context_of(core_context(step), planned(core_context(step))))


def _context_of(ctx: RequestContext, write: Write) -> RequestContext:
    mount = ctx.view.router.locate(write.path).mount
    assert mount is not None, "its handler was found"
    there = ctx.for_mount(mount)
    there.request, there.warnings = structs.replace(ctx.request, body=json.encode(write.fields or {})), []
    return there
