"""Detects writes to a mount or namespace while its deletion waits for an approval, without reading its content.

Holding the deletion stores a random value, the watch. The next write there removes it in its own transaction. Other writes
only look it up; that also puts it into the read set of a prepared write. Jobs, logins and deletions leave it alone.
"""

from fnmatch import fnmatchcase
from typing import Final

from conclave.core.context.request_context import RequestContext
from conclave.core.request.approvals.records import ROUTES
from conclave.core.state.view import AREA_TOKENS, StateView
from conclave.sdk.engine import Operation

_WATCHES: Final = "watch/"  # in the root namespace, because the watched one may be sealed
_ADDING_NOTHING: Final = (Operation.READ, Operation.LIST, Operation.SCAN, Operation.DELETE)


def watch(ctx: RequestContext, watched_id: str) -> bytes | None:
    """Return the watch of a mount or namespace. Holding a deletion starts it, the release ends it, a review only reads it."""
    records, path = ctx.view.root.area(AREA_TOKENS), _WATCHES + watched_id
    value = records.get(path)
    if ctx.request.approval:
        records.delete(path)
    elif value is None and not ctx.location.path.startswith(ROUTES):
        records.put(path, value := ctx.random(16))
    return value


def note_write(ctx: RequestContext) -> None:
    """End the watches of a request's mount and namespace, if its handler or step has stored content there."""
    view = ctx.view
    if view.transaction.has_changes and ctx.plan.is_authenticated and ctx.plan.info:
        for path in _watches(view, ctx.mount.uuid):
            if ctx.request.operation not in _ADDING_NOTHING and not _is_use(ctx):
                view.root.area(AREA_TOKENS).delete(path)


def note_arrival(view: StateView) -> None:
    """End the watches of a namespace into which a mount has moved."""
    for path in _watches(view):
        view.root.area(AREA_TOKENS).delete(path)


def _watches(view: StateView, *ids: str) -> list[str]:
    if view.namespace.id:  # Only a sealed namespace can be deleted with its descendants.
        ids = (*ids, view.namespace.id, *view.namespace.seal_ids)
    return [_WATCHES + each for each in ids if view.root.area(AREA_TOKENS).recall(_WATCHES + each, bytes)]


def _is_use(ctx: RequestContext) -> bool:
    engine, declared = ctx.engine, ctx.plan.declaration
    patterns = (*engine.transient_writes, *(each.pattern for each in engine.subjects if each.role))
    return declared is not None and any(fnmatchcase(declared.pattern, each) for each in patterns)
