"""The shared state of a listener's connections: the handler and the limits.

`listener.py` creates one `ListenerContext` for each listener, and `connection.py` reads it. This module also has the
interfaces between those two, and the limit on the memory of requests that are still arriving (`Unfinished`).

The *ASGI bridge* (`asgi_bridge.py`) passes the requests for streams and pages to `app.py`, through uvicorn.
"""

import asyncio
import datetime as dt
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

lazy from uvicorn.config import Config

from conclave.api.handler import Handler
from conclave.api.load.admission import Admission
from conclave.api.load.capacity import Capacity, Occupant
from conclave.api.protocol.custom_headers import headers_by_status
from conclave.api.protocol.head import Headers
from conclave.api.protocol.translate import REQUEST_BYTES_MAX
from conclave.core.state.http_settings import HttpRules, InFlight
from conclave.sdk.errors import RequestError
from conclave.sdk.messages import REQUEST_SECONDS_MAX
from conclave.telemetry import prometheus
from conclave.telemetry.logs import ClientWarning
from conclave.telemetry.metrics import Metrics

log = logging.getLogger(__name__)

HEAD_SECONDS_MAX: Final = 30
"""Time limit for the request line and headers."""
WRITE_SECONDS_MAX: Final = 300
"""A client that reads nothing of its responses for this long is disconnected."""
IDLE_SECONDS_MAX: Final = 300
"""A connection without a request for this long is closed."""
UNFINISHED_BYTES_MAX: Final = 128 << 20
"""Limit of all incomplete bodies together: four of the largest, or thousands of usual ones."""
_GROWTH_FACTOR_MIN: Final = 1.03
"""An unfinished request makes progress only if it grows by more than this factor."""

Address = tuple[str, int]


class Caller(NamedTuple):
    """What a connection knows about the client of a request on the ASGI bridge."""

    address: Address  # the connection's, or the one that a trusted proxy reports
    certificates: tuple[bytes, ...]
    headers: Headers
    rejection: RequestError | None  # of an invalid header
    has_tls: bool
    hold: Callable[[int], bool] = lambda _: True  # counts a body in memory; False if that has ended the request


class ClientStream(Protocol):
    """The part of a connection that uvicorn may use."""

    def write(self, data: bytes) -> None:
        """Send bytes at once."""

    def end(self) -> None:
        """Close the connection after the written data."""

    def read(self, *, wants_more: bool) -> None:
        """Resume or pause reading from the client."""

    def is_closing(self) -> bool:
        """Whether the connection no longer accepts data."""


class OpenConnection(Occupant, Protocol):
    """A connection as its listener sees it."""

    def sweep(self) -> None:
        """Enforce the time limits; called once a second."""

    def in_flight(self) -> InFlight | None:
        """Return the request that waits for its response, if any."""

    def shutdown(self) -> None:
        """Close at once if idle, else after the pending response."""

    def evict(self, reason: str) -> None:
        """Reject the unfinished request, and free its memory."""


class MetricsPage(Protocol):
    """Renders the metrics of a node."""

    async def __call__(self, *, is_prometheus: bool) -> bytes:
        """Return them in Prometheus' format, or as JSON."""


async def render_metrics(metrics: Metrics, *, is_prometheus: bool) -> bytes:
    """Render these metrics, in the way of a `MetricsPage`."""
    if metrics.routes.prune is not None:  # It drops the series of deleted namespaces and mounts.
        await metrics.routes.prune()
    if is_prometheus:
        return prometheus.prometheus(metrics)
    return prometheus.as_json(metrics, f"{dt.datetime.now(dt.UTC):%Y-%m-%d %H:%M:%S} +0000 UTC")


class Unfinished:
    """Shares the memory for incomplete requests among the connections of a process.

    Clients that start requests and never finish them must not use up the memory. So at the limit, the request that has gone
    longest without progress is rejected. Rejecting the largest would let many small, stalled requests stop a large write.

    Only growth by 3 % counts as progress, so a client cannot protect its request by sending a byte now and then. A small
    request, such as a login, is never rejected: small means less than a quarter of the limit divided by the number of
    requests.
    """

    def __init__(self, bytes_max: int = UNFINISHED_BYTES_MAX) -> None:
        self.bytes = 0
        self.bytes_max = bytes_max
        self.warning = ClientWarning(log, "rejected an unfinished request")
        # Each request's length at its last progress. The one that has stalled longest comes first.
        self._sizes: dict[OpenConnection, int] = {}

    def resize(self, connection: OpenConnection, before: int, length: int) -> None:
        """Count the new length of a request, or 0 at its end. This may evict any request, also this one."""
        self.bytes += length - before
        if not length:
            self._sizes.pop(connection, None)
            return
        if length > self._sizes.get(connection, 0) * _GROWTH_FACTOR_MIN:
            self._sizes.pop(connection, None)  # This moves it to the end of the order.
            self._sizes[connection] = length
        if self.bytes > self.bytes_max:
            evictable_bytes_min = self.bytes_max // len(self._sizes) // 4
            # The order is reversed, so that `pop` takes the longest stalled one.
            candidates = [each for each, size in reversed(self._sizes.items()) if size >= evictable_bytes_min]
            reason = f"unfinished requests take more than {self.bytes_max >> 20} MiB together"
            while self.bytes > self.bytes_max:
                candidates.pop().evict(reason)  # The connection calls `resize` with 0, which lowers `self.bytes`.


class ListenerContext:
    """The shared state of one listener's connections.

    Args:
        handler: serves requests.
        metrics: counts requests.
        rules: the cluster's HTTP settings.
        unfinished, capacity, admission: shared by all listeners of a process.
        request_bytes_max: the limit of a body.
        request_seconds_max: the time limit for a response.
        head_seconds_max: the time limit for a request's headers.
        read_seconds_max: the time limit for the whole request; 0: only the minimum speed applies.
        write_seconds_max: how long a client may read nothing of a response.
        idle_seconds_max: how long a connection may stay without a request.
        client_of: takes the connection's address and the values of all `X-Forwarded-For` lines. It returns the client's
            address, or raises InvalidRequest; called once per distinct header block of a connection.
        has_prometheus: sys/metrics is also served in Prometheus' format.
        has_ui: the web interface is served.
    """

    def __init__(
        self,
        handler: Handler,
        metrics: Metrics,
        *,
        rules: HttpRules | None = None,
        unfinished: Unfinished | None = None,
        capacity: Capacity | None = None,
        admission: Admission | None = None,
        request_bytes_max: int = REQUEST_BYTES_MAX,
        request_seconds_max: int = REQUEST_SECONDS_MAX,
        head_seconds_max: int = HEAD_SECONDS_MAX,
        read_seconds_max: int = 0,
        write_seconds_max: int = WRITE_SECONDS_MAX,
        idle_seconds_max: int = IDLE_SECONDS_MAX,
        client_of: Callable[[Address, Sequence[bytes]], Address] | None = None,
        has_prometheus: bool = True,
        has_ui: bool = False,
    ) -> None:
        self.handler = handler
        self.metrics = metrics
        self.rules = rules or HttpRules()
        self.unfinished = unfinished or Unfinished()
        self.capacity = capacity or Capacity()
        self.admission = admission or Admission(handler, self.capacity.occupants, metrics.requests_shed)
        self.request_bytes_max = request_bytes_max
        self.request_seconds_max = request_seconds_max
        self.head_seconds_max = head_seconds_max
        self.read_seconds_max = read_seconds_max
        self.write_seconds_max = write_seconds_max
        self.idle_seconds_max = idle_seconds_max
        self.client_of = client_of
        self.response_headers = headers_by_status({})  # the listener replaces it at each reload
        self.has_open_metrics = False  # sys/metrics needs no token
        self.has_prometheus = has_prometheus
        self.has_ui = has_ui
        self.can_request_certificates = False  # set with the TLS context
        self.metrics_page: MetricsPage = partial(render_metrics, metrics)
        self.update_rules: Callable[[], object] | None = None  # a worker calls it before each request
        self.connections: set[OpenConnection] = set()
        self.tasks: set[asyncio.Task[Any]] = set()
        self.date = b""
        self.date_line = b""
        # `rules` collects the requests in flight of all listeners, and the gauge counts them.
        self.rules.listeners.append(self.in_flight)
        self.metrics.in_flight.follow(lambda: sum(1 for _ in self.rules.in_flight()))
        self.application: Config | None = None  # created for the first request on the ASGI bridge

    def in_flight(self) -> list[InFlight]:
        """Return the requests that wait for their responses."""
        requests = []
        for connection in self.connections:
            request = connection.in_flight()
            if request is not None:
                requests.append(request)
        return requests

    def set_date(self, date: bytes) -> None:
        """Set the value of the Date header."""
        self.date = date
        self.date_line = b"date: %b\r\n" % date
