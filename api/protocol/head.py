"""Reads the head of an HTTP/1 request, and determines the framing of its body. Pure.

The *head* is the request line with the headers. Its *header block* starts at the version in the request line, and ends with
the empty line. The *framing* tells where the body ends: after `Content-Length` bytes, or with its last chunk.

No other code in this server parses heads, so there cannot be two opinions about method, target, host or length. Input that a
proxy might interpret differently is rejected: two lengths, a length beside chunks, a transfer coding other than `chunked`, a
lone LF, a missing, second or malformed `Host`, a space before a colon, a folded line.

* Every method is read in the same way; `translate.py` decides which ones are valid.
* A server may ignore `Upgrade`: the request is served as it is.
* Of a repeated header, the first value counts, as in Go; repeated lists (`Connection`) are joined.

Clients repeat the same header block on a connection, so each block is first compared with the previous one as bytes. If they
are equal, the previous `Headers` are reused without parsing. Two differences also need no parsing:

* Another `Content-Length`: the previous `Headers` are copied with the new length.
* Another `X-Vault-Token`, as from a proxy with many clients: the previous `Headers` are reused, **with the previous token**.
  The request's own token is in `Head.new_token`, and `Head.own_headers` puts it in.

Sources: RFC 9112; RFC 9110, sections 5, 7 and 10.
"""

import re
from collections.abc import Collection
from typing import Final

from msgspec import Struct, structs

from conclave.sdk.messages import ALL_HEADERS

HEAD_BYTES_MAX: Final = 64 * 1024
"""Request line and headers together. Vault accepts 1 MiB, but no client comes close."""
CHUNKED: Final = -1
"""The length of a chunked body."""
TOKEN_HEADER: Final = b"x-vault-token"

_END_OF_LINE: Final = b"\r\n"
_END_OF_HEAD: Final = b"\r\n\r\n"
_VERSION_BYTES: Final = len(b" HTTP/1.1")
_LENGTH_DIGITS_MAX: Final = 18

# The parts of the patterns below, which insert them with `%b`.
_NAME: Final = rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+"
"""The name of a method or header. RFC 9110 calls it a token; in this module, a token is always Vault's."""
_PATH: Final = rb"/[^\x00-\x20?\x7f]*"
_QUERY: Final = rb"[^\x00-\x20\x7f]*"
FIELD: Final = _NAME + rb":[^\x00-\x08\x0a-\x1f\x7f]*\r\n"
"""One header line. Its value has no control character but the tab."""

_ORIGIN_FORM: Final = re.compile(
    rb"""
    (?P<method> %b ) [ ] (?P<path> %b )
    (?: \? (?P<query> %b ) | )
    """
    % (_NAME, _PATH, _QUERY),
    re.VERBOSE,
)
"""A request line without its version, as in `GET /v1/a?b=c`."""
_OTHER_FORMS: Final = re.compile(
    rb"""
    (?P<method> %b ) [ ]
    (?:
        [A-Za-z][A-Za-z0-9+.-]* :// [^\x00-\x20/?#\x7f]+  # scheme and host, which do not count
        (?P<path> %b )?
        (?: \? (?P<query> %b ) )?
      | (?P<asterisk> \* )                                # the server itself
    )
    """
    % (_NAME, _PATH, _QUERY),
    re.VERBOSE,
)
"""The same with an absolute target or an asterisk, as in `GET http://host/v1/a?b=c` and `OPTIONS *`."""
_EMPTY_LINES: Final = re.compile(rb"(?:\r\n)+")
_BEGUN: Final = re.compile(
    rb"""
      %b (?: [ ] [^\x00-\x1f\x7f]* \r? )?  # a method, and perhaps more of its line
    | \r                                   # the first half of an empty line
    """
    % _NAME,
    re.VERBOSE,
)
"""An incomplete request line that may still become valid, such as `GET /v`."""
_OTHER_VERSION: Final = re.compile(rb"[^ ]+ [^ ]+ HTTP/(?!1\.)[0-9](?:\.[0-9])?")
"""A request line of another version than 1.x, such as `PRI * HTTP/2.0`."""
_BLOCK: Final = re.compile(rb" HTTP/1\.[0-9]\r\n(?:%b)*\r\n" % FIELD)
"""A valid `Headers.block`: the version, any number of headers, and an empty line."""
_HOST: Final = re.compile(rb"[!$%&'()*+,.:;=\[\]_~0-9A-Za-z-]*")

# The two headers that may differ from the previous block without parsing. Any other spelling of them is parsed.
_LENGTH_FIELD: Final = re.compile(rb"\r\n[Cc]ontent-[Ll]ength: (?P<digits>[1-9][0-9]{0,8})\r\n")
_TOKEN_FIELD: Final = re.compile(rb"\r\n[Xx]-[Vv]ault-[Tt]oken: (?P<token>[!-~]+)\r\n")
_TOKEN_VALUE: Final = re.compile(rb"[!-~]+")

_SINGULAR: Final = frozenset({b"content-length", b"host"})
"""Headers that must not be repeated, even with an equal value."""
_LISTS: Final = frozenset({b"connection", b"expect", b"transfer-encoding"})


class Headers(Struct, frozen=True):
    """A parsed header block."""

    block: bytes  # from the version in the request line to the empty line, both included
    values: dict[bytes, bytes]  # names in lower case
    body_bytes: int  # or CHUNKED
    is_last: bool  # the connection closes after the response
    is_old: bool  # HTTP/1.0: has no chunks, and keeps a connection open only on request
    expects_continue: bool  # the client sends the body only after a 100 response
    has_repeats: bool  # some name occurs more than once
    around_token: tuple[bytes, bytes] | None = None  # the block before and after a token that may be replaced

    def fields(self) -> list[tuple[bytes, bytes]]:
        """Return all headers in order, their names in lower case."""
        # The slice leaves out the version, and the two empty parts at the end.
        fields = (field.partition(b":") for field in self.block.split(_END_OF_LINE)[1:-2])
        return [(name.lower(), value.strip(b" \t")) for name, _, value in fields]

    def all(self, name: bytes) -> list[bytes]:
        """Return every value of a header, in order; its name in lower case."""
        if name not in self.values:
            return []
        if not self.has_repeats:
            return [self.values[name]]
        return [value for field_name, value in self.fields() if field_name == name]

    def decoded(self, names: Collection[str]) -> dict[str, list[str]]:
        """Return the values of those headers that are present, by their names in lower case."""
        if ALL_HEADERS in names:
            names = [name.decode("latin-1") for name in self.values if name != TOKEN_HEADER]
        return {
            name: [value.decode("utf-8", "replace") for value in self.all(name.encode())]
            for name in names
            if name.encode() in self.values
        }


class Head(Struct, frozen=True):
    """A parsed request line with its headers."""

    method: bytes
    path: bytes  # raw, as sent: "/v1/secret/data/a%20b"
    query: bytes
    headers: Headers  # with `new_token`, those of an earlier request
    length: int  # of the head, with any empty lines before it; the body starts at this offset
    new_token: bytes = b""  # replaces the token in `headers`

    def own_headers(self) -> Headers:
        """Return the headers with the token of this request."""
        headers = self.headers
        token = self.new_token
        if not token:
            return headers
        assert headers.around_token is not None, "the token was found between these parts"
        return structs.replace(
            headers, block=token.join(headers.around_token), values=headers.values | {TOKEN_HEADER: token}
        )


class Fault(Struct, frozen=True):
    """The reason why received bytes are not a valid request; the rest of the connection is unreadable, too."""

    status: int
    message: str


def read_head(received: bytes, known: Headers | None = None) -> Head | Fault | None:
    """Return the head at the start of `received`, or None while it is incomplete.

    Args:
        received: at least one byte, the first of a message.
        known: the headers of the previous message on this connection.
    """
    line_end = received.find(_END_OF_LINE)
    version_start = line_end - _VERSION_BYTES
    line = _ORIGIN_FORM.fullmatch(received, 0, version_start) if version_start > 0 else None
    if line is None:
        line = _OTHER_FORMS.fullmatch(received, 0, version_start) if version_start > 0 else None
        if line is None:
            return _without_line(received, line_end, known)
        method = line["method"]
        path = line["path"] or line["asterisk"] or b"/"  # An absolute target may lack its path.
        query = line["query"] or b""
    else:
        method, path, query = line.groups(b"")
    if known is not None:
        # Build the block that this request has if at most its token has changed, and compare that with the received bytes.
        block = known.block
        token = b""
        if known.around_token:  # The new token would start where the previous one did.
            found = _TOKEN_VALUE.match(received, version_start + len(known.around_token[0]))
            if found:
                token = found[0]
                block = token.join(known.around_token)
        end = version_start + len(block)
        if end <= HEAD_BYTES_MAX and received[version_start:end] == block:
            return Head(method, path, query, known, end, token)
    headers = _with_other_length(received, version_start, known) or _read_headers(received, version_start)
    if not isinstance(headers, Headers):  # a fault, or None for an incomplete head
        return headers
    return Head(method, path, query, headers, version_start + len(headers.block))


def _without_line(received: bytes, line_end: int, known: Headers | None) -> Head | Fault | None:
    """Diagnose a missing request line. Empty lines before it are skipped, because some clients send one after a body."""
    empty = _EMPTY_LINES.match(received)
    if empty is not None:
        head = read_head(received[empty.end() :], known) if empty.end() < len(received) else None
        return structs.replace(head, length=head.length + empty.end()) if isinstance(head, Head) else head
    if line_end < 0 and _BEGUN.fullmatch(received):
        return _incomplete(received)
    return _fault_of(received[: max(line_end, 0)])


def _fault_of(line: bytes) -> Fault:
    if _OTHER_VERSION.fullmatch(line):
        return Fault(505, "this server speaks HTTP/1.1")
    return Fault(400, "malformed request line")


def _incomplete(received: bytes) -> Fault | None:
    if len(received) > HEAD_BYTES_MAX:
        return Fault(431, f"request line and headers exceed {HEAD_BYTES_MAX // 1024} KiB")
    if received.count(b"\n") != received.count(_END_OF_LINE):
        return Fault(400, "a line of the request ends in LF without CR")
    return None


def _with_other_length(received: bytes, start: int, known: Headers | None) -> Headers | None:
    """Return the headers if they differ from the previous ones only in the digits of a positive `Content-Length`."""
    if known is None or known.body_bytes <= 0 or known.has_repeats:
        return None
    old = _LENGTH_FIELD.search(known.block)
    if old is None:
        return None
    new = _LENGTH_FIELD.match(received, start + old.start())
    if new is None:
        return None
    block = known.block.replace(old[0], new[0])
    if start + len(block) > HEAD_BYTES_MAX or not received.startswith(block, start):
        return None
    digits = new["digits"]
    values = known.values | {b"content-length": digits}
    return structs.replace(known, block=block, values=values, body_bytes=int(digits), around_token=_around_token(block))


def _around_token(block: bytes) -> tuple[bytes, bytes] | None:
    field = _TOKEN_FIELD.search(block)
    return None if field is None else (block[: field.start("token")], block[field.end("token") :])


def _read_headers(received: bytes, start: int) -> Headers | Fault | None:
    end = received.find(_END_OF_HEAD, start)
    if end < 0 or end > HEAD_BYTES_MAX:
        return _incomplete(received)
    block = received[start : end + len(_END_OF_HEAD)]
    if not _BLOCK.fullmatch(block):
        if not block.startswith(b" HTTP/1."):
            return _fault_of(received[: start + _VERSION_BYTES])
        return Fault(400, "malformed header")
    values: dict[bytes, bytes] = {}
    fields = block.split(_END_OF_LINE)[1:-2]  # without the version, and the two empty parts at the end
    for field in fields:
        name, _, value = field.partition(b":")
        name = name.lower()
        value = value.strip(b" \t")
        if name not in values:
            values[name] = value
        elif name in _SINGULAR:
            return Fault(400, f"more than one {name.decode()} header")
        elif name in _LISTS:
            values[name] += b"," + value
    return _frame(block, values, has_repeats=len(values) < len(fields))


def _frame(block: bytes, values: dict[bytes, bytes], *, has_repeats: bool) -> Headers | Fault:
    """Determine the end of the message, and whether the connection closes after it."""
    is_old = block.startswith(b" HTTP/1.0")
    host = values.get(b"host")
    if host is None and not is_old:
        return Fault(400, "missing required Host header")
    if host and not _HOST.fullmatch(host):
        return Fault(400, "malformed Host header")
    expected = values.get(b"expect", b"").lower()
    if expected not in (b"", b"100-continue"):
        return Fault(417, "100-continue is the only supported expectation")
    length = _body_bytes(values, is_old=is_old)
    if not isinstance(length, int):
        return length
    connection = values.get(b"connection")
    options = [option.strip(b" \t") for option in connection.lower().split(b",")] if connection else []
    return Headers(
        block,
        values,
        body_bytes=length,
        is_last=b"close" in options or (is_old and b"keep-alive" not in options),
        is_old=is_old,
        expects_continue=bool(expected) and not is_old and length != 0,
        has_repeats=has_repeats,
        around_token=None if has_repeats else _around_token(block),
    )


def _body_bytes(values: dict[bytes, bytes], *, is_old: bool) -> int | Fault:
    length = values.get(b"content-length")
    coding = values.get(b"transfer-encoding")
    if coding is not None:
        if length is not None:
            return Fault(400, "a request must not have both Content-Length and Transfer-Encoding")
        if is_old or coding.lower() != b"chunked":
            return Fault(400, "the only transfer encoding is chunked, of HTTP/1.1")
        return CHUNKED
    if length is None:
        return 0
    if not length.isdigit() or len(length) > _LENGTH_DIGITS_MAX:
        return Fault(400, "malformed Content-Length")
    return int(length)
