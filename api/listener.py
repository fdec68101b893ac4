"""The configured listeners: their TLS files, and the lifetime of their connections.

Every listener is a server in this event loop, with its own limits. `prepare` reads files and binds addresses, so that errors
appear before the node starts; `start` accepts clients. This module handles no signals. Stopping takes limited time: idle
connections close at once, those with a pending response within `DRAIN_SECONDS_MAX`; then the response is 503.

Connections come through `acceptor.py`. Reloaded TLS files apply to new connections, and only if all of them are valid.

Only the main process binds addresses and reads TLS files. A worker has its own `Listeners`, which gets the sockets
(`start_as_worker`) and the settings and files (`use`) from the main process.

There are two kinds of rules. `Rules` are the restrictions of one listener (`restrictions.py`). `HttpRules` are the cluster's
HTTP settings, such as CORS, which all listeners share.
"""

import asyncio
import contextlib
import email.utils
import logging
import socket
import ssl
import sys
from collections.abc import Callable, Sequence
from math import ceil
from pathlib import Path
from typing import Final, NamedTuple

from msgspec import Struct, field, structs

from conclave.api.acceptor import Acceptor, ProxyRules
from conclave.api.handler import Handler
from conclave.api.listener_context import (
    HEAD_SECONDS_MAX,
    IDLE_SECONDS_MAX,
    WRITE_SECONDS_MAX,
    ListenerContext,
    MetricsPage,
    Unfinished,
)
from conclave.api.load.admission import Admission
from conclave.api.load.capacity import Capacity
from conclave.api.protocol.custom_headers import HeaderTable, headers_by_status
from conclave.api.protocol.proxy_headers import ForwardedFor
from conclave.api.protocol.translate import REQUEST_BYTES_MAX
from conclave.api.restrictions import Rules, restricted
from conclave.api.sockets.listening import BACKLOG, UnixSocket, defer_accept, remove_socket, tcp_sockets, unix_socket
from conclave.api.sockets.tls import TlsFiles, TlsSettings, new_context, read_files
from conclave.cluster.health import Health
from conclave.core.state.http_settings import HttpRules
from conclave.sdk.messages import REQUEST_SECONDS_MAX
from conclave.tasks import each_to_its_end
from conclave.telemetry.metrics import Metrics

log = logging.getLogger(__name__)

DRAIN_SECONDS_MAX: Final = 5.0
"""How long to wait for pending responses when the server stops."""
SWEEP_SECONDS: Final = 1.0
"""The interval of the *sweep*, which enforces the connections' time limits and updates the Date header."""
STOPPED: Final = "this node is stopping, and has no response yet; read before you repeat a write"
_POLL_SECONDS: Final = 0.01


class ListenerSettings(Struct, frozen=True):
    address: str = "127.0.0.1:0"  # "127.0.0.1:8200", "[::]:8200"; port 0 takes a free one
    unix: UnixSocket | None = None  # a socket in the file system instead of TCP
    name: str = "listener"  # for messages
    tls: TlsSettings | None = None  # None: plain HTTP
    tls_reload_seconds: float = 0.0  # interval for checking TLS files; 0: only when `reload` is called
    proxy: ProxyRules | None = None  # who may send headers of the PROXY protocol
    forwarded_for: ForwardedFor | None = None
    response_headers: HeaderTable = field(default_factory=dict)
    rules: Rules = Rules()
    max_request_size: int = REQUEST_BYTES_MAX  # bytes; 0: the default; below 0: no limit
    max_request_duration_seconds: float = REQUEST_SECONDS_MAX
    head_seconds_max: float = HEAD_SECONDS_MAX
    read_seconds_max: float = 0.0  # for a whole request; 0: only the minimum speed applies
    write_seconds_max: float = WRITE_SECONDS_MAX
    idle_seconds_max: float = IDLE_SECONDS_MAX
    has_open_metrics: bool = False  # telemetry { unauthenticated_metrics_access }
    has_prometheus: bool = True  # telemetry { prometheus_retention_time } above 0
    has_ui: bool = False


class ListenerState(NamedTuple):
    """A listener as it is in use, for workers."""

    settings: ListenerSettings
    files: TlsFiles | None


class Listeners:
    """All listeners of a node.

    Args:
        handler: serves requests.
        settings: one for each listener.
        metrics: counts requests.
        rules: the cluster's HTTP settings.
        health: gets the conditions of connections and file descriptors.
    """

    def __init__(
        self,
        handler: Handler,
        settings: Sequence[ListenerSettings],
        metrics: Metrics | None = None,
        rules: HttpRules | None = None,
        health: Health | None = None,
    ) -> None:
        self.metrics = metrics or Metrics()
        # All listeners share the memory for incomplete requests, the limit of connections, and the handling of overload.
        unfinished = Unfinished()
        self.capacity = Capacity(len(settings), health)
        waiting_reads = () if rules is None else rules.waiting_reads
        admission = Admission(
            handler, connections=self.capacity.occupants, shed=self.metrics.requests_shed, reads=waiting_reads
        )
        self._listeners = [
            _Listener(admission, each, self.metrics, rules, unfinished=unfinished, capacity=self.capacity)
            for each in settings
        ]
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def ports(self) -> list[int]:
        """The ports of the listeners, in the order of the settings."""
        return [listener.port for listener in self._listeners if listener.port]

    async def prepare(self) -> None:
        """Read TLS files and bind every address, without accepting clients.

        Raises:
            ValueError: a file cannot be used, or a setting is invalid; the message names the listener.
            OSError: an address is not available; the message names it.
        """
        for listener in self._listeners:
            await listener.prepare()

    async def start(self) -> None:
        """Start to accept connections; calls `prepare` first if necessary.

        Raises:
            ValueError, OSError: as `prepare`.
        """
        await self.prepare()
        loop = asyncio.get_running_loop()
        for listener in self._listeners:
            listener.listen()
            if listener.is_watched:
                self._tasks.append(loop.create_task(listener.watch_files(), name="watch certificates"))
        self._tasks.append(loop.create_task(self._sweep(), name="listeners"))

    async def stop(self) -> None:
        """Close every socket, after the pending responses."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self.capacity.descriptors.release()  # closes its spare files
        # Each listener must send its pending responses, even if another one fails to stop.
        await each_to_its_end(listener.stop() for listener in self._listeners)

    async def reload(self, settings: Sequence[ListenerSettings]) -> None:
        """Reload the TLS files, and apply settings that can change at run time: file names, response headers and rules.

        Args:
            settings: the current configuration. Other changes take effect after a restart, which is logged.

        Raises:
            ValueError: a file cannot be used; that listener's certificates stay in use.
        """
        by_name = {each.name: each for each in settings}
        running_names = {listener.settings.name for listener in self._listeners}
        needing_restart = by_name.keys() ^ running_names  # the added and the removed listeners
        rejections = []
        for listener in self._listeners:
            wanted = by_name.get(listener.settings.name, listener.settings)
            try:
                await listener.reload(wanted)
            except ValueError as error:
                rejections.append(str(error))
            else:
                if listener.settings != wanted:  # The rest of the difference cannot be applied at run time.
                    needing_restart.add(wanted.name)
        if needing_restart:
            names = ", ".join(sorted(needing_restart))
            log.warning("changes of listeners wait for a restart", extra={"listeners": names})
        if rejections:
            raise ValueError("; ".join(rejections))

    async def reload_certificate(self, path: Path) -> None:
        """Reload the TLS files of the listeners with this certificate; raises like `reload`."""
        for listener in self._listeners:
            if (tls := listener.settings.tls) and Path(tls.cert_file) == path:
                await listener.reload_files()

    # -- several processes --

    def share(self, changed: Callable[[], None], metrics_page: MetricsPage) -> None:
        """Prepare the main process's listeners for workers.

        Args:
            changed: called when `states` may have changed, so that the workers can get them.
            metrics_page: renders the metrics of all processes.
        """
        for listener in self._listeners:
            listener.share(changed, metrics_page)

    def sockets(self) -> list[tuple[int, socket.socket]]:
        """Return each socket with the number of its listener."""
        return [(number, each) for number, listener in enumerate(self._listeners) for each in listener.sockets]

    def states(self) -> list[ListenerState]:
        """Return the settings and certificates in use."""
        return [ListenerState(listener.settings, listener.files) for listener in self._listeners]

    def use(self, states: Sequence[ListenerState]) -> None:
        """Use the `states` of the main process, in a worker."""
        for listener, state in zip(self._listeners, states, strict=True):
            listener.use(state)

    def start_as_worker(
        self,
        sockets: Sequence[tuple[int, socket.socket]],
        update_rules: Callable[[], object],
        metrics_page: MetricsPage,
    ) -> None:
        """Start to accept connections from the `sockets` of the main process."""
        # Connections call `update_rules` before a TLS handshake and before a request. The worker then adopts the main
        # process's newest configuration, which includes the certificates.
        for number, each in sockets:
            each.setblocking(False)
            each.set_inheritable(False)
            self._listeners[number].sockets.append(each)
        for listener in self._listeners:
            listener.start_as_worker(update_rules, metrics_page)
        self._tasks.append(asyncio.create_task(self._sweep(), name="listeners"))

    async def _sweep(self) -> None:
        while True:
            self.capacity.sweep()
            await asyncio.sleep(SWEEP_SECONDS)
            for listener in self._listeners:
                listener.sweep()


class _Listener:
    """One listener and the connections on it."""

    def __init__(
        self,
        admission: Admission,
        settings: ListenerSettings,
        metrics: Metrics,
        rules: HttpRules | None,
        *,
        unfinished: Unfinished,
        capacity: Capacity,
    ) -> None:
        self.settings = settings
        request_bytes_max = settings.max_request_size or REQUEST_BYTES_MAX
        if request_bytes_max < 0:  # no limit
            request_bytes_max = sys.maxsize
        self._context = ListenerContext(
            handler=admission,  # `_use_rules` puts the listener's restrictions in front of it.
            metrics=metrics,
            rules=rules,
            unfinished=unfinished,
            capacity=capacity,
            admission=admission,
            request_bytes_max=request_bytes_max,
            request_seconds_max=ceil(settings.max_request_duration_seconds) or REQUEST_SECONDS_MAX,
            head_seconds_max=ceil(settings.head_seconds_max),
            read_seconds_max=ceil(settings.read_seconds_max),
            write_seconds_max=ceil(settings.write_seconds_max) or WRITE_SECONDS_MAX,
            idle_seconds_max=ceil(settings.idle_seconds_max),
            client_of=settings.forwarded_for.client_of if settings.forwarded_for else None,
            has_prometheus=settings.has_prometheus,
            has_ui=settings.has_ui,
        )
        self._use_rules(settings)
        self.sockets: list[socket.socket] = []
        self._has_bound = False  # A worker never binds: it gets its sockets from the main process.
        self._acceptor: Acceptor | None = None
        self._tls_context: ssl.SSLContext | None = None
        self.files: TlsFiles | None = None  # the files behind the current context
        self._changed: Callable[[], None] = lambda: None  # tells the workers; see `Listeners.share`

    @property
    def port(self) -> int:
        """The TCP port; 0 for a socket in the file system."""
        assert self.sockets, "prepare() comes first"
        return 0 if self.settings.unix else int(self.sockets[0].getsockname()[1])

    @property
    def is_watched(self) -> bool:
        """Whether changed TLS files are reloaded automatically."""
        return self.settings.tls is not None and self.settings.tls_reload_seconds > 0

    async def prepare(self) -> None:
        if self.sockets:
            return
        await self._load_tls(self.settings)
        try:
            self.sockets = await asyncio.to_thread(self._bind)
            self._has_bound = True
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise OSError(f"{self.settings.name}: cannot listen: {reason}") from error

    def _bind(self) -> list[socket.socket]:
        if self.settings.unix is not None:
            return [unix_socket(self.settings.unix)]
        host, _, port = self.settings.address.rpartition(":")
        return tcp_sockets(host.strip("[]"), int(port))

    def listen(self) -> None:
        for each in self.sockets:
            if self.settings.tls is not None:
                defer_accept(each)
            each.listen(BACKLOG)
        self._accept()

    def share(self, changed: Callable[[], None], metrics_page: MetricsPage) -> None:
        self._changed = changed
        self._context.metrics_page = metrics_page

    def start_as_worker(self, update_rules: Callable[[], object], metrics_page: MetricsPage) -> None:
        self._context.update_rules = update_rules
        self._context.metrics_page = metrics_page
        self._accept()

    def _accept(self) -> None:
        self._context.set_date(_date())
        self._acceptor = Acceptor(self._context, self.sockets, lambda: self._tls_context, self.settings.proxy)

    def use(self, state: ListenerState) -> None:
        if state.settings.tls is not None and state.files is not None:
            self._use_tls(state.settings.tls, state.files)
        self._use_rules(state.settings)
        self.settings = state.settings

    async def stop(self) -> None:
        if self._acceptor is not None:
            await self._acceptor.stop()
        for each in self.sockets:
            if self._has_bound:  # New clients must be refused, even if a hung worker keeps the socket open.
                with contextlib.suppress(OSError):
                    each.shutdown(socket.SHUT_RDWR)
            each.close()
        if self.settings.unix is not None and self._has_bound:
            remove_socket(self.settings.unix.path)
        await self._drain()

    async def _drain(self) -> None:
        """Close every connection, after its pending response."""
        for connection in list(self._context.connections):
            connection.shutdown()
        deadline = asyncio.get_running_loop().time() + DRAIN_SECONDS_MAX
        while self._context.connections and asyncio.get_running_loop().time() < deadline:  # noqa: ASYNC110  (connections close by themselves)
            await asyncio.sleep(_POLL_SECONDS)
        for connection in list(self._context.connections):
            connection.abort(STOPPED)
        for task in list(self._context.tasks):
            task.cancel()
        await asyncio.gather(*self._context.tasks, return_exceptions=True)

    async def reload(self, settings: ListenerSettings) -> None:
        # The rules apply even if the new certificates are rejected. The same reload may let the node serve rekey or
        # generate-root without a token, and the new rules may be what keeps those paths closed on this listener.
        self._use_rules(settings)
        self.settings = structs.replace(self.settings, response_headers=settings.response_headers, rules=settings.rules)
        try:
            await self._load_tls(settings)
            if settings.tls and self.settings.tls:
                self.settings = structs.replace(self.settings, tls=settings.tls)
        finally:
            self._changed()

    def _use_rules(self, settings: ListenerSettings) -> None:
        self._context.response_headers = headers_by_status(settings.response_headers)
        rules = structs.replace(settings.rules, request_seconds_max=self._context.request_seconds_max)
        self._context.handler = restricted(self._context.admission, rules)
        self._context.has_open_metrics = self.settings.has_open_metrics and not settings.rules.disallows_metrics

    async def watch_files(self) -> None:
        """Reload the TLS files when they have changed."""
        rejection = ""
        while True:
            await asyncio.sleep(self.settings.tls_reload_seconds)
            previous_rejection = rejection
            try:
                await self.reload_files()
                rejection = ""
            except ValueError as error:  # perhaps half written: the next check will find the complete files
                rejection = str(error)
            if rejection and rejection != previous_rejection:
                log.warning("kept the old certificates", extra={"reason": rejection})

    async def reload_files(self) -> None:
        before = self.files
        await self._load_tls(self.settings)
        if self.files != before:
            self._changed()
            log.info("loaded new certificates", extra={"listener": self.settings.name})

    async def _load_tls(self, settings: ListenerSettings) -> None:
        """Create the context for new connections, if the files have changed."""
        if settings.tls is None or self.settings.tls is None:  # Only a restart turns TLS on or off.
            return
        try:
            self._use_tls(settings.tls, await asyncio.to_thread(read_files, settings.tls))
        except ValueError as error:
            raise ValueError(f"{self.settings.name}: {error}") from error

    def _use_tls(self, tls: TlsSettings, files: TlsFiles) -> None:
        if files != self.files or tls != self.settings.tls:
            self._tls_context = new_context(tls, files, lambda: self._context.rules.wants_certificates)
            # Send no session tickets. Each process has its own ticket key, so most attempts to resume a session would fail.
            # In TLS 1.3, even a successful resumption saves no round trip.
            self._tls_context.num_tickets = 0
            self._context.can_request_certificates = not tls.disable_client_certs
            self.files = files

    def sweep(self) -> None:
        self._context.set_date(_date())
        for connection in list(self._context.connections):
            connection.sweep()
        if self._acceptor is not None:
            self._acceptor.sweep()


def _date() -> bytes:
    return email.utils.formatdate(usegmt=True).encode()
