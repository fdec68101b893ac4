"""Writes a small HTTP/1.1 request in one piece, and reads its whole response.

`http.client` sends the head and the body separately, and parses headers as e-mail. That doubles the CPU time of a
call, which matters to the Kubernetes plugins.
"""

import http.client
import re
import socket
from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

from conclave.formats.network.responses import FIELDS_BYTES_MAX, InvalidResponse, ResponseParser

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
    """A response that is read from a socket, up to `bytes_max` with its head.

    Raises:
        OSError, http.client.HTTPException: there is no complete response.
    """

    def __init__(self, sock: socket.socket, bytes_max: int) -> None:
        parser, size = ResponseParser(FIELDS_BYTES_MAX), 0
        self.body = bytearray()
        while not parser.is_complete:
            piece = sock.recv(_RECEIVE_BYTES)
            size += len(piece)
            if size > bytes_max:
                raise http.client.HTTPException(f"it is larger than {bytes_max} bytes")
            try:
                if piece:
                    self.body += parser.feed(piece)
                else:
                    parser.end()
            except InvalidResponse as error:
                raise (http.client.HTTPException if piece else http.client.RemoteDisconnected)(str(error)) from None
        self.status, self.keeps_alive = parser.status or 0, parser.keeps_alive
        self.headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in parser.fields]
