"""Writes a small HTTP/1.1 request in one piece, and reads its whole response with llhttp.

`http.client` sends the head and the body separately, and parses headers as e-mail. That doubles the CPU time of a
call, which matters to the Kubernetes plugins.
"""

import http.client
import re
import socket
from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

_RECEIVE_BYTES: Final = 16 << 10
_NOT_IN_LINE: Final = re.compile(r"[\r\n\x00]")


def encoded(method: str, url: str, headers: Mapping[str, str], body: bytes) -> bytes:
    """Return the bytes of a request; the URL must be quoted.

    Raises:
        ValueError: HTTP does not allow a header.
    """
    parts = urlsplit(url)
    host = parts.netloc.rpartition("@")[2]
    lines = [
        f"{method} {parts.path}{parts.query and '?'}{parts.query} HTTP/1.1",
        f"host: {host if host.isascii() else host.encode('idna').decode()}",
        f"content-length: {len(body)}",
        *[f"{name}: {value}" for name, value in headers.items()],
    ]
    if _NOT_IN_LINE.search("".join(lines)):
        raise ValueError("a header has a line break")
    return "\r\n".join(lines).encode("latin-1") + b"\r\n\r\n" + body


class Response:
    """A response that is read from a socket, up to `bytes_max` with its head. The `on_` methods are the parser's.

    Raises:
        OSError, http.client.HTTPException: there is no complete response.
    """

    def __init__(self, sock: socket.socket, bytes_max: int) -> None:
        self.status = 0
        self.headers: list[tuple[str, str]] = []
        self.body = bytearray()
        self.keeps_alive = False
        self._is_complete = False
        self._parser = HttpResponseParser(self)
        try:
            self._read(sock, bytes_max)
        except (HttpParserError, HttpParserUpgrade) as error:
            raise http.client.HTTPException(str(error)) from None
        finally:
            del self._parser  # it refers to this object

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers.append((name.decode("latin-1"), value.decode("latin-1")))

    def on_headers_complete(self) -> None:
        self.status = self._parser.get_status_code()

    def on_body(self, piece: bytes) -> None:
        self.body += piece

    def on_message_complete(self) -> None:
        self._is_complete = self.status >= 200  # an interim response precedes the real one
        self.keeps_alive = self._parser.should_keep_alive()

    def _read(self, sock: socket.socket, bytes_max: int) -> None:
        size = 0
        while not self._is_complete:
            piece = sock.recv(_RECEIVE_BYTES)
            if not piece:
                self.keeps_alive = False
                has_length = any(name.lower() in ("content-length", "transfer-encoding") for name, _ in self.headers)
                if self.status < 200 or has_length:
                    raise http.client.RemoteDisconnected("the response is incomplete")
                return
            size += len(piece)
            if size > bytes_max:
                raise http.client.HTTPException(f"it is larger than {bytes_max} bytes")
            self._parser.feed_data(piece)
