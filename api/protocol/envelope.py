"""Outcomes as HTTP responses: the envelope around data, and the one table from error types to status codes.

An *outcome* is a handler's `Response`, or a request error. The *envelope* is the JSON object that Vault puts around a
response's data, with `request_id`, `lease_id`, `warnings`, `auth` and so on. Three kinds of response have none: a *raw* one
brings its own body, such as a certificate; a *bare* one is only the JSON of its data; and an empty one has no body.

The bytes are Vault's: the order of the envelope's keys is fixed, keys inside `data` are sorted, `<`, `>` and `&` are
escaped as Go does, other characters go out as they are, a newline ends each JSON body. `msgspec.Raw` in `data` goes in
undecoded. Pure: no clock, no socket. Source: features measured on a real server; Vault's API documentation.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final

import msgspec
from msgspec import Struct

from conclave.core.local_node import VAULT_IS_SEALED
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.request.outcomes import Outcome, json_text
from conclave.formats.redaction import redacted
from conclave.sdk import errors
from conclave.sdk.engine import Request, Response, WrapInfo
from conclave.sdk.fields.bodies import escape_html

STATUS: Final[dict[type[errors.RequestError], int]] = {
    errors.InvalidRequest: 400,
    errors.InvalidCredentials: 400,
    errors.PermissionDenied: 403,
    errors.NotFound: 404,
    errors.UnsupportedOperation: 405,
    errors.Gone: 410,
    errors.TooLarge: 413,
    errors.UnsupportedContent: 415,
    errors.TooManyRequests: 429,
    errors.InternalError: 500,
    errors.InvalidReference: 500,
    errors.Sealed: 503,
    errors.Unavailable: 503,
    errors.Redirected: 307,
}
"""The HTTP status of each type of request error."""

HeaderList = Sequence[tuple[bytes, bytes]]

JSON: Final = b"application/json"
_NO_STORE: Final = (b"cache-control", b"no-store")
_STRICT_TRANSPORT: Final = (b"strict-transport-security", b"max-age=31536000; includeSubDomains")
CONSTANT_HEADERS: Final = (_NO_STORE, _STRICT_TRANSPORT)
"""On every response."""

WARNINGS_HEADER: Final = b"x-conclave-warnings"
"""Has the warnings of a response that has no body in Vault, because clients such as hvac rely on the status 204."""
WARNINGS_BYTES_MAX: Final = 2048
"""By default, nginx takes 4 KiB of headers."""
WARNING_CHARACTERS_MAX: Final = 512

BODILESS: Final = frozenset({204, 304})
"""Statuses whose responses have no body, and no Content-Length either."""

_OWN_FORMAT: Final = (b"x-conclave-format", b"raw")
"""Marks an engine's response without the envelope.

A plugin may send any body. Without this header, a client would take an unusual body for the response of a proxy.
"""
_WITHOUT_MESSAGE: Final = frozenset(
    {
        "sys/health",
        "sys/init",
        "sys/leader",
        "sys/seal",
        "sys/seal-backend-status",
        "sys/seal-status",
        "sys/step-down",
        "sys/unseal",
    }
)
"""Paths that Vault serves in front of its router: an operation that they do not have is rejected without a message."""

_NO_JWT: Final = "X-Vault-Wrap-Format has no effect: the wrapping token is an ordinary token, not a JWT"

_auth_encoder = msgspec.json.Encoder(order="deterministic")  # metadata sorted, the block's own fields as declared
_plain_encoder = msgspec.json.Encoder()


class HttpResponse(Struct, frozen=True):
    """An HTTP response without the headers of the connection.

    Args:
        status: 200 to 599.
        body: for a HEAD, only its length is sent.
        content_type: empty for none.
        headers: besides the constant ones; names in lower case.
        is_streamed: the body follows piece by piece, so its length is not known.
        is_last: the connection closes after it.
    """

    status: int
    body: bytes = b""
    content_type: bytes = JSON
    headers: tuple[tuple[bytes, bytes], ...] = ()
    is_streamed: bool = False
    is_last: bool = False


def respond(request: Request, outcome: Outcome) -> HttpResponse:
    """Return the HTTP response for the outcome of a request."""
    if not isinstance(outcome, Response):
        if request.path in _WITHOUT_MESSAGE and isinstance(outcome, errors.UnsupportedOperation):
            return rejection(errors.UnsupportedOperation())
        return rejection(outcome)
    if outcome.wrap_info is not None and request.is_jwt_wrapping_wanted:
        outcome = msgspec.structs.replace(outcome, warnings=[*outcome.warnings, _NO_JWT])
    headers = encoded(outcome.headers) if outcome.headers else ()
    if outcome.status in BODILESS:
        return HttpResponse(outcome.status, headers=headers + warning_headers(outcome.warnings))
    is_empty = outcome.data is None and _has_nothing_beside_data(outcome)
    if outcome.raw is None and not outcome.is_bare and not is_empty:
        return HttpResponse(outcome.status or 200, _envelope(request, outcome), JSON, headers)
    return _without_envelope(request, outcome, headers)


def _without_envelope(request: Request, outcome: Response, headers: tuple[tuple[bytes, bytes], ...]) -> HttpResponse:
    """Return a response that has raw bytes, bare JSON, or no body."""
    has_own_format = outcome.status or outcome.is_bare or outcome.raw is not None
    if has_own_format and not request.path.startswith("sys/"):
        headers += (_OWN_FORMAT,)
    if outcome.raw is not None:
        return HttpResponse(outcome.status or 200, outcome.raw, outcome.content_type.encode("latin-1"), headers)
    if outcome.is_bare:
        return HttpResponse(outcome.status or 200, _bare(outcome.data), headers=headers)
    return HttpResponse(outcome.status or 204, headers=headers + warning_headers(outcome.warnings))


def rejection(error: errors.RequestError) -> HttpResponse:
    """Return the response that says why a request is rejected."""
    if isinstance(error, errors.Redirected):
        return HttpResponse(307, content_type=b"", headers=((b"location", error.location.encode("utf-8", "replace")),))
    fields = {"errors": error.messages, "data": dict(error.data)} if error.data else {"errors": error.messages}
    body = escape_html(_plain_encoder.encode(fields)) + b"\n"
    headers = encoded(error.headers)
    if isinstance(error, errors.Unavailable):
        headers = (*headers, (b"retry-after", b"%d" % error.retry_after_seconds))
    # A node that is sealed or has no leader closes the connection. A load balancer leaves open connections alone, so a busy
    # client would otherwise stay with a node that cannot serve.
    is_last = any(each.startswith((VAULT_IS_SEALED, NO_LEADER)) for each in error.messages)
    return HttpResponse(STATUS[errors.kind_of(error)], body, headers=headers, is_last=is_last)


def encoded(headers: Mapping[str, str]) -> tuple[tuple[bytes, bytes], ...]:
    """Return the additional headers of an outcome."""
    return tuple(
        (name.lower().encode("latin-1"), value.encode("latin-1", "replace")) for name, value in headers.items()
    )


def download(content_type: str = "") -> HttpResponse:
    """Return the head of a response that is a stream: a snapshot file, unless it has a type of its own."""
    if content_type:
        return HttpResponse(200, content_type=content_type.encode("latin-1"), is_streamed=True)
    headers = ((b"content-disposition", b"attachment"),)
    return HttpResponse(200, content_type=b"application/gzip", headers=headers, is_streamed=True)


def errors_text(text: str) -> bytes:
    """Return the body of a rejection."""
    return escape_html(_plain_encoder.encode({"errors": [text]})) + b"\n"


def headers_of(response: HttpResponse, configured: HeaderList = ()) -> Iterator[tuple[bytes, bytes]]:
    """Yield a response's headers in the order in which they are sent; `configured` ones replace ours of the same name."""
    for header in _own_headers(response):
        if not any(header[0] == name for name, _ in configured):
            yield header
    yield from configured


def _own_headers(response: HttpResponse) -> Iterator[tuple[bytes, bytes]]:
    yield _NO_STORE
    if response.content_type:
        yield (b"content-type", response.content_type)
    yield _STRICT_TRANSPORT
    yield from response.headers
    if response.status not in BODILESS and not response.is_streamed:
        yield (b"content-length", b"%d" % len(response.body))


def status_line(status: int) -> bytes:
    """Return the first line of a response, with the reason phrase of the standard, if it has one."""
    try:
        phrase = HTTPStatus(status).phrase.encode()
    except ValueError:
        phrase = b""
    return b"HTTP/1.1 %d %b\r\n" % (status, phrase)


# The headers of a JSON response without Content-Length; the status 204 only serves to leave that header out.
_JSON_HEAD: Final = b"".join(b"%b: %b\r\n" % header for header in headers_of(HttpResponse(204)))
_STATUS_LINES: Final = {status: status_line(status) for status in (101, *range(200, 600))}


def head_bytes(response: HttpResponse, connection_headers: bytes, configured: HeaderList = ()) -> bytes:
    """Return status line and headers, without the empty line at their end.

    `connection_headers` (Date) come first, as lines that end in CRLF. `configured` is as for `headers_of`.
    """
    is_plain_json = response.content_type is JSON and not response.headers and not configured
    if is_plain_json and response.status not in BODILESS:  # The usual case: its constant headers are already joined.
        return b"%b%b%bcontent-length: %d\r\n" % (
            _STATUS_LINES[response.status],
            connection_headers,
            _JSON_HEAD,
            len(response.body),
        )
    lines = b"".join(b"%b: %b\r\n" % header for header in headers_of(response, configured))
    return _STATUS_LINES[response.status] + connection_headers + lines


def _has_nothing_beside_data(outcome: Response) -> bool:
    """Tell whether a response without data needs no envelope. Warnings from `ctx.advise` then go into `WARNINGS_HEADER`."""
    return (
        outcome.auth is None
        and outcome.lease is None
        and outcome.wrap_info is None
        and (not outcome.warnings or outcome.has_only_advice)
    )


def warning_headers(warnings: Sequence[str]) -> tuple[tuple[bytes, bytes], ...]:
    """Return the header for the warnings of a stream, or of a response without a body."""
    return ((WARNINGS_HEADER, _advice(warnings)),) if warnings else ()


def _advice(warnings: Sequence[str]) -> bytes:
    """Return the first warnings as a JSON array in printable ASCII."""
    shown: list[str] = []
    for warning in warnings:
        text = redacted(warning)[:WARNING_CHARACTERS_MAX]
        if len(json.dumps([*shown, text])) > WARNINGS_BYTES_MAX:
            return json.dumps([*shown, f"{len(warnings) - len(shown)} warnings are not shown"]).encode()
        shown.append(text)
    return json.dumps(shown).encode()


def _bare(data: Any) -> bytes:
    text = bytes(data) if isinstance(data, msgspec.Raw) else _plain_encoder.encode(data)
    return escape_html(text) + b"\n"


def _envelope(request: Request, outcome: Response) -> bytes:
    # `Raw` data is JSON text already, and is used without a copy.
    data = outcome.data if isinstance(outcome.data, msgspec.Raw) else json_text(outcome.data)
    lease = outcome.lease
    if lease is None:
        lease_text = b'"lease_id":"","renewable":false,"lease_duration":0'
    else:
        lease_text = b'"lease_id":%b,"renewable":%b,"lease_duration":%d' % (
            _plain_encoder.encode(lease.lease_id),
            b"true" if lease.renewable else b"false",
            lease.duration_seconds,
        )
    text = b'{%b"request_id":"%b",%b,"data":%b,"wrap_info":%b,"warnings":%b,"auth":%b,"mount_type":"%b"}\n' % (
        _doubled(bytes(data)) if outcome.is_doubled else b"",
        b"" if outcome.wrap_info is not None else request.id.encode(),
        lease_text,
        data,
        b"null" if outcome.wrap_info is None else _wrap_info(outcome.wrap_info),
        _plain_encoder.encode(list(map(redacted, outcome.warnings))) if outcome.warnings else b"null",
        b"null" if outcome.auth is None else _auth_encoder.encode(outcome.auth),
        (_mount_type_for_proxy(outcome) if request.is_from_proxy else outcome.mount_type).encode(),
    )
    return escape_html(text)  # no copy, if nothing needs escaping


def _mount_type_for_proxy(outcome: Response) -> str:
    """Return the mount type for a proxy: empty for a kv response that must not be cached.

    Vault Proxy caches every response of type `kv` until an event reports a change, even if no such event can arrive.
    """
    return "" if outcome.mount_type == "kv" and not outcome.is_cacheable else outcome.mount_type


def _doubled(data: bytes) -> bytes:
    """Return the members of `data` for the envelope's top level, where paths such as `sys/mounts` repeat them."""
    members = data[1:-1]  # without the braces
    return members + b"," if members else b""


def _wrap_info(info: WrapInfo) -> bytes:
    fields = msgspec.structs.asdict(info)
    if not info.wrapped_accessor:
        del fields["wrapped_accessor"]
    return _plain_encoder.encode(fields)
