"""The injector as a process. It listens once it has a certificate, and finishes its requests at SIGTERM."""

import asyncio
import contextlib
import datetime as dt
import logging
import signal
import socket
import ssl
from typing import Final

import uvicorn
import uvloop

from conclave.api.sockets.tls import TlsSettings, new_context, read_files
from conclave.config.addresses import split
from conclave.kubernetes.injector.certificates import AutomaticCertificate
from conclave.kubernetes.injector.settings import CannotStart, Settings
from conclave.kubernetes.injector.webhook import Webhook
from conclave.sdk.connectors.kubernetes_client import OwnCluster, pod_address
from conclave.sdk.errors import RequestError
from conclave.telemetry import logs

log = logging.getLogger(__name__)

REFRESH_SECONDS: Final = 5.0
"""How soon changed certificate files are loaded, and an erased `caBundle` is restored. With `-tls-auto`, the injector makes
its own certificate, and keeps it in that field of the webhook, so that the API server trusts it (`certificates.py`)."""
RETRY_SECONDS: Final = 1.0
DRAIN_SECONDS_MAX: Final = 10
IDLE_SECONDS_MAX: Final = 120
"""The API server closes an idle connection after 90 seconds. This is longer, so that it never sends a request on a connection
that the injector is just closing."""
CONNECTIONS_MAX: Final = 1024


def serve(settings: Settings) -> None:
    """Run the webhook until SIGTERM or SIGINT.

    Raises:
        CannotStart: its address or its certificate cannot be used.
    """
    if settings.tls_auto and not pod_address():
        raise CannotStart("-tls-auto works only in a pod")
    logs.configure(settings.log_level, settings.log_format)
    # uvicorn handles the signals while it serves, and raises them again after its last response. Then, and before it
    # serves, these handlers turn both signals into a `KeyboardInterrupt`, which ends the process cleanly.
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt):
        uvloop.run(_run(settings))
    log.info("stopped")


async def _run(settings: Settings) -> None:
    async with contextlib.aclosing(OwnCluster()) as cluster:
        tls = Tls(settings, cluster)
        config = uvicorn.Config(
            Webhook(settings).application(),
            log_config=None,
            log_level="warning",
            lifespan="off",
            server_header=False,
            limit_concurrency=CONNECTIONS_MAX,
            timeout_keep_alive=IDLE_SECONDS_MAX,
            timeout_graceful_shutdown=DRAIN_SECONDS_MAX,
        )
        config.load()  # This sets `config.ssl`, so it must come first.
        config.ssl = await tls.first_context()
        with _listening(settings.listen) as listener:
            log.info("listening", extra={"address": settings.listen})
            await _serve_and_follow(uvicorn.Server(config), listener, tls)


async def _serve_and_follow(server: uvicorn.Server, listener: socket.socket, tls: Tls) -> None:
    """Serve, and refresh the certificate meanwhile.

    A failure ends both: without the refreshes, the webhook would look healthy until its certificate expires.
    """
    try:
        async with asyncio.TaskGroup() as group:
            following = group.create_task(tls.follow())
            await server.serve([listener])
            following.cancel()
    except ExceptionGroup as failures:
        # The command line reports only an error's type and place, and those of the group would tell nothing.
        raise failures.exceptions[0] from None


def _listening(address: str) -> socket.socket:
    host, port = split(address)
    is_dual = not host and socket.has_dualstack_ipv6()
    try:
        family = socket.AF_INET6 if is_dual or ":" in host else socket.AF_INET
        return socket.create_server((host, port), family=family, dualstack_ipv6=is_dual)
    except OSError as error:
        raise CannotStart(f"cannot listen on {address}: {error.strerror}") from error


class Tls:
    """Gives each new connection the newest usable certificate."""

    def __init__(self, settings: Settings, cluster: OwnCluster) -> None:
        self._tls_settings = TlsSettings(
            settings.tls_cert_file, settings.tls_key_file, min_version=settings.tls_min_version
        )
        self._automatic = AutomaticCertificate(settings, cluster) if settings.tls_auto else None
        self._context: ssl.SSLContext | None = None
        self._failure = ""  # why the last `refresh` has failed; the same reason is logged only once

    async def first_context(self) -> ssl.SSLContext:
        """Return the listener's context; this waits for the API server if necessary.

        Raises:
            CannotStart: the given files cannot be used.
        """
        await self.refresh()
        while self._context is None:
            if self._automatic is None:
                raise CannotStart(self._failure)
            await asyncio.sleep(RETRY_SECONDS)
            await self.refresh()
        # The listener keeps this first context for ever, while `refresh` replaces `self._context`. So a callback switches
        # each connection to the newest context during its handshake.
        self._context.sni_callback = lambda connection, *_: setattr(connection, "context", self._context)
        return self._context

    async def follow(self) -> None:
        """Refresh the certificate until cancelled."""
        while True:
            await asyncio.sleep(REFRESH_SECONDS)
            await self.refresh()

    async def refresh(self) -> None:
        """Load the current certificate. After a failure the last one stays in use."""
        try:
            if self._automatic is None:
                files = await asyncio.to_thread(read_files, self._tls_settings)
            else:
                files = await self._automatic.current(dt.datetime.now(dt.UTC))
            self._context = await asyncio.to_thread(new_context, self._tls_settings, files)
            self._failure = ""
        except (OSError, RequestError, ValueError) as error:
            if str(error) != self._failure:
                log.warning("cannot load the webhook's certificate", extra={"reason": str(error)})
            self._failure = str(error)
