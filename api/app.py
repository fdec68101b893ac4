"""The ASGI application: serves streamed bodies, metrics, pages of the web interface, and preflight requests of browsers.

`connection.py` reads the head of every request. It passes these few to this application, through `asgi_bridge.py`, and serves
all others itself. Both use the same functions to interpret requests and build responses (`protocol/translate.py`,
`protocol/envelope.py`, `protocol/cors.py`); this module only adapts them to ASGI.

Streamed bodies (snapshot files) are passed on piece by piece in both directions, and never held as a whole. They have no time
limit, but a client that stops reading is disconnected (`downloads.py`).
"""

import asyncio
import importlib
import re
from collections.abc import AsyncIterator, Iterable
from types import ModuleType
from typing import Final

from msgspec import structs
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect
from starlette.requests import Request as HttpRequest
from starlette.routing import Route
from starlette.types import Message, Receive, Scope, Send

from conclave.api.downloads import send_download
from conclave.api.handler import new_request_id, outcome_of
from conclave.api.listener_context import ListenerContext
from conclave.api.protocol import cors, envelope
from conclave.api.protocol.envelope import HttpResponse
from conclave.api.protocol.translate import (
    METRICS_PATH,
    PREFIX,
    UI_PREFIX,
    audited_headers_of,
    request_headers_of,
    request_of,
)
from conclave.core.state.http_settings import TRACE_HEADER
from conclave.sdk.engine import Operation, Request, Response
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.telemetry import prometheus

_REMOTE_UNKNOWN: Final = ("", 0)
_UI_PATHS: Final = re.compile(rb"/ui/|/(?:ui|favicon\.ico)?\Z")
_PROMETHEUS_TYPES: Final = re.compile(r"application/openmetrics-text|text/plain\s*;\s*version=|prometheus/telemetry")
"""Only Prometheus scrapers send these types in `Accept`, so they get its format without `format=prometheus` in the query."""


class Endpoint:
    """The ASGI endpoint of all paths."""

    def __init__(self, context: ListenerContext) -> None:
        self._context = context
        self._ui: ModuleType | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one HTTP request."""
        http_request = HttpRequest(scope, receive)
        try:
            if self._context.has_ui and _UI_PATHS.match(scope["raw_path"]):
                await self._serve_page(http_request, send)
                return
            response = await self._respond(http_request)
        except ClientDisconnect:
            return
        if isinstance(response, HttpResponse):
            headers = envelope.headers_of(response, self._operator_headers(response.status, scope["raw_path"]))
            await send({"type": "http.response.start", "status": response.status, "headers": list(headers)})
            await send({"type": "http.response.body", "body": b"" if http_request.method == "HEAD" else response.body})
        else:
            assert response.download is not None, "see `_respond`"
            head = envelope.download(response.content_type)
            added = (*envelope.encoded(response.headers), *envelope.warning_headers(response.warnings))
            head = structs.replace(head, headers=(*head.headers, *added))
            headers = envelope.headers_of(head, self._context.response_headers(head.status))
            await send_download(response.download, headers, http_request, send)

    async def _serve_page(self, http_request: HttpRequest, send: Send) -> None:
        """Pass a request to the web interface, which is imported when it is first used."""

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                configured = self._operator_headers(message["status"], UI_PREFIX)
                message["headers"] = [*_without(message["headers"], configured), *configured]
            await send(message)

        if self._ui is None:
            self._ui = await asyncio.to_thread(importlib.import_module, "conclave.ui.dispatch")
        response = await self._ui.respond(self._context, http_request)
        await response(http_request.scope, http_request.receive, send_with_headers)

    async def _respond(self, http_request: HttpRequest) -> HttpResponse | Response:
        """Return a finished `HttpResponse`, or the core's `Response` if its body is a `download`, still to be read."""
        headers: dict[bytes, bytes] = {}
        for name, value in http_request.scope["headers"]:
            headers.setdefault(name, value)
        method = http_request.method.encode()
        raw_path = http_request.scope["raw_path"]
        cors_headers: envelope.HeaderList = ()
        if self._context.rules.cors is not None and raw_path.startswith(PREFIX):
            verdict = cors.check(self._context.rules.cors, method, headers)
            if isinstance(verdict, HttpResponse):  # It is a preflight request, or its origin is not allowed.
                return verdict
            cors_headers = verdict
        client = http_request.client
        remote = (client.host, client.port) if client is not None else _REMOTE_UNKNOWN
        query = http_request.scope["query_string"]
        request_headers = request_headers_of(headers)
        try:
            request = request_of(method, raw_path, query, request_headers, request_id=new_request_id(), remote=remote)
        except RequestError as error:
            response: HttpResponse | Response = envelope.rejection(error)
        else:
            request.arrived_sealed = self._context.rules.is_sealed
            # `asgi_bridge.py` sets `state.caller`. It has the headers as the client sent them; the bridge replaces some.
            request.headers = audited_headers_of(http_request.state.caller.headers, self._context.rules.audited_headers)
            if TRACE_HEADER in self._context.rules.passed_headers:
                request.passed_headers = {TRACE_HEADER: http_request.headers.getlist(TRACE_HEADER)}
            if request.path == METRICS_PATH:
                response = await self._metrics(http_request, request)
            else:
                response = await self._stream(http_request, request)
        if isinstance(response, HttpResponse):
            return structs.replace(response, headers=(*response.headers, *cors_headers))
        return structs.replace(
            response, headers={name.decode(): value.decode("latin-1") for name, value in cors_headers}
        )

    async def _stream(self, http_request: HttpRequest, request: Request) -> HttpResponse | Response:
        """Serve a request whose body or response is streamed."""
        if request.operation is Operation.UPDATE:
            request.upload = _chunks(http_request)
        outcome = await outcome_of(self._context.handler, request)
        if isinstance(outcome, Response) and outcome.download is not None:
            return outcome
        return envelope.respond(request, outcome)

    async def _metrics(self, http_request: HttpRequest, request: Request) -> HttpResponse:
        """Return this node's metrics. The core only decides whether the client may read them."""
        context = self._context
        needs_no_token = context.has_open_metrics and request.operation is Operation.READ
        if not needs_no_token:
            outcome = await outcome_of(context.handler, request)
            if isinstance(outcome, RequestError):
                return envelope.rejection(outcome)
        if wanted_format := request.query.get("format", ""):
            wants_prometheus = wanted_format == "prometheus"
        else:
            wants_prometheus = _PROMETHEUS_TYPES.search(http_request.headers.get("accept", "")) is not None
        if not wants_prometheus:
            return HttpResponse(200, await context.metrics_page(is_prometheus=False))
        if not context.has_prometheus:
            return HttpResponse(400, b"prometheus is not enabled", b"text/plain")
        return HttpResponse(200, await context.metrics_page(is_prometheus=True), prometheus.PROMETHEUS_TYPE.encode())

    def _operator_headers(self, status: int, raw_path: bytes) -> envelope.HeaderList:
        """Return the operator's headers; those of the listener override those of `sys/config/ui/headers`."""
        of_listener = self._context.response_headers(status)
        if not raw_path.startswith(UI_PREFIX):
            return of_listener
        of_interface = (
            (name.lower().encode("latin-1"), value.encode("latin-1"))
            for name, values in self._context.rules.ui_headers.items()
            for value in values
        )
        return (*_without(of_interface, of_listener), *of_listener)


def _without(headers: Iterable[tuple[bytes, bytes]], overriding: envelope.HeaderList) -> list[tuple[bytes, bytes]]:
    taken = {name for name, _ in overriding}
    return [header for header in headers if header[0] not in taken]


async def _chunks(http_request: HttpRequest) -> AsyncIterator[bytes]:
    """Yield the pieces of a body as they arrive."""
    try:
        async for piece in http_request.stream():
            yield piece
    except ClientDisconnect:
        raise InvalidRequest("the upload was interrupted") from None


def new_app(context: ListenerContext) -> Starlette:
    return Starlette(routes=[Route("/{path:path}", endpoint=Endpoint(context))])
