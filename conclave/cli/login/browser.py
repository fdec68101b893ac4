"""`login -method=oidc`: login through a browser.

The server returns the address of the provider's login page. From there, the browser is redirected to a local listener of this
command, with a code that the server exchanges for a token. In the response mode `form_post`, it posts the code or an ID token
instead.

Two random values tie these steps together. The *state* is in the address of the login page, and comes back with the browser;
the listener rejects any request without it. The *nonce* is chosen here, and goes to the server both at the start of the login
and at its end.

Source: Vault's page "JWT/OIDC auth method", section "OIDC login (CLI)"; RFC 8252.
"""

import secrets
import socket
import sys
import time
from http.server import BaseHTTPRequestHandler
from socketserver import TCPServer
from typing import Any, Final
from urllib.parse import parse_qs, urlsplit
lazy import webbrowser

from conclave.cli.command import Call, doing
from conclave.client.api import Client
from conclave.client.errors import CommandError, ServerError, UsageError
from conclave.client.responses import Secret

LOGIN_SECONDS_MAX: Final = 600
"""The server's own time limit for a login, so waiting longer is useless."""
FORM_BYTES_MAX: Final = 128 * 1024
_PATH: Final = "/oidc/callback"
_DEFAULTS: Final = {
    "role": "",
    "listenaddress": "localhost",
    "port": "8250",
    "callbackmethod": "http",
    "callbackhost": "localhost",
    "callbackport": "",
    "skip_browser": "false",
    "abort_on_error": "false",
}
_TRUE: Final = frozenset({"1", "t", "true"})
_OPEN: Final = """\
Complete the login via your OIDC provider. Open the following link in your browser:

    {page}

Waiting for OIDC authentication to complete..."""
_PAGE: Final = """\
<!doctype html><html lang="en"><meta charset="utf-8"><title>Conclave</title>
<body style="font-family: sans-serif; margin: 4em"><h1>{title}</h1><p>{text}</p></body></html>
"""


def browser_login(call: Call, path: str, given: dict[str, Any]) -> Secret:
    """Log in through the browser.

    Args:
        path: where the method is mounted.
        given: the K=V pairs of the command line.

    Raises:
        CommandError: a pair is unknown, the port is in use, or the time is up.
        ServerError: the server or the provider rejects the login.
    """
    unknown = sorted(given.keys() - _DEFAULTS)
    if unknown:
        raise UsageError(
            f"unknown parameter for the method oidc: {', '.join(unknown)}; known are {', '.join(_DEFAULTS)}"
        )
    chosen = _DEFAULTS | {name: str(value) for name, value in given.items()}
    client = call.client.replaced(token="")
    nonce = secrets.token_urlsafe(20)
    with _listener(chosen["listenaddress"], chosen["port"]) as listener:
        port = chosen["callbackport"] or listener.server_address[1]
        redirect_uri = f"{chosen['callbackmethod']}://{chosen['callbackhost']}:{port}{_PATH}"
        page = _login_page(client, path, chosen["role"], redirect_uri, nonce)
        listener.expect(client, path, page, nonce)
        call.warn(_OPEN.format(page=page))
        if chosen["skip_browser"].lower() not in _TRUE:
            _open_browser(call, page, is_required=chosen["abort_on_error"].lower() in _TRUE)
        return listener.awaited()


def _login_page(client: Client, path: str, role: str, redirect_uri: str, nonce: str) -> str:
    body = {"role": role, "redirect_uri": redirect_uri, "client_nonce": nonce}
    with doing("Error authenticating"):
        response = client.replaced(wrap_ttl="").write(f"auth/{path}/oidc/auth_url", body)
    page = (response.data or {}).get("auth_url") if response is not None else ""
    if not page:
        raise ServerError(
            f'Error authenticating: the role "{role}" does not allow the address {redirect_uri}: '
            "add it to its allowed_redirect_uris"
        )
    return str(page)


def _open_browser(call: Call, page: str, *, is_required: bool) -> None:
    try:
        # Open only web addresses. Given anything else, Windows and macOS would start a program that the server names.
        is_open = page.lower().startswith(("https://", "http://")) and webbrowser.open(page)
    except webbrowser.Error:
        is_open = False
    if not is_open and is_required:
        raise CommandError("Error authenticating: no browser could be started")
    if not is_open:
        call.warn("No browser could be started. Open the link yourself.")


class _Listener(TCPServer):
    """Waits for the browser's redirect. Call `expect`, then `awaited`; `_Return` serves each request, and calls `finish`.

    It is no `HTTPServer`, because that class looks up the host's name, which can take long on macOS.
    """

    allow_reuse_address = sys.platform != "win32"  # On Windows, this option would share the port with another listener.
    timeout = 0.5  # seconds; Windows delivers Ctrl+C only between two waits

    def expect(self, client: Client, path: str, page: str, nonce: str) -> None:
        """Set the login to wait for."""
        self.client = client
        self.path = path
        self.nonce = nonce
        self.state = parse_qs(urlsplit(page).query).get("state", [""])[0]
        self.secret: Secret | None = None
        self.error: ServerError | None = None

    def awaited(self) -> Secret:
        """Wait for the redirect, and return the server's response."""
        deadline_seconds = time.monotonic() + LOGIN_SECONDS_MAX
        while self.secret is None and self.error is None:
            if time.monotonic() >= deadline_seconds:
                raise CommandError(f"Error authenticating: no login within {LOGIN_SECONDS_MAX} seconds")
            self.handle_request()
        if self.error is not None:
            raise self.error
        return self.secret or Secret()

    def finish(self, query: dict[str, str]) -> None:
        """Finish the login at the server, and set `secret` or `error`. Either ends the loop of `awaited`."""
        path = f"auth/{self.path}/oidc/callback"
        fields = {"state": self.state, "client_nonce": self.nonce, "code": query.get("code", "")}
        fields |= {name: query[name] for name in ("error", "error_description") if name in query}
        try:
            with doing("Error authenticating"):
                # The read has its fields in the URL, where an ID token must not appear. So a POST sends that token first.
                if id_token := query.get("id_token"):
                    self.client.replaced(wrap_ttl="").request("POST", path, body=fields | {"id_token": id_token})
                self.secret = self.client.read(path, fields) or Secret()
        except ServerError as error:
            self.error = error


class _Listener6(_Listener):
    """The listener at an IPv6 address."""

    address_family = socket.AF_INET6


def _listener(host: str, port: str) -> _Listener:
    if not port.isdecimal() or int(port) > 65535:
        raise UsageError(f"port={port}: a number up to 65535 is expected")
    kind = _Listener6 if ":" in host else _Listener
    try:
        listener: _Listener = kind((host, int(port)), _Return)
    except OSError as error:
        raise CommandError(
            f"Error authenticating: cannot listen on {host}:{port}: {error.strerror}; choose another with port=NUMBER"
        ) from None
    return listener


class _Return(BaseHTTPRequestHandler):
    """One request to the listener."""

    server: _Listener
    timeout = 10  # seconds, for connections without a request

    def do_GET(self) -> None:
        """Accept the redirect of this login."""
        self._take(urlsplit(self.path).query)

    def do_POST(self) -> None:
        """Accept the posted form of this login."""
        length = self.headers.get("Content-Length", "")
        # The digits are counted first, because `int` raises for thousands of them.
        is_short = length.isdecimal() and len(length) < 10 and int(length) <= FORM_BYTES_MAX
        self._take(self.rfile.read(int(length)).decode(errors="replace") if is_short else "")

    def _take(self, form: str) -> None:
        query = {name: values[0] for name, values in parse_qs(form).items()}
        if urlsplit(self.path).path != _PATH or not secrets.compare_digest(
            query.get("state", "").encode(), self.server.state.encode()
        ):
            self._respond(404, "Not found", "This address only accepts the redirect of the current login.")
            return
        self.server.finish(query)
        if self.server.error is None:
            self._respond(200, "Signed in", "You can close this window and return to the terminal.")
        else:
            self._respond(400, "The login failed", "See the terminal for the reason.")

    def _respond(self, status: int, title: str, text: str) -> None:
        body = _PAGE.format(title=title, text=text).encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/html; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002  (the name of the base class)
        """Print nothing, as the terminal shows the output of the command."""
