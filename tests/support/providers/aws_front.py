"""A front for IAM and STS on loopback. It records calls and passes them on, or fails, stalls or sends a given response.

Without a server behind it, it only sends given responses. Requests are signed here without botocore, as a second opinion.
"""

import contextlib
import hashlib
import hmac
import http.client
import re
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.parse import parse_qsl

ANY = "*"
WAIT_SECONDS_MAX = 60


class Key(NamedTuple):
    """Credentials, with the ARN and the id of their user or role."""

    access_key: str
    secret_key: str
    token: str = ""
    arn: str = ""
    id: str = ""


def result(action, content=""):
    """Return the body of a success."""
    return f'<{action}Response xmlns="urn:aws"><{action}Result>{content}</{action}Result></{action}Response>'


def error(code, message="it failed"):
    """Return the body of an error."""
    return f"<ErrorResponse><Error><Code>{code}</Code><Message>{message}</Message></Error></ErrorResponse>"


def sign(key, service, host, body, more=None, region="us-east-1"):
    """Return the headers of a POST to /, after AWS Signature Version 4."""
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    headers = {"Content-Type": "application/x-www-form-urlencoded; charset=utf-8", "Host": host, "X-Amz-Date": now}
    headers |= ({"X-Amz-Security-Token": key.token} if key.token else {}) | (more or {})
    lower = dict(sorted((name.lower(), value) for name, value in headers.items()))
    names, scope = ";".join(lower), f"{now[:8]}/{region}/{service}/aws4_request"
    lines = [f"{name}:{value}" for name, value in lower.items()]
    canonical = "\n".join(["POST", "/", "", *lines, "", names, hashlib.sha256(body.encode()).hexdigest()])
    signed = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(canonical.encode()).hexdigest()])
    digest = f"AWS4{key.secret_key}".encode()
    for part in (*scope.split("/"), signed):
        digest = hmac.digest(digest, part.encode(), "sha256")
    value = f"AWS4-HMAC-SHA256 Credential={key.access_key}/{scope}, SignedHeaders={names}, Signature={digest.hex()}"
    return headers | {"Authorization": value}


def post(port, path, body, headers):
    """Return the status and the text of a response from a loopback port."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_SECONDS_MAX)) as connection:
        connection.request("POST", path, body, headers)
        reply = connection.getresponse()
        return reply.status, reply.read().decode()


@dataclass
class _Rule:
    action: str
    times: float
    respond: Callable[[Callable[[], tuple[int, str]]], tuple[int, str | bytes]]


class Front:
    """The front; a context manager.

    Args:
        forward: takes path, body and headers, and returns the status and text of the server behind it.
        handler: reads the requests of another protocol, and calls `apply_rules`.

    Attributes:
        calls: the fields of each call, with `key` and `region` from its signature.
        stalled: set when a call is being stalled.
    """

    def __init__(self, forward=None, handler=None):
        self.calls = []
        self.stalled = threading.Event()
        self._forward = forward or (lambda *_: (400, error("InvalidAction")))
        self._rules = []
        self._lock = threading.Lock()
        self._mended = threading.Event()
        self._server = _Server(("127.0.0.1", 0), handler or _Handler)
        self._server.front = self
        self.port = self._server.server_port
        self.address = f"http://127.0.0.1:{self.port}"

    def __enter__(self):
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_):
        self.mend()
        self._server.shutdown()
        self._server.server_close()

    def on(self, action, respond, *, times=float("inf")):
        """Let a function respond to an action. Its argument passes the call on. The latest rule applies."""
        self._rules.append(_Rule(action, times, respond))

    def answer(self, action, status, body, *, times=float("inf"), is_applied=False):
        """Send this response; with `is_applied`, the call has its effect nevertheless."""

        def respond(forward):
            if is_applied:
                forward()
            return status, body

        self.on(action, respond, times=times)

    def fail(self, action=ANY, code="ServiceUnavailable", status=503, **more):
        """Send an error; other arguments as for `answer`."""
        self.answer(action, status, error(code), **more)

    def cut(self, action=ANY, *, times=1, is_applied=False):
        """Close the connection without a response."""

        def respond(forward):
            if is_applied:
                forward()
            raise ConnectionAbortedError

        self.on(action, respond, times=times)

    def limit_rate(self, actions, per_second, now=time.monotonic):
        """Throttle these actions together, beyond a number in each second."""
        counts = Counter()

        def respond(forward):
            with self._lock:
                counts[second := int(now())] += 1
                is_allowed = counts[second] <= per_second
            return forward() if is_allowed else (400, error("Throttling", "Rate exceeded"))

        for action in actions:
            self.on(action, respond)

    def stall(self, action=ANY, *, times=float("inf")):
        """Hold calls until `mend`, and pass them on then."""
        mended = self._mended

        def respond(forward):
            self.stalled.set()
            mended.wait(WAIT_SECONDS_MAX)
            return forward()

        self.on(action, respond, times=times)

    def mend(self):
        """Remove all rules."""
        mended, self._mended, self._rules = self._mended, threading.Event(), []
        self.stalled.clear()
        mended.set()

    def asked(self, action):
        """Return the calls of an action."""
        return [call for call in self.calls if call.get("Action") == action]

    def respond(self, path, body, headers):
        signer = re.search(r"Credential=([^/]+)/\d+/([^/]+)", headers.get("Authorization", ""))
        call = dict(parse_qsl(body.decode(errors="replace"), keep_blank_values=True))
        call |= {"key": signer[1] if signer else "", "region": signer[2] if signer else ""}
        return self.apply_rules(call, lambda: self._forward(path, body, headers))

    def apply_rules(self, call, forward):
        with self._lock:
            self.calls.append(call)
            rules = [rule for rule in self._rules if rule.times and rule.action in (ANY, call.get("Action"))]
            if rules:
                rules[-1].times -= 1
        return rules[-1].respond(forward) if rules else forward()


class _Server(ThreadingHTTPServer):
    request_queue_size = 128
    front: Front


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        with contextlib.suppress(OSError):  # The client has gone.
            length = int(self.headers.get("Content-Length", 0))
            body = self.rfile.read(length)
            if len(body) < length:
                return
            status, text = self.server.front.respond(self.path, body, dict(self.headers))
            content = text.encode() if isinstance(text, str) else text
            self.send_response(status)
            self.send_header("Content-Type", "text/xml")
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

    def log_message(self, *_):
        pass
