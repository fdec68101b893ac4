"""sys/version-history, sys/locked-users, sys/internal/counters: versions of the cluster, locked users, and counters.

A user is *locked* after too many failed logins (`core/login/lockout.py`). Some reads here go through many records, so they
are coroutines, which let other requests run in between. They declare `writes=True` because a coroutine must run on the
leader.

Source: Vault's API pages "sys/version-history", "sys/locked-users" and "sys/internal/counters", and the JSON responses of a
real server.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.request.pipeline import Pipeline
from conclave.core.state import versions
from conclave.core.state.view import AREA_IDENTITY, AREA_TOKENS
from conclave.core.tokens.store import ACCESSOR_DIRECTORIES, listed_accessor
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import NotFound
from conclave.sdk.hints import hints
from conclave.sdk.listing import Page, list_details

COUNTED_MAX: Final = 1000
"""Names counted before yielding to the event loop."""


class WhichLocked(Struct):
    """The selected users."""

    mount_accessor: Annotated[str, Meta(description="Only users of this auth mount.")] = ""


@dataclass
class UsageOperations:
    """The usage part of `sys/`."""

    pipeline: Pipeline
    unlisted = ("internal/",)  # The web interface does not offer these paths.

    @operation("version-history", list=Page, works=Works.IN_NAMESPACES)
    @hints(title="Version history")
    def version_history(self, ctx: RequestContext, body: Page) -> Response:
        """List the versions that have led this cluster."""
        found = versions.history(ctx.view.root)
        shown = {
            each.version: {
                "build_date": "",
                "previous_version": each.previous or None,
                "timestamp_installed": rfc3339(ctx.to_wall(each.installed_ns)),
            }
            for each in found
        }
        return list_details(shown, body)

    @operation("locked-users", read=WhichLocked, writes=True, works=Works.IN_NAMESPACES)
    @hints(is_viewable=True)
    async def locked_users(self, ctx: RequestContext, body: WhichLocked) -> Response:
        """List the locked users."""
        locked = await self.pipeline.lockouts.locked_names(ctx.view, body.mount_accessor)
        accessors: list[dict[str, Any]] = [
            {"mount_accessor": accessor, "counts": len(names), "alias_identifiers": names}
            for accessor, names in locked.items()
        ]
        total = sum(entry["counts"] for entry in accessors)
        here = ctx.view.namespace
        namespace = {
            "namespace_id": here.shown_id,
            "namespace_path": here.path,
            "counts": total,
            "mount_accessors": accessors,
        }
        return Response({"by_namespace": [namespace] if total else [], "total": total})

    @operation("locked-users/{mount_accessor}/unlock/{alias_identifier...}", update=True, works=Works.IN_NAMESPACES)
    @hints(title="Unlock a user")
    def unlock(self, ctx: RequestContext, mount_accessor: str, alias_identifier: str) -> Response:
        """Unlock a user. `sys/locked-users` lists the accessor and the identifier: a user name, or an AppRole role id."""
        self.pipeline.lockouts.unlock(ctx.view, mount_accessor, alias_identifier)
        return Response()

    @operation("internal/counters/tokens", read=True, writes=True, works=Works.IN_NAMESPACES)
    async def count_tokens(self, ctx: RequestContext) -> Response:
        """Count the service tokens."""
        # Each service token has one accessor. `listed_accessor` is empty for other names, and for a revoked token.
        select = partial(listed_accessor, ctx.view.area(AREA_TOKENS))
        total = sum([await _count(ctx, AREA_TOKENS, path, select) for path in ACCESSOR_DIRECTORIES])
        return Response({"counters": {"service_tokens": {"total": total}}})

    @operation("internal/counters/entities", read=True, writes=True, works=Works.IN_NAMESPACES)
    async def count_entities(self, ctx: RequestContext) -> Response:
        """Count the entities."""
        total = await _count(ctx, AREA_IDENTITY, "entity")
        return Response({"counters": {"entities": {"total": total}}})

    @operation("internal/counters/requests", read=True, works=Works.IN_NAMESPACES)
    def count_requests(self, ctx: RequestContext) -> Response:
        """Return 404; `sys/metrics` counts requests."""
        del ctx
        raise NotFound("The functionality has been removed on this path")


async def _count(ctx: RequestContext, area: str, path: str, select: Callable[[str], object] = bool) -> int:
    """Count the names for which `select` is true, all by default, in the directory `path` of one of the core's areas."""
    directory = ctx.view.area(area).directory
    total = 0
    cursor = b""  # It is empty before the first piece, and again after the last.
    while True:
        names, cursor = directory.list_piece(path, cursor, limit=COUNTED_MAX)
        total += sum(1 for name in names if select(name))
        if not cursor:
            return total
        await asyncio.sleep(0)
