"""The listeners of the agent and the proxy: they serve HTTP/1.1 to applications, over TCP or a Unix socket.

Each connection has a thread, and the library h11 reads the protocol. A request is read whole, and passed to a callback. The
callback's `Reply` has either a whole body, or a `stream`: the server's response, which is still open and is passed on as it
arrives.
"""

import http.client
import logging
import math
import selectors
import socket
import ssl
import sys
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

import h11

from conclave.agent import config
from conclave.agent.errors import AgentError
from conclave.agent.proxy.api_proxy import rejection
from conclave.agent.threads import described
from conclave.agent.upstream import Request
from conclave.api.sockets.listening import BACKLOG, UnixSocket, remove_socket, tcp_sockets, unix_socket
from conclave.client.connection import COPY_BYTES, Exchange, Reply
from conclave.client.events import EVENTS_PATH
from conclave.config.addresses import split
from conclave.formats.client_tls import cause_of
from conclave.telemetry.logs import ClientWarning
lazy from conclave.api.sockets.tls import TlsSettings, new_context, read_files

log = logging.getLogger(__name__)

CONNECTIONS_MAX: Final = 256
"""For each listener; further connections wait to be accepted."""
HEAD_BYTES_MAX: Final = 64 << 10
SILENCE_SECONDS_MAX: Final = 120.0
"""Longer than the 90 s for which Go's clients keep an idle connection."""
BYTES_PER_SECOND_MIN: Final = 1024
"""A client that sends a request more slowly is disconnected once it is `SILENCE_SECONDS_MAX` behind this speed."""
DRAIN_SECONDS_MAX: Final = 5.0
_NOT_FORWARDED: Final = frozenset(
    {"accept-encoding", "connection", "content-length", "expect", "host", "keep-alive", "proxy-authorization", "te",
     "trailer", "transfer-encoding", "upgrade"}
)  # fmt: skip
"""Headers that apply to a single connection. `accept-encoding` is dropped, too, because the cache must read the responses."""


class Listener:
    """One bound address.

    Args:
        settings: the `listener` block of the configuration.
        response: returns the reply to a request. It runs in the connection's thread.

    Raises:
        AgentError: the address or the certificate cannot be used.
    """

    def __init__(self, settings: config.Listener, response: Callable[[config.Listener, Request], Reply]) -> None:
        self._settings = settings
        self._respond = response
        self._address = settings.place or "127.0.0.1:8200"
        self._tls: ssl.SSLContext | None = None
        self._slots = threading.Semaphore(CONNECTIONS_MAX)
        self._busy: set[socket.socket] = set()  # the connections with a running request, which `close` waits for
        self._warning = ClientWarning(log, "TLS handshake error")
        self.reload()
        try:
            self._sockets = self._bind()
        except (OSError, ValueError, OverflowError) as error:
            raise AgentError(f"cannot listen on {self._address}: {error}") from error

    def reload(self) -> None:
        """Read the certificate files; after an `AgentError`, the old ones stay in use."""
        given = self._settings
        if given.tls_disable or not given.tls_cert_file:
            return
        settings = TlsSettings(
            cert_file=given.tls_cert_file,
            key_file=given.tls_key_file,
            client_ca_file=given.tls_client_ca_file,
            require_and_verify_client_cert=given.tls_require_and_verify_client_cert,
            disable_client_certs=given.tls_disable_client_certs,
            min_version="tls13" if given.tls_min_version == "tls13" else "tls12",
            max_version=given.tls_max_version,
            cipher_suites=given.tls_cipher_suites,
            key_exchange_preferences=given.tls_key_exchange_preferences,
        )
        try:
            self._tls = new_context(settings, read_files(settings))
        except (OSError, ValueError) as error:
            raise AgentError(f"listener {self._address}: {error}") from error

    def start(self) -> None:
        """Accept connections."""
        for bound in self._sockets:
            bound.settimeout(None)
            bound.listen(BACKLOG)
            threading.Thread(target=self._accept, args=(bound,), name="listener", daemon=True).start()
        name = self._sockets[0].getsockname()
        log.info("listening", extra={"address": name if isinstance(name, str) else f"{name[0]}:{name[1]}"})

    def close(self) -> None:
        """Reject new connections, and give running requests some time to finish."""
        for bound in self._sockets:
            with suppress(OSError):
                bound.shutdown(socket.SHUT_RDWR)
            bound.close()
        if self._settings.type == "unix":
            remove_socket(self._address)
        deadline = time.monotonic() + DRAIN_SECONDS_MAX
        while self._busy and time.monotonic() < deadline:
            time.sleep(0.01)

    def _bind(self) -> list[socket.socket]:
        given = self._settings
        if given.type == "unix":
            mode = "" if given.socket_mode is None else f"{given.socket_mode:o}"
            return [unix_socket(UnixSocket(self._address, mode, given.socket_user, given.socket_group))]
        _, colon, port = self._address.rpartition(":")
        if not (colon and port.isdecimal() and int(port) < 1 << 16):
            raise ValueError("expected an address like 127.0.0.1:8100")
        return tcp_sockets(*split(self._address))

    def _accept(self, bound: socket.socket) -> None:
        while bound.fileno() >= 0:  # It is -1 after `close`.
            self._slots.acquire()  # `_serve` releases the slot when the connection ends.
            try:
                threading.Thread(target=self._serve, args=bound.accept(), daemon=True).start()
            except OSError, RuntimeError:  # closed, or out of descriptors or threads for now
                self._slots.release()
                time.sleep(0.1)

    def _serve(self, sock: socket.socket, peer: tuple[str, int] | str) -> None:
        try:
            sock.settimeout(SILENCE_SECONDS_MAX)
            if sock.family != socket.AF_UNIX:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._tls:
                # A client that closes without sending a byte has only checked the port. That is no handshake error.
                if not sock.recv(1, socket.MSG_PEEK):
                    return
                sock = self._tls.wrap_socket(sock, server_side=True, do_handshake_on_connect=False)
                self._handshake(sock, peer[0] if isinstance(peer, tuple) else "")
            self._serve_requests(sock)
        except (OSError, http.client.HTTPException) as error:
            log.debug("connection ended", extra={"reason": type(error).__name__})
        except Exception as error:  # noqa: BLE001  (the thread's edge: a traceback could show a secret)
            log.warning("request failed", extra={"reason": described(error)})
        finally:
            self._busy.discard(sock)
            sock.close()
            self._slots.release()

    def _handshake(self, sock: ssl.SSLSocket, address: str) -> None:
        try:
            sock.do_handshake()
        except OSError as error:
            self._warning.log(cause_of(error), address)
            sock.shutdown(socket.SHUT_WR)
            _Connection(sock, body_bytes_max=0).discard_input()
            raise

    def _serve_requests(self, sock: socket.socket) -> None:
        bytes_max = self._settings.max_request_bytes
        connection = _Connection(sock, bytes_max if bytes_max > 0 else sys.maxsize)
        try:
            while request := connection.receive():
                self._busy.add(sock)
                reply = self._respond(self._settings, request)
                if reply.stream:  # A stream may never end, so `close` does not wait for it.
                    self._busy.discard(sock)
                if reply.stream and reply.status == 101:  # The server has switched to WebSocket.
                    connection.relay(reply, reply.stream)
                    return
                connection.send(reply, has_body=request.method != "HEAD")
                self._busy.discard(sock)
        except h11.RemoteProtocolError as error:
            status = error.error_status_hint
            reply = rejection(status, "the request is too large" if status in (413, 431) else "malformed HTTP request")
            connection.send(reply)
            connection.discard_input()


class _Connection:
    """The requests and responses of one client."""

    def __init__(self, sock: socket.socket, body_bytes_max: int) -> None:
        self._sock = sock
        self._body_bytes_max = body_bytes_max
        self._http = h11.Connection(h11.SERVER, HEAD_BYTES_MAX)
        self._deadline = math.inf

    def receive(self) -> Request | None:
        """Return the next request; None at the end of the connection."""
        if self._http.our_state is h11.MUST_CLOSE:
            return None
        if self._http.our_state is h11.DONE:
            self._http.start_next_cycle()
        self._deadline = math.inf
        head = self._event()
        if not isinstance(head, h11.Request):
            return None
        if not head.target.startswith(b"/"):  # anything else would become part of the server's address
            raise h11.RemoteProtocolError("the target is not a path")
        headers: dict[str, str] = {}
        for raw_name, raw_value in head.headers:
            name = raw_name.decode()
            value = raw_value.decode("latin-1")
            headers[name] = f"{headers[name]},{value}" if name in headers else value
        self._check_size(int(headers.get("content-length", 0)))
        if self._http.they_are_waiting_for_100_continue:
            self._put(h11.InformationalResponse(status_code=100, headers=[]))
        body = bytearray()
        while isinstance(piece := self._event(), h11.Data):
            body += piece.data
            self._check_size(len(body))
        forwarded = {name: value for name, value in headers.items() if name not in _NOT_FORWARDED}
        # Only a subscription to events may become a WebSocket. It gets back the two headers that ask for the switch.
        if headers.get("upgrade", "").lower() == "websocket" and f"/{EVENTS_PATH}".encode() in head.target:
            forwarded |= {"connection": "Upgrade", "upgrade": "websocket"}
        return Request(head.method.decode(), head.target.decode(), forwarded, bytes(body))

    def send(self, reply: Reply, *, has_body: bool = True) -> None:
        """Send a response; a stream is passed on as it arrives."""
        headers = [
            (name.encode(), value.strip().encode("latin-1"))
            for name, value in reply.headers
            if name.lower() not in _NOT_FORWARDED
        ]
        if reply.stream is None and has_body and reply.status not in (204, 304):
            headers.append((b"Content-Length", b"%d" % len(reply.body)))
        if self._http.their_state is not h11.DONE:  # For example, the request was rejected before its end was read.
            headers.append((b"Connection", b"close"))
        head = h11.Response(
            status_code=reply.status, headers=headers, reason=http.client.responses.get(reply.status, "")
        )
        if reply.body and has_body:
            self._put(head, h11.Data(reply.body))
        else:
            self._put(head)
        for piece in reply.stream or ():
            self._put(h11.Data(piece))
        self._put(h11.EndOfMessage())

    def relay(self, reply: Reply, tunnel: Exchange) -> None:
        """Confirm a switch to WebSocket, and pass bytes both ways until one side closes."""
        with closing(tunnel):
            headers = [(name.encode(), value.strip().encode("latin-1")) for name, value in reply.headers]
            self._put(h11.InformationalResponse(status_code=101, headers=headers, reason="Switching Protocols"))
            # On both sides, the first frames may have been read together with the head. They wait in a buffer, where
            # `_relay` would not see them, so they are passed on first.
            tunnel.sock.setblocking(False)
            with suppress(ssl.SSLWantReadError):  # The server has sent no frame yet.
                self._sock.sendall(tunnel.response.fp.read1())
            tunnel.sock.settimeout(SILENCE_SECONDS_MAX)
            from_client, _is_closed = self._http.trailing_data
            tunnel.sock.sendall(from_client)
            _relay(self._sock, tunnel.sock)

    def discard_input(self) -> None:
        """Read on for a moment: closing with unread input would reset the connection before the client sees the response."""
        deadline = time.monotonic() + 1
        self._sock.settimeout(1)
        while time.monotonic() < deadline and self._sock.recv(HEAD_BYTES_MAX):
            pass

    def _check_size(self, size: int) -> None:
        if size > self._body_bytes_max:
            raise h11.RemoteProtocolError("the body is too large", 413)

    def _event(self) -> object:
        """Return h11's next event. Raises `TimeoutError` if the client sends too slowly.

        The first bytes of a request set the deadline to `SILENCE_SECONDS_MAX` from now. Each further
        `BYTES_PER_SECOND_MIN` bytes postpone it by a second, but never further ahead than that limit.
        """
        while (event := self._http.next_event()) is h11.NEED_DATA:
            data = self._sock.recv(16 << 10)
            now = time.monotonic()
            self._deadline = min(self._deadline + len(data) / BYTES_PER_SECOND_MIN, now + SILENCE_SECONDS_MAX)
            if now > self._deadline:
                raise TimeoutError
            self._http.receive_data(data)
        return event

    def _put(self, *events: h11.Event) -> None:
        data = b"".join(self._http.send(event) or b"" for event in events)
        if data:
            self._sock.sendall(data)


def _relay(first: socket.socket, second: socket.socket) -> None:
    """Copy both ways in one thread, because threads cannot share a TLS connection."""
    peers = {first: second, second: first}
    with selectors.DefaultSelector() as selector:
        for sock in peers:
            selector.register(sock, selectors.EVENT_READ, sock)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        while True:
            # The selector does not see bytes that TLS has already taken from the socket, so they are read first.
            readable = [sock for sock in peers if isinstance(sock, ssl.SSLSocket) and sock.pending()]
            if not readable:
                readable = [key.data for key, _ in selector.select()]
            for sock in readable:
                piece = sock.recv(COPY_BYTES)
                if not piece:
                    return
                peers[sock].sendall(piece)
