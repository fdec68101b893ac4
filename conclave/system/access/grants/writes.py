"""Runs the single requests that a change consists of, each with the client's rights and by its own route's handler."""

import inspect
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from msgspec import json, structs

from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.local_node import LocalNode
from conclave.core.request.request_audit import RequestAudit
from conclave.sdk.engine import MountContext, Operation, Response
from conclave.sdk.errors import InvalidRequest, RequestError, permission_denied
from conclave.system.access.reader import run_handler


class Write(NamedTuple):
    """A request. Without fields, it is a deletion."""

    path: str
    fields: dict[str, Any] | None = None
    run: Callable[[RequestContext], object] | None = None  # replaces the handler


type Planned = Callable[[RequestContext], Write]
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


async def perform_audited(node: LocalNode, ctx: RequestContext, planned: Planned, request_id: str) -> None:
    """Make a write between two audit records, like a request. They lack its fields, which can list a whole group."""
    audit, pipeline = RequestAudit(node.audit_broker), node.pipeline

    def recorded(step: RequestContext) -> Write:
        write = planned(step)
        if audit.subject is None:  # A write with several steps is planned again.
            operation = Operation.DELETE if write.fields is None else Operation.UPDATE
            request = structs.replace(step.request, id=request_id, operation=operation, path=write.path, body=b"")
            plan = pipeline.planner.plan(request, step.view)
            audit.authorized(partial(pipeline.authorizer.subject, plan, request, step.view, None), step.token_record)
        return write

    try:
        await perform(ctx, [recorded])
    except RequestError as error:
        audit.recorded(error)
        raise
    if isinstance(failure := audit.recorded(Response()), RequestError):
        raise failure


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
