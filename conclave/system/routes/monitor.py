"""sys/monitor and sys/in-flight-req: this node's current log, and its requests in progress.

The log is a stream of lines at any level, even one that the node itself does not log. It ends when the client disconnects,
its token loses access, or the node is sealed. A slow client loses lines instead of using up the server's memory, and
is told how many it has lost.

Source: Vault's API pages "sys/monitor" and "sys/in-flight-req"; messages recorded from a real server.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.core.context.plans import Plan
from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.core.state.http_settings import HttpRules
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Request, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.sdk.hints import hints
from conclave.storage.errors import Corrupt
from conclave.system.lifecycle.provided import Provided, Watch

LINES_MAX: Final = 4096
"""Lines that may wait for one client; further ones are dropped."""
WATCHERS_MAX: Final = 16
"""Limit of simultaneous clients, because each line is formatted for each of them."""
QUIET_SECONDS: Final = 1.0
"""How often a stream without lines checks that its client is still connected and authorized."""
_LEVELS: Final = {
    "trace": "trace",
    "debug": "debug",
    "info": "info",
    "notice": "info",
    "warn": "warn",
    "warning": "warn",
    "err": "error",
    "error": "error",
}
"""The level for each name that a client may send."""
_FORMATS: Final = frozenset({"standard", "json"})


class MonitorFields(Struct):
    """The selected lines."""

    log_level: Annotated[str, Meta(description="`trace`, `debug`, `info`, `warn` or `error`.")] = "info"
    log_format: Annotated[str, Meta(description="`standard` or `json`.")] = "standard"


class LogStream:
    """New lines of the log, until it is closed.

    Args:
        watch: starts to deliver lines to a callback, each in the thread that logs it. It returns a function that stops that.
        level, form: the selected lines and their format.
        closed: called once at the end.
        authorize: raises if the client may no longer read the log.
    """

    def __init__(
        self, watch: Watch, level: str, form: str, closed: Callable[[], None], authorize: Callable[[], None]
    ) -> None:
        self._authorize = authorize
        self._lines: deque[str] = deque()
        self._dropped = 0
        self._on_close: Callable[[], None] | None = closed  # None once the stream is closed
        self._arrived = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._stop_watching = watch(level, form, lambda line: self._loop.call_soon_threadsafe(self._take, line))

    def _take(self, line: str) -> None:
        if len(self._lines) < LINES_MAX:
            self._lines.append(line)
        else:
            self._dropped += 1
        self._arrived.set()

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield new lines; without any, yield an empty piece once a second."""
        while self._on_close is not None:
            self._arrived.clear()
            if not self._lines:
                await self._wait()
            try:
                self._authorize()
            except (RequestError, Corrupt) as error:
                yield f"(the stream has ended: {' '.join(str(error).split())})\n".encode()
                return
            lines = list(self._lines)
            dropped = self._dropped
            self._lines.clear()
            self._dropped = 0
            if dropped:
                lines.append(f"({dropped} lines were dropped: this client is too slow)")
            yield "".join(f"{line}\n" for line in lines).encode("utf-8", "replace")

    async def _wait(self) -> None:
        try:
            async with asyncio.timeout(QUIET_SECONDS):
                await self._arrived.wait()
        except TimeoutError:
            return

    def close(self) -> None:
        """Stop receiving lines."""
        if self._on_close is not None:
            self._stop_watching()
            del self._stop_watching  # That function refers back to this object, and would keep its lines in memory.
            self._on_close()
            self._on_close = None


def _address(request: Request) -> str:
    host = f"[{request.remote_address}]" if ":" in request.remote_address else request.remote_address
    return f"{host}:{request.remote_port}"


@dataclass
class MonitorOperations:
    """The part of `sys/` that shows the log."""

    node: LocalNode
    http_rules: HttpRules
    provided: Provided
    watchers: int = 0
    # The web interface does not offer the paths that start like this (`Engine.unlisted`).
    unlisted = ("monitor",)

    @operation("in-flight-req", read=True, is_local=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    @hints(title="Requests in progress", is_viewable=True)
    async def in_flight_requests(self, ctx: RequestContext) -> Response:
        """List this node's requests in progress; clients are identified by a hash."""
        rules = self.http_rules
        if rules.poll_workers is not None:  # This adds the workers' current requests to `rules.in_flight()`.
            await rules.poll_workers()
        shown = {
            each.request.id: {
                "client_id": ctx.view.barrier.client_id(each.request.token) if each.request.token else "",
                "client_remote_address": _address(each.request),
                "request_method": each.method,
                "request_path": f"/v1/{each.request.namespace}{each.request.path}",
                "start_time": rfc3339(ctx.wall_ns - int(each.seconds * NANOSECONDS)),
            }
            for each in rules.in_flight()
        }
        return Response(shown, is_bare=True)

    @operation("monitor", read=MonitorFields, is_local=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    def monitor(self, ctx: RequestContext, body: MonitorFields) -> Response:
        """Stream this node's log."""
        level = _LEVELS.get(body.log_level.lower())
        if level is None:
            raise InvalidRequest("unknown log level")
        if body.log_format not in _FORMATS:
            raise InvalidRequest("unknown log format")
        if self.watchers >= WATCHERS_MAX:
            raise InvalidRequest(f"{WATCHERS_MAX} clients are already monitoring this node's log")
        authorize = partial(self._authorize, ctx.plan, ctx.request)
        stream = LogStream(self.provided.watch_log, level, body.log_format, self._left, authorize)
        self.watchers += 1
        return Response(download=stream, content_type="text/plain; charset=utf-8")

    def _authorize(self, plan: Plan, request: Request) -> None:
        view = self.node.reading()
        # With `authorized=None`, the token is always looked up again. That does not count as a use of the token.
        self.node.pipeline.authorizer.reauthorize(plan, request, view, authorized=None)

    def _left(self) -> None:
        self.watchers -= 1
