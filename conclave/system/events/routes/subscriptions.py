"""sys/events: subscriptions, and the settings of the event log.

This file checks a request for a subscription, and turns it into a `Wish`. The node's `Hub` then streams the events
(`system/events/hub.py`). A *cursor* is a position in the event log, from which a client can resume after a disconnect.

The hub's modules are imported lazily. The first subscription imports them in a thread, so that the event loop does not wait.

Source: Vault's page "Event notifications". Vault has no paths, cursors, server-sent events or settings.
"""

import asyncio
import importlib
from dataclasses import dataclass
from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from conclave.core.context.request_context import RequestContext
from conclave.core.events.demand import LogSettings, configure_log, log_settings
from conclave.core.events.emitting import is_recording
from conclave.core.events.log import Cursor
from conclave.core.local_node import LocalNode
from conclave.core.node.event_demand import EventDemand
from conclave.core.state.http_settings import HttpRules
from conclave.formats.duration_fields import Seconds
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.hints import hints
from conclave.sdk.messages import Stream
lazy from conclave.system.events.advice import warnings_for
lazy from conclave.system.events.hub import Hub
lazy from conclave.system.events.selection import Selection
lazy from conclave.system.events.subscriber import Wish

CURSOR_HEADER: Final = "X-Conclave-Cursor"
NO_STREAM: Final = 'a subscription needs a WebSocket, or the header "Accept: text/event-stream"'
LAST_USE: Final = "this was the last use of the token, and a subscription needs one that stays valid"
OPERATOR_GAP_NS: Final = 300 * 10**9
"""Vault Secrets Operator pauses before each of four attempts to reconnect, for up to 190 seconds in all. It would miss the
changes of that time, so its streams start this much earlier. They never start before its token was created, because it reads
all its secrets after a login."""
_MISSPELLED: Final = {"paths": "path", "namespace": "namespaces", "filters": "filter", "last_event_id": "cursor"}
"""These are rejected: a stream cannot warn of unknown parameters, and ignoring one would select unexpected events."""


class SubscribeFields(Struct):
    """The events of a subscription, and their form."""

    path: Annotated[str, Meta(description="Only events whose path matches this pattern. Can be repeated.")] = ""
    namespaces: Annotated[
        list[str], Meta(description="Patterns of child namespaces whose events are included. Can be repeated.")
    ] = []
    filter: Annotated[
        str,
        Meta(
            description='Only events that satisfy this expression, such as `operation == "data-write"`; see '
            "docs/reference/event-delivery.md."
        ),
    ] = ""
    cursor: Annotated[str, Meta(description="Start after this event. The header `Last-Event-ID` has precedence.")] = ""
    json: Annotated[bool, Meta(description="Send JSON instead of protobuf over a WebSocket.")] = False


class ConfigFields(Struct):
    """How much the event log keeps. Omitted fields stay as they are."""

    retention: Annotated[Seconds | UnsetType, Meta(description="How long a cursor stays valid; `1h` by default.")] = (
        UNSET
    )
    max_bytes: Annotated[
        int | UnsetType, Meta(description="The oldest events are deleted beyond this size; 32 MiB by default.")
    ] = UNSET


type _StartedHub = Hub | None
"""The dataclass evaluates its annotations, which would import `Hub`. An alias is not evaluated."""


@dataclass
class EventOperations:
    """The part of `sys/` for events."""

    node: LocalNode
    event_demand: EventDemand
    http_rules: HttpRules
    _event_hub: _StartedHub = None
    # The web interface generates no page for this route.
    unlisted = ("events/subscribe",)

    # The addressed node serves the stream (`is_local`), but one without a quorum may redirect the client. With `counts_uses`,
    # a token with a use limit is accepted, too.
    @operation(
        "events/subscribe/{event_type...}",
        read=SubscribeFields,
        is_local=True,
        counts_uses=True,
        works=Works.IN_NAMESPACES | Works.BY_REDIRECT,
    )
    async def subscribe_to_events(self, ctx: RequestContext, event_type: str, body: SubscribeFields) -> Response:
        """Stream the events of a type, over a WebSocket or as server-sent events."""
        stream = self._checked_stream(ctx)
        if self._event_hub is None:
            await _load("hub")
            await _load("advice")
        wish = _wish_of(ctx, stream, event_type, body)
        # If the token has a use limit, this handler first runs on the leader as a write, only to count the use. It then runs
        # again on the node that the client is connected to, which streams the events (`core/node/local.py`).
        # Only a write has an `attempt`, so this is that first run.
        if ctx.attempt is not None:
            return Response()
        if wish.is_binary:
            await _load("binary")

        has_plugins = bool(ctx.view.engines.plugins or ctx.view.methods.plugins)
        self._event_hub = self._event_hub or Hub(self.node, self.event_demand)
        subscriber = await self._event_hub.subscribe(wish)
        headers = {CURSOR_HEADER: str(subscriber.start)}
        namespace = ctx.plan.location.namespace.path
        warnings = warnings_for(wish.selection, subscriber.access, namespace, has_plugins=has_plugins)
        return Response(download=subscriber, content_type="text/event-stream", headers=headers, warnings=warnings)

    def _checked_stream(self, ctx: RequestContext) -> Stream:
        stream = ctx.request.stream
        if stream is None:
            raise InvalidRequest(NO_STREAM)
        for name in _MISSPELLED.keys() & ctx.request.query.keys():
            raise InvalidRequest(f'unknown parameter "{name}"; use "{_MISSPELLED[name]}"')
        if ctx.request.wrap_ttl_seconds:
            raise InvalidRequest("a subscription cannot be wrapped")
        # Browsers apply no CORS to a WebSocket, so the server must reject the pages of other sites. If CORS is configured,
        # the listener has already checked the origin.
        if stream.is_cross_origin and self.http_rules.cors is None:
            raise PermissionDenied("origin not allowed")
        if ctx.token_record is not None and ctx.token_record.num_uses < 0:  # `USES_SPENT`: this is its last use
            raise PermissionDenied(LAST_USE)
        return stream

    @operation("events/config", read=True)
    @hints(title="Event log")
    def read_events_config(self, ctx: RequestContext) -> Response:
        """Read the settings of the event log, and whether events are being recorded."""
        settings = log_settings(ctx.view)
        return Response(
            {
                "max_bytes": settings.size_bytes_max,
                "recording": is_recording(ctx.view),
                "retention": settings.retention_seconds,
            }
        )

    @operation("events/config", update=ConfigFields)
    def write_events_config(self, ctx: RequestContext, body: ConfigFields) -> Response:
        """Change the settings of the event log."""
        before = log_settings(ctx.view)
        retention_seconds = before.retention_seconds if body.retention is UNSET else body.retention
        size_bytes_max = before.size_bytes_max if body.max_bytes is UNSET else body.max_bytes
        configure_log(ctx.view, LogSettings(retention_seconds, size_bytes_max))
        return Response()


async def _load(name: str) -> None:
    """Import a module of `events` in a thread."""
    await asyncio.to_thread(importlib.import_module, f"conclave.system.events.{name}")


def _wish_of(ctx: RequestContext, stream: Stream, event_type: str, body: SubscribeFields) -> Wish:
    # `body.path` has only one value. `stream.paths` has every value of `path` in the query.
    paths_in_body = (body.path,) if body.path else ()
    paths = stream.paths or paths_in_body
    types = event_type.split(",") if event_type else ()
    selection = Selection(types, paths, body.namespaces, body.filter)
    cursor_text = stream.last_event_id or body.cursor
    cursor = Cursor.parse(cursor_text) if cursor_text else None
    is_binary = stream.is_websocket and not body.json
    token = ctx.token_record
    since_ns = 0
    # The client is Vault Secrets Operator, which reconnects without a cursor; see `OPERATOR_GAP_NS`.
    if stream.is_operator and token:
        since_ns = max(token.created_ns, ctx.now_ns - OPERATOR_GAP_NS)
    return Wish(
        plan=ctx.plan,
        request=ctx.request,
        selection=selection,
        cursor=cursor,
        is_websocket=stream.is_websocket,
        is_binary=is_binary,
        is_operator=stream.is_operator,
        since_ns=since_ns,
    )
