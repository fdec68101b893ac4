"""Reads one HTTP/1 response as leniently as Go's client does. Pure, and linear in the length of the response.

External systems are tested with Go's client, so llhttp and aiohttp's parser reject some that work with Vault. Leniency is
safe only while no byte can be taken for the next response. So surplus bytes or doubtful framing end the connection.

Source: RFC 9112, sections 4 to 7. tests/sdk/connectors/test_http_wire.py has the results of Go's client.
"""

import math
import re
from collections.abc import Generator
from typing import Final

FIELDS_BYTES_MAX: Final = 1024 * 1024
"""For all headers and trailers, with those of interim responses."""
_LINE_COST_BYTES: Final = 100
"""Added to the length of each line, which limits their number."""
_STATUS: Final = re.compile(rb"HTTP/(\d\.\d) +(\d{3})(?: (.*))?")
_FIELD: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z ]+:[^\r\0]*|[ \t][^\r\0]*")
_LENGTH: Final = re.compile(rb"0*(\d{1,18})")
_CHUNK: Final = re.compile(rb"0*([0-9A-Fa-f]{1,15})[ \t]*(?:;[^\r]*)?\r")
_COMPRESSED: Final = frozenset({b"compress", b"deflate", b"gzip", b"x-compress", b"x-gzip"})


class InvalidResponse(Exception):
    """The message quotes nothing of the response."""


class ResponseParser:
    """Takes the bytes that follow a request.

    Attributes:
        status: None until the final head has arrived, with its `version`, `reason` and `fields`.
        keeps_alive: whether the response is complete, and its connection may be used again.
    """

    def __init__(self, line_bytes_max: int, *, is_head: bool = False) -> None:
        self.status: int | None = None
        self.version = self.reason = b""
        self.fields: list[tuple[bytes, bytes]] = []
        self.is_complete = self.keeps_alive = self._ends_with_connection = False
        self._line_bytes_max, self._fields_bytes = line_bytes_max, 0
        self._data, self._offset = b"", 0
        self._pieces: list[bytes] = []
        self._steps = self._response(is_head)  # It yields whenever it needs more bytes.

    def feed(self, data: bytes) -> bytes:
        """Return the next part of the body.

        Raises:
            InvalidResponse: also if the response was complete before.
        """
        if data and self.is_complete:
            raise InvalidResponse("bytes follow the response")
        self._data, self._offset = self._data[self._offset :] + data, 0
        next(self._steps, None)
        pieces, self._pieces = self._pieces, []
        return b"".join(pieces)

    def end(self) -> None:
        """Note the end of the connection; raise `InvalidResponse` if that cuts the response."""
        if not (self.is_complete or self._ends_with_connection):
            raise InvalidResponse("the response is incomplete")
        self.is_complete, self.keeps_alive = True, False

    def _response(self, is_head: bool) -> Generator[None, None, None]:
        status = 100
        while 100 <= status < 200 and status != 101:
            if line := (yield from self._counted_line()):
                self.version, code, self.reason = _matched(_STATUS, line, "status line").groups(b"")
                status, self.fields = int(code), (yield from self._fields())
        length, is_chunked, is_reusable = _framing(self.version, self.fields)
        self.status = status
        if is_head or status in (101, 204, 304):
            is_reusable &= status != 101 and not (status == 204 and (length or is_chunked))  # A body may follow.
        elif is_chunked:
            yield from self._chunks()
        else:
            self._ends_with_connection = length is None
            yield from self._body(math.inf if length is None else length)
        self.is_complete, self.keeps_alive = True, is_reusable and self._offset == len(self._data)

    def _fields(self) -> Generator[None, None, list[tuple[bytes, bytes]]]:
        lines: list[list[bytes]] = []
        while line := (yield from self._counted_line()):
            _matched(_FIELD, line, "header")
            if not (lines and line[0] in b" \t"):  # Otherwise it continues the previous line.
                lines.append([])
            lines[-1].append(line.strip(b" \t"))
        parts = (b" ".join(each).partition(b":") for each in lines)
        return [(name, value.strip(b" \t")) for name, _, value in parts]

    def _chunks(self) -> Generator[None, None, None]:
        while size_bytes := int(_matched(_CHUNK, (yield from self._line()), "chunk")[1], 16):
            yield from self._body(size_bytes)
            while len(self._data) - self._offset < 2:
                yield
            if not self._data.startswith(b"\r\n", self._offset):
                raise InvalidResponse("a chunk has another size than announced")
            self._offset += 2
        yield from self._fields()

    def _body(self, size_bytes: float) -> Generator[None, None, None]:
        while True:
            piece = self._data[self._offset : int(min(self._offset + size_bytes, len(self._data)))]
            self._pieces.append(piece)
            self._offset += len(piece)
            if not (size_bytes := size_bytes - len(piece)):
                return
            yield

    def _counted_line(self) -> Generator[None, None, bytes]:
        line = yield from self._line()
        self._fields_bytes += len(line) + _LINE_COST_BYTES
        if self._fields_bytes > FIELDS_BYTES_MAX:
            raise InvalidResponse("the headers are too large")
        return line.removesuffix(b"\r")

    def _line(self) -> Generator[None, None, bytes]:
        while (end := self._data.find(b"\n", self._offset, self._offset + self._line_bytes_max)) < 0:
            if len(self._data) - self._offset >= self._line_bytes_max:
                raise InvalidResponse("a line is too long")
            yield
        line, self._offset = self._data[self._offset : end], end + 1
        return line


def _framing(version: bytes, fields: list[tuple[bytes, bytes]]) -> tuple[int | None, bool, bool]:
    """Return the announced length of a body, whether chunks override it, and whether another response can follow."""
    values: dict[bytes, list[bytes]] = {}
    for name, value in fields:
        values.setdefault(name.lower(), []).append(value.lower())
    lengths, codings = values.get(b"content-length", []), values.get(b"transfer-encoding", [])
    options = _words(values.get(b"connection", []))
    is_kept = b"close" not in options and (version > b"1.0" or (b"keep-alive" in options and not codings))
    is_certain = len(lengths) + len(codings) <= 1 and b" " not in b"".join(values)
    if not (lengths or codings):  # Only then does a name with a space before its colon count.
        lengths, codings = values.get(b"content-length ", []), values.get(b"transfer-encoding ", [])
    if len(set(lengths)) > 1:
        raise InvalidResponse("it has different lengths")
    length = int(_matched(_LENGTH, lengths[0], "length")[1]) if lengths else None
    if lengths and version <= b"1.0":
        codings = []
    named = _words(codings)
    if named & _COMPRESSED or (lengths and codings not in ([], [b"chunked"])):
        raise InvalidResponse("its transfer encoding is not supported")
    return length, b"chunked" in named, is_kept and is_certain


def _words(values: list[bytes]) -> set[bytes]:
    return {word.strip() for value in values for word in value.split(b",")}


def _matched(pattern: re.Pattern[bytes], text: bytes, what: str) -> re.Match[bytes]:
    if found := pattern.fullmatch(text):
        return found
    raise InvalidResponse(f"a {what} is invalid")
