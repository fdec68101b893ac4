"""One corpus of odd requests, byte for byte, to a real server and to Conclave: both must read each in the same way.

    python -m tests.compat.exchanges

Both write an audit log in clear. Compared are the status, whether the connection goes on, and the log's words for each
request: operation, path, fields. `DIFFERENT` names the deliberate differences with their reason. The tool fails on any other,
and on a reason without a difference.
"""

import argparse
import contextlib
import gzip
import json
import re
import socket
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from tests.support.harness import Cluster, wait_until

RESPONSE_SECONDS_MAX: Final = 5.0
QUIET_SECONDS: Final = 0.3
"""A connection on which nothing comes for so long behind a response goes on."""

_CONFIG: Final = """
audit "file" "log" {{
  options {{
    file_path = "{directory}/audit.log"
    log_raw   = "true"
  }}
}}
"""

# -- the corpus; @token@ stands for the root token --

BODY: Final = b'{"a":"b"}'
TOKEN: Final = b"X-Vault-Token: @token@\r\n"
FORM: Final = b"Content-Type: application/x-www-form-urlencoded\r\n"


def plain(
    line: bytes = b"POST /v1/cubbyhole/x HTTP/1.1",
    fields: bytes = b"",
    body: bytes = BODY,
    host: bytes = b"Host: a\r\n",
    length: bytes | None = None,
) -> bytes:
    """Return a request whose body has a length; of one without a body the length is left out."""
    if length is None:
        length = b"Content-Length: %d\r\n" % len(body) if body else b""
    return line + b"\r\n" + host + TOKEN + fields + length + b"\r\n" + body


def read(line: bytes = b"GET /v1/cubbyhole/x HTTP/1.1", fields: bytes = b"") -> bytes:
    """Return a request without a body."""
    return plain(line, fields, b"")


def chunked(
    framed: bytes = b"3\r\n" + BODY[:3] + b"\r\n6\r\n" + BODY[3:] + b"\r\n0\r\n\r\n",
    line: bytes = b"POST /v1/cubbyhole/x HTTP/1.1",
    coding: bytes = b"Transfer-Encoding: chunked\r\n",
) -> bytes:
    """Return a request whose body comes in chunks."""
    return line + b"\r\nHost: a\r\n" + TOKEN + coding + b"\r\n" + framed


UPGRADE: Final = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABkAAQAAP__\r\n"
LIST: Final = b"LIST /v1/cubbyhole HTTP/1.1"

CORPUS: Final[dict[str, bytes]] = {
    "a write": plain(),
    "a write by PUT": plain(b"PUT /v1/cubbyhole/x HTTP/1.1"),
    "a read": read(),
    "a read with a body": plain(b"GET /v1/cubbyhole/x HTTP/1.1"),
    "LIST": read(LIST),
    "LIST by 1.0": read(b"LIST /v1/cubbyhole HTTP/1.0"),
    "LIST with TE": read(LIST, b"Connection: TE, close\r\nTE: trailers\r\n"),
    "LIST with an upgrade": read(LIST, UPGRADE),
    "LIST in chunks": chunked(line=LIST),
    "LIST of an absolute target": read(b"LIST http://a/v1/cubbyhole HTTP/1.1"),
    "a list by query": read(b"GET /v1/cubbyhole?list=true HTTP/1.1"),
    "a method in small letters": read(b"get /v1/cubbyhole/x HTTP/1.1"),
    "an unknown method": read(b"FROB /v1/cubbyhole/x HTTP/1.1"),
    "OPTIONS": read(b"OPTIONS /v1/cubbyhole/x HTTP/1.1"),
    "OPTIONS of the server": read(b"OPTIONS * HTTP/1.1"),
    "a write with an upgrade": plain(fields=UPGRADE),
    "a write with a WebSocket": plain(fields=b"Connection: Upgrade\r\nUpgrade: websocket\r\n"),
    "chunks": chunked(),
    "chunks with an upgrade": chunked(coding=UPGRADE + b"Transfer-Encoding: chunked\r\n"),
    "chunks, then a read": chunked() + read(),
    "an extension of a chunk": chunked(b'9;a="b"\r\n' + BODY + b"\r\n0\r\n\r\n"),
    "a trailer": chunked(b"9\r\n" + BODY + b"\r\n0\r\nX-Vault-Token: x\r\n\r\n") + read(),
    "a chunk size with a sign": chunked(b"+9\r\n" + BODY + b"\r\n0\r\n\r\n"),
    "a chunk longer than its size": chunked(b"8\r\n" + BODY + b"\r\n0\r\n\r\n"),
    "chunks by 1.0": chunked(line=b"POST /v1/cubbyhole/x HTTP/1.0"),
    "another coding": chunked(coding=b"Transfer-Encoding: xchunked\r\n"),
    "two codings": chunked(coding=b"Transfer-Encoding: gzip, chunked\r\n"),
    "a length and chunks": chunked(coding=b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n"),
    "two equal lengths": plain(length=b"Content-Length: 9\r\nContent-Length: 9\r\n"),
    "two lengths": plain(length=b"Content-Length: 9\r\nContent-Length: 4\r\n"),
    "a length with a sign": plain(length=b"Content-Length: +9\r\n"),
    "a length beyond all": plain(length=b"Content-Length: 99999999999999999999\r\n"),
    "1.0": plain(b"POST /v1/cubbyhole/x HTTP/1.0") + read(),
    "1.0 that goes on": plain(b"POST /v1/cubbyhole/x HTTP/1.0", b"Connection: keep-alive\r\n") + read(),
    "2.0": read(b"GET /v1/cubbyhole/x HTTP/2.0"),
    "no version": read(b"GET /v1/cubbyhole/x"),
    "no host": plain(host=b""),
    "no host by 1.0": plain(b"POST /v1/cubbyhole/x HTTP/1.0", host=b""),
    "two hosts": plain(host=b"Host: a\r\nHost: a\r\n"),
    "a host with a space": plain(host=b"Host: a b\r\n"),
    "a host with a slash": plain(host=b"Host: a/b\r\n"),
    "a host with a user": plain(host=b"Host: u@a\r\n"),
    "an empty host": plain(host=b"Host:\r\n"),
    "a host of IPv6": plain(host=b"Host: [::1]:8200\r\n"),
    "an absolute target": plain(b"POST http://other/v1/cubbyhole/x HTTP/1.1"),
    "a target without a slash": plain(b"POST v1/cubbyhole/x HTTP/1.1"),
    "a number sign": read(b"GET /v1/cubbyhole/x#y HTTP/1.1"),
    "a number sign in the query": read(b"GET /v1/cubbyhole/x?a=b#y HTTP/1.1"),
    "a path in UTF-8": read("GET /v1/cubbyhole/é HTTP/1.1".encode()),
    "a path with a space": read(b"GET /v1/cubbyhole/x y HTTP/1.1"),
    "close on the second line": plain(fields=b"Connection: keep-alive\r\nConnection: close\r\n") + read(),
    "close among others": plain(fields=b"Connection: x, CLOSE\r\n") + read(),
    "100-continue": plain(fields=b"Expect: 100-continue\r\n"),
    "another expectation": plain(fields=b"Expect: tea\r\n"),
    "a space before the colon": plain(fields=b"X : y\r\n"),
    "a folded line": plain(fields=b"X: y\r\n z\r\n"),
    "a line without a colon": plain(fields=b"xyz\r\n"),
    "a NUL in a header": plain(fields=b"X: a\0b\r\n"),
    "lone line feeds": plain().replace(b"\r\n", b"\n"),
    "an empty line before": b"\r\n" + plain(),
    "two tokens": plain(fields=b"X-Vault-Token: other\r\n"),
    "three in one go": plain() + read() + read(LIST),
    "an object, then another": plain(body=b'{"a":"b"} {}'),
    "a brace too early": plain(body=b'{"a":"b"},"c":"d"}'),
    "a list": plain(body=b"[1]"),
    "a number": plain(body=b"5"),
    "a key twice": plain(body=b'{"a":1,"a":2}'),
    "white space around": plain(body=b' \r\n{"a":"b"}\t\n'),
    "a byte-order mark": plain(body=b'\xef\xbb\xbf{"a":"b"}'),
    "UTF-16": plain(body='{"a":"b"}'.encode("utf-16")),
    "Latin-1": plain(body=b'{"a":"\xe9"}'),
    "half a surrogate pair": plain(body=b'{"a":"\\ud800"}'),
    "a pair of surrogates": plain(body=b'{"a":"\\ud83d\\ude00"}'),
    "NaN": plain(body=b'{"a":NaN}'),
    "30 digits": plain(body=b'{"a":123456789012345678901234567890}'),
    "a last comma": plain(body=b'{"a":"b",}'),
    "as text": plain(fields=b"Content-Type: text/plain\r\n"),
    "compressed": plain(fields=b"Content-Encoding: gzip\r\n", body=gzip.compress(BODY, mtime=0)),
    "a form": plain(fields=FORM, body=b"a=1&b=2&b=3"),
    "a form with a bad escape": plain(fields=FORM, body=b"a=%zz"),
    "a form with a semicolon": plain(fields=FORM, body=b"a=1;b=2"),
    "JSON called a form": plain(fields=FORM),
    "a form without its type": plain(body=b"a=1"),
}

DIFFERENT: Final[dict[str, str]] = {
    "OPTIONS of the server": "404: nothing is served at the asterisk.",
    "a chunk size with a sign": "400, not 500, and the connection ends: what follows cannot be read.",
    "a chunk longer than its size": "As above.",
    "chunks by 1.0": "400; the real server drops the body and serves the rest.",
    "another coding": "400, as RFC 9112 wants it, not 501.",
    "two codings": "As above.",
    "a length and chunks": "400: a proxy may have taken the length.",
    "two equal lengths": "400: only a proxy that joins requests sends them.",
    "a folded line": "400: proxies differ on it, and the standard has given it up.",
    "lone line feeds": "400: a proxy may take them for a part of a line.",
    "an empty line before": "Taken, as the standard asks for: some clients send one behind a body.",
    "an object, then another": "400: what stands behind would be lost in silence.",
    "a byte-order mark": "Taken: editors write it.",
    "Latin-1": "400; the real server puts other characters in the place of those of a secret.",
    "half a surrogate pair": "As above.",
}


# -- both servers --

_STATUS: Final = re.compile(rb"HTTP/1\.[01] ([0-9]{3}) ")


class Seen(NamedTuple):
    """How a server has read a request."""

    statuses: tuple[int, ...]
    goes_on: bool
    recorded: tuple[str, ...]


class Server:
    """A running server with an audit log in clear."""

    def __init__(self, port: int, log: Path, token: str) -> None:
        self._port = port
        self._log = log
        self._token = token.encode()

    def send(self, request: bytes) -> Seen:
        """Send bytes on a connection of their own."""
        before = self._log.stat().st_size
        received, goes_on = b"", True
        with socket.create_connection(("127.0.0.1", self._port), timeout=RESPONSE_SECONDS_MAX) as client:
            try:
                client.sendall(request.replace(b"@token@", self._token))
                while piece := client.recv(65536):
                    received += piece
                    client.settimeout(QUIET_SECONDS)
                goes_on = False
            except TimeoutError:
                pass
            except ConnectionError:
                goes_on = False
        statuses = tuple(int(status) for status in _STATUS.findall(received) if status != b"100")
        return Seen(statuses, goes_on, tuple(self._records(before)))

    def _records(self, position: int) -> Iterator[str]:
        for line in self._log.read_bytes()[position:].splitlines():
            record = json.loads(line)
            if record["type"] == "request" and "error" not in record:
                request = record["request"]
                yield f"{request['operation']} {request['path']} {json.dumps(request.get('data'), sort_keys=True)}"


@contextlib.contextmanager
def started(name: str) -> Iterator[Server]:
    """Yield a running, unsealed server that keeps nothing."""
    program = [f"{sysconfig.get_path('scripts')}/{name}"]
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), "a", program=program) as cluster:
        cluster.configure(storage='storage "inmem" {}', more_config=_CONFIG.format(directory=directory))
        cluster.form()
        log = Path(directory, "audit.log")
        server = Server(cluster.nodes[0].api_port, log, cluster.token)
        wait_until(lambda: log.exists() and server.send(read()).recorded, "the audit log is written")
        yield server


def differences(there: Server, here: Server) -> Iterator[str]:
    """Yield what differs without a reason, and reasons without a difference."""
    for name, request in CORPUS.items():
        seen, own = there.send(request), here.send(request)
        if (seen != own) != (name in DIFFERENT):
            yield f"{name}:\n  there {seen}\n  here  {own}\n"


def main() -> int:
    """Compare; 1 if there was a difference."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.parse_args()
    with started("bao") as there, started("conclave") as here:
        found = list(differences(there, here))
    sys.stdout.write("".join(found) + f"{len(CORPUS)} requests, {len(found)} differences without a reason\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
