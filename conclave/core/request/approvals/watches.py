"""Detects writes to a mount or namespace while its deletion waits for an approval, without reading its content.

An approver agrees to the deletion of the content as it is then, so the approval must not cover a secret that is written
later. When the deletion is *held* (stored to wait for its approval), a random value is stored for the mount or namespace: the
*watch*. The next write there removes the watch in its own transaction. The approved deletion is *released* (run) only if it
finds the same value again (`system/routes/subjects.py`). A held request about very many entities watches `identity/`, too.

A write that finds no watch changes nothing here. But the lookup is in the read set of a prepared write, so the leader notices
a watch that has started in between. Jobs, logins and deletions leave the watch alone.
"""

from typing import Final

from conclave.core.context.request_context import RequestContext
from conclave.core.request.approvals.records import ROUTES
from conclave.core.state.view import AREA_TOKENS, StateView
from conclave.sdk.engine import Operation

_WATCHES: Final = "watch/"  # in the root namespace, because the watched one may be sealed
_CACHED_BYTES: Final = 500  # the estimated memory of one path and storage key in the cache of `_watches`
_ADDING_NOTHING: Final = (Operation.READ, Operation.LIST, Operation.SCAN, Operation.DELETE)


def watch(ctx: RequestContext, watched_id: str) -> bytes | None:
    """Return the watch of a mount (by its uuid) or namespace (by its id); None if there is none.

    This also changes state, depending on the request: holding starts a watch unless one exists, and the release ends it.
    The review of a held request only reads it.
    """
    records = ctx.view.root.area(AREA_TOKENS)
    path = _WATCHES + watched_id
    value = records.get(path)
    if ctx.request.approval:  # Only a released request has one.
        records.delete(path)
    elif value is None and not ctx.location.path.startswith(ROUTES):  # A review is a request to `ROUTES`.
        value = ctx.random(16)
        records.put(path, value)
    return value


def note_write(ctx: RequestContext) -> None:
    """End the watches of a request's mount and namespace, if its handler or step has stored content there."""
    view = ctx.view
    plan = ctx.plan
    if view.transaction.is_writable and plan.is_authenticated and plan.info:
        for path, key in _watches(view, plan.info.uuid):
            if view.transaction.get(key) and view.transaction.has_changes and not _is_use(ctx):
                view.root.area(AREA_TOKENS).delete(path)


def note_arrival(view: StateView, mount_uuid: str = "") -> None:
    """End the watches of a namespace, and with `mount_uuid` that of a mount, which get content by a request elsewhere.

    That happens when a mount or a secret is moved there, or when a role of the mount gets a grant.
    """
    for path, _ in _watches(view, mount_uuid):
        view.root.area(AREA_TOKENS).delete(path)


def _watches(view: StateView, mount_uuid: str) -> list[tuple[str, bytes]]:
    """Return the paths and storage keys of the possible watches. They are cached, because each write needs them."""
    # Only a sealed namespace is deleted together with its children. So of the namespaces above, only those with a seal
    # (`seal_ids`) can lose this content. An empty id stands for no mount, or for the root namespace, which has no watch.
    ids = (mount_uuid, view.namespace.id, *view.namespace.seal_ids)
    found: list[tuple[str, bytes]] | None = view.barrier.caches[_watches].get(ids)
    if found is None:
        found = [(_WATCHES + it, view.root.area(AREA_TOKENS).directory.key_of(_WATCHES + it)) for it in ids if it]
        view.barrier.caches[_watches].put(ids, found, _CACHED_BYTES * len(found))
    return found


def _is_use(ctx: RequestContext) -> bool:
    """Tell whether a request adds no content, even if it stores something, such as the secret id of an AppRole."""
    if ctx.request.operation in _ADDING_NOTHING:
        return True
    declared = ctx.plan.declaration
    return declared is not None and ctx.engine.only_uses(declared.pattern)
