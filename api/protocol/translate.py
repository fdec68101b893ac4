"""Translates an HTTP request into a `Request` for the core, by method, path, headers and body. Pure.

Rejections are raised as request errors; `api/protocol/envelope.py` knows their status codes.

* The path: after `/v1/`, percent-decoded, UTF-8. An unclean raw path (`//`, `/./`, `/../`) is redirected to the clean one. An
  encoded dot segment (`%2e`), control characters and empty segments from `%2F` are rejected.
* The method: PUT equals POST. LIST and SCAN are methods, or a GET with `?list=true` or `?scan=true`. HEAD is only for
  `sys/health` and the nonces of ACME. A GET with `?help` reads the help of its path.
* Headers: `X-Vault-Token` or `Authorization: Bearer`, `X-Vault-Wrap-TTL`, `X-Vault-Namespace`,
  `X-Vault-Index` (only checked, because every read is up to date), those that control forwarding to the leader, and those
  that ask for a stream of events.
* A *loaded snapshot* is a backup that the leader has opened beside the live state. A read names one with `read_snapshot_id`,
  and a write with `recover_snapshot_id` or `X-Vault-Recover-*`. Any other request with these is rejected, because it would
  act on the live record instead.
* The body: one JSON object, whatever its content type; a form is converted into one. A deletion takes only fields such
  as `keep_tokens` from it.

Source: Vault's API documentation; features measured on a real server; RFC 3986.
"""

import base64
import binascii
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import parse_qsl, unquote_to_bytes

import msgspec
from msgspec import Struct

from conclave.api.protocol.head import Headers
from conclave.core.request import namespace_routing
from conclave.formats.durations import NANOSECONDS, parse_duration_ns
from conclave.formats.text import printable
from conclave.sdk.body_check import check_body, decode_object
from conclave.sdk.engine import AuditedHeader, Operation, Request
from conclave.sdk.engine.recovery import NOT_IN_SNAPSHOTS
from conclave.sdk.errors import (
    InvalidRequest,
    NotFound,
    Redirected,
    RequestError,
    TooLarge,
    UnsupportedContent,
    UnsupportedOperation,
    unsupported_operation,
)
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX
from conclave.sdk.messages import REASON_CHARACTERS_MAX, SnapshotAccess, Stream
from conclave.system.routes.whole import PLACES

PREFIX: Final = b"/v1/"
UI_PREFIX: Final = b"/ui/"
REQUEST_BYTES_MAX: Final = 32 << 20
"""The default limit of a body, as in Vault: 32 MiB."""
QUERY_FIELDS_MAX: Final = 100
STREAM_QUERY_FIELDS_MAX: Final = 600
"""A subscription has a field for each pattern."""
FORM_FIELDS_MAX: Final = 1000
FORM_BYTES_MAX: Final = 512 << 10
"""Decoding of escaped forms is slow; policies and certificates are far smaller than this."""

BODY_TOO_LARGE: Final = "http: request body too large"
OCSP_REQUEST: Final = "application/ocsp-request"
_OCSP_IN_PATH: Final = re.compile(rb"/ocsp/M[A-Za-z0-9+/=%]{80,4096}\Z")
"""An OCSP request in Base64 (RFC 6960, appendix A.1). It may contain "//", which is not an empty segment."""
_OCSP_SEARCH_BYTES: Final = 4200
"""Only this much of a path's end is searched. It is more than the longest match of `_OCSP_IN_PATH`."""
MERGE_PATCH: Final = "application/merge-patch+json"
FORM: Final = "application/x-www-form-urlencoded"

METRICS_PATH: Final = "sys/metrics"
MONITOR_PATH: Final = "sys/monitor"
STREAMED_PATHS: Final = frozenset(
    {
        "sys/import",
        MONITOR_PATH,
        "sys/storage/raft/snapshot",
        "sys/storage/raft/snapshot-dry-run",
        "sys/storage/raft/snapshot-force",
        "sys/storage/raft/snapshot-load",
    }
)
"""Paths whose bodies are sent and received piece by piece, without a limit on the whole."""
SPECIAL_PATHS: Final = STREAMED_PATHS | {METRICS_PATH}
"""Paths with special responses: streamed, or without an envelope."""
HELP_PREFIX: Final = "sys/internal/help/"
"""The API path for `GET <path>?help=1`."""

_OPERATIONS: Final = {
    b"GET": Operation.READ,
    b"POST": Operation.UPDATE,
    b"PUT": Operation.UPDATE,
    b"PATCH": Operation.PATCH,
    b"DELETE": Operation.DELETE,
    b"LIST": Operation.LIST,
    b"SCAN": Operation.SCAN,
    b"RECOVER": Operation.RECOVER,
}
_DELETES_WITH_BODY: Final = frozenset({"sys/rekey/init", "sys/rekey-recovery-key/init"})
"""Vault's client sends the nonce of the rekeying that it cancels."""
_KEEPING: Final = "keep"
"""The prefix of the fields that are taken from the body of a deletion: `keep_tokens` and `keep_leases`. All other fields are
ignored, because Vault ignores that body, and clients rely on it."""
_SNAPSHOT_FIELDS: Final = frozenset({"read_snapshot_id", "recover_snapshot_id", "recover_source_path"})
_RECOVERY_HEADERS: Final = {
    b"x-vault-recover-snapshot-id": "recover_snapshot_id",
    b"x-vault-recover-source-path": "recover_source_path",
}
_SNAPSHOT_ID: Final = re.compile(r"[\w-]{1,64}")
_TRUE: Final = frozenset({"1", "t", "T", "true", "TRUE", "True"})
_FALSE: Final = frozenset({"0", "f", "F", "false", "FALSE", "False"})
_PLAIN_SEGMENT: Final = rb"[A-Za-z0-9_~!$&'()*+,;=:@-][A-Za-z0-9_.~!$&'()*+,;=:@-]*"
_PLAIN_PATH: Final = re.compile(rb"/v1/(" + _PLAIN_SEGMENT + rb"(?:/" + _PLAIN_SEGMENT + rb")*/?)")
"""A path that needs no decoding or cleaning: no empty segments, and none that starts with a dot."""
_SIGN_IN: Final = re.compile(rb"/ui/vault/((?:[^/]+/)*?identity/oidc/provider/[^/]+)/authorize")
"""Vault's address of the page to which OpenID Connect clients send browsers."""
_UNCLEAN: Final = re.compile(rb"//|/\.\.?(?:/|\Z)")
_BAD_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2}).{0,2}", re.DOTALL)


class RequestHeaders(Struct, frozen=True):
    """The relevant headers of a request."""

    token: str = ""
    namespace: bytes = b""
    wrap_ttl_seconds: int = 0
    content_type: str = ""
    is_forwarding_rejected: bool = False
    is_for_leader: bool = False
    is_from_proxy: bool = False  # The User-Agent is Vault Proxy. Responses then take account of that proxy's cache.
    stream: Stream | None = None
    rejection: RequestError | None = None  # for an invalid header; raised once the path is known
    implied_query: dict[str, str] | None = None  # headers that stand for fields of the query
    is_approval_unwanted: bool = False
    is_jwt_wrapping_wanted: bool = False
    # The User-Agent is Go's default. Vault Proxy sends that instead of its name when it checks the capabilities of a token.
    is_from_go: bool = False
    approval_reason: str = ""


def request_of(
    method: bytes,
    raw_path: bytes,
    raw_query: bytes,
    request_headers: RequestHeaders,
    *,
    request_id: str,
    remote: tuple[str, int],
) -> Request:
    """Return the request for the core, without its body (`take_body`).

    Args:
        method: as sent; methods are case-sensitive.
        raw_path: as sent, without the query.
        raw_query: the part after the question mark.
        request_id: a UUID, for the envelope and the logs.
        remote: the client's address and port.

    Raises:
        RequestError: the request is invalid.
    """
    path = path_of(raw_path, raw_query)
    stream = request_headers.stream
    if stream is None:
        query = query_of(raw_query, QUERY_FIELDS_MAX) if raw_query else {}
    else:
        query, stream = _subscription(raw_query, stream)
    operation = _OPERATIONS.get(method) or _unusual_operation(method, path, query)
    if query and method == b"GET":
        operation = _take_listing(query)
    if request_headers.implied_query:
        query |= request_headers.implied_query
    if "help" in query and operation is Operation.READ:
        del query["help"]
        path = HELP_PREFIX + path
    if request_headers.rejection is not None:
        raise request_headers.rejection
    request = Request(  # Most arguments are positional for speed: each keyword costs a search among the fields.
        request_id,
        operation,
        path,
        request_headers.token,
        b"",  # body
        query,
        remote[0],  # remote_address
        request_headers.content_type,
        "",  # forwarded_by
        request_headers.wrap_ttl_seconds,
        remote[1],  # remote_port
        request_headers.is_forwarding_rejected,
        request_headers.is_for_leader,
        is_from_proxy=request_headers.is_from_proxy or (request_headers.is_from_go and path == "sys/capabilities-self"),
        stream=stream,
        is_approval_unwanted=request_headers.is_approval_unwanted,
        is_jwt_wrapping_wanted=request_headers.is_jwt_wrapping_wanted,
    )
    if request_headers.approval_reason:
        request.approval_reason = checked_reason(request_headers.approval_reason)
    if request_headers.namespace:
        request.namespace = namespace_routing.selected(_text(request_headers.namespace), path, operation, PLACES)
    if query and not _SNAPSHOT_FIELDS.isdisjoint(query):
        _take_snapshot_fields(request)
    return request


def _subscription(raw_query: bytes, stream: Stream) -> tuple[dict[str, str], Stream]:
    """Return the query of a request for events, and its stream with all values of `path`, which may be repeated."""
    query = query_of(raw_query, STREAM_QUERY_FIELDS_MAX) if raw_query else {}
    if "path" in query:
        pairs = _pairs(raw_query, STREAM_QUERY_FIELDS_MAX)
        stream = msgspec.structs.replace(stream, paths=tuple(value for name, value in pairs if name == "path"))
    return query, stream


def take_body(request: Request, body: bytes, *, is_counted: bool = False) -> None:
    """Add the body to a request if its operation has one: a verified JSON object, or a form converted into one.

    Args:
        request: the request without its body.
        body: the received bytes.
        is_counted: whether the body's JSON values were already counted, for the limits of `check_body`, while it arrived.

    Raises:
        UnsupportedContent: a PATCH does not have the type of a JSON merge patch.
        InvalidRequest: it is not a single object, or exceeds a limit.
    """
    if request.operation is Operation.UPDATE:
        if request.content_type and is_form(request, body):
            body = _form(body)
        elif request.path.endswith("/ocsp") and media_type(request) == OCSP_REQUEST:
            # An OCSP request is binary, so it becomes a JSON field. Cutting it is harmless: the engine's limit is far lower.
            body = b'{"request":"%b"}' % base64.b64encode(body[:FORM_BYTES_MAX])
        request.body = check_body(body, is_counted=is_counted)
    elif request.operation is Operation.PATCH:
        if media_type(request) != MERGE_PATCH:
            raise UnsupportedContent(f"PATCH requires Content-Type of {MERGE_PATCH}, provided {media_type(request)}")
        request.body = check_body(body, is_counted=is_counted)
    elif request.operation is Operation.DELETE and request.path in _DELETES_WITH_BODY:
        request.body = check_body(body, is_counted=is_counted)
    elif request.operation is Operation.DELETE and _KEEPING.encode() in body:
        _take_keeping(request, _form(body) if is_form(request, body) else check_body(body, is_counted=is_counted))


def _take_keeping(request: Request, body: bytes) -> None:
    """Move what a deletion should keep from its body to its query, where policies, audit records and handlers find it."""
    if len(body) > FORM_BYTES_MAX:
        raise InvalidRequest(f"the body of a deletion has at most {FORM_BYTES_MAX} bytes")
    for name, value in decode_object(body).items():
        if not name.startswith(_KEEPING) or value is None:
            continue
        text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
        if request.query.setdefault(name, text) != text:
            raise InvalidRequest(f"{printable(name)} has different values in the query and in the body")
        if len(request.query) > QUERY_FIELDS_MAX:
            raise InvalidRequest(f"a deletion has at most {QUERY_FIELDS_MAX} fields")


def is_form(request: Request, body: bytes) -> bool:
    """Tell whether a body is a form, by its first bytes: curl labels everything as a form, even JSON."""
    return media_type(request) == FORM and body.lstrip(b"\xef\xbb\xbf \t\r\n")[:1] not in (b"{", b"[")


def media_type(request: Request) -> str:
    """Return the content type without its parameters."""
    return request.content_type.partition(";")[0].strip().lower()


def is_special(request: Request) -> bool:
    """Tell whether the application must serve a request: it is streamed, or its response has no envelope."""
    return request.path in SPECIAL_PATHS and not request.operation.is_listing


# -- the path --


def path_of(raw: bytes, query: bytes = b"") -> str:
    """Return the API path for a raw URL path.

    Raises:
        NotFound: the path is not below /v1/.
        Redirected: the path is not clean, or is that of a sign-in page.
        InvalidRequest: the path cannot be decoded, or contains something forbidden.
    """
    plain = _PLAIN_PATH.fullmatch(raw)
    if plain is not None:
        return plain[1].decode()
    if ocsp := _OCSP_IN_PATH.search(raw, max(0, len(raw) - _OCSP_SEARCH_BYTES)):
        # A "//" in the Base64 text must survive the cleaning below. So it becomes "__", its spelling in Base64's alphabet
        # for URLs, which the PKI engine also accepts.
        raw = raw[: ocsp.start()] + re.sub(rb"(?:/|%2[Ff]){2}", b"__", ocsp[0])
    if _UNCLEAN.search(raw):
        clean = clean_path(raw) + (b"?" + query if query else b"")
        raise Redirected(clean.decode("utf-8", "replace"))
    if page := _SIGN_IN.fullmatch(raw):
        raise Redirected((PREFIX + page[1] + b"/sign-in?" + query).decode("utf-8", "replace"))
    if not raw.startswith(PREFIX) or raw == PREFIX:
        raise NotFound
    return _decode_path(raw[len(PREFIX) :])


def clean_path(raw: bytes) -> bytes:
    """Remove empty and dot segments from a raw path (RFC 3986, 5.2.4); a trailing slash stays."""
    kept: list[bytes] = []
    segments = raw.split(b"/")
    for segment in segments:
        if segment == b"..":
            kept = kept[:-1]
        elif segment not in (b"", b"."):
            kept.append(segment)
    ends_in_slash = segments[-1] in (b"", b".", b"..") and kept
    return b"/" + b"/".join(kept) + (b"/" if ends_in_slash else b"")


def _decode_path(raw: bytes) -> str:
    bad = _BAD_ESCAPE.search(raw)
    if bad is not None:
        raise InvalidRequest(f'invalid URL escape "{bad[0].decode("ascii", "replace")}"')
    try:
        path = unquote_to_bytes(raw).decode()
    except UnicodeDecodeError:
        raise InvalidRequest("the path is not valid UTF-8") from None
    return _checked_path(path)


def _checked_path(path: str) -> str:
    if not path.isprintable():
        raise InvalidRequest("the path contains a character that cannot be printed")
    segments = path.split("/")
    if ".." in segments or "." in segments:
        raise InvalidRequest("relative paths not supported")
    if "" in segments[:-1]:
        raise InvalidRequest("the path contains an empty segment")
    return path


# -- method and query --


def query_of(raw: bytes, fields_max: int = QUERY_FIELDS_MAX) -> dict[str, str]:
    """Return the fields of a query; repeated values are joined by commas.

    Raises:
        InvalidRequest: there are too many.
    """
    return _joined(_pairs(raw, fields_max))


def _pairs(raw: bytes, fields_max: int) -> list[tuple[str, str]]:
    try:
        return parse_qsl(raw.decode("utf-8", "replace"), keep_blank_values=True, max_num_fields=fields_max)
    except ValueError:
        raise InvalidRequest(f"more than {fields_max} query parameters") from None


def _unusual_operation(method: bytes, path: str, query: dict[str, str]) -> Operation:
    if method == b"HEAD":
        if path == "sys/health":
            return Operation.READ
        if path.endswith("/acme/new-nonce"):
            query["method"] = "HEAD"  # RFC 8555, section 7.2: its status differs from that of a GET
            return Operation.READ
        raise unsupported_operation()
    if method == b"OPTIONS":
        raise InvalidRequest("cannot handle internal-only request operation")
    raise UnsupportedOperation


def _take_listing(query: dict[str, str]) -> Operation:
    """Return the operation of a GET. If it lists or scans, `list` or `scan` is removed from the query."""
    lists = _take_flag("list", query)
    scans = _take_flag("scan", query)
    if lists and scans:
        raise InvalidRequest("only one of list and scan can be true")
    if lists:
        return Operation.LIST
    return Operation.SCAN if scans else Operation.READ


def _take_flag(name: str, query: dict[str, str]) -> bool:
    """Return whether a field of the query is true; if so, remove it."""
    text = query.get(name, "false")
    if text in _TRUE:
        del query[name]
        return True
    if text not in _FALSE:
        raise InvalidRequest(f'strconv.ParseBool: parsing "{text}": invalid syntax')
    return False


def _take_snapshot_fields(request: Request) -> None:
    """Move the fields about a loaded snapshot from the query to `request.snapshot`."""
    read_id = request.query.pop("read_snapshot_id", "")
    recover_id = request.query.pop("recover_snapshot_id", "")
    source = request.query.pop("recover_source_path", "")
    if not (read_id or recover_id or source):
        return
    if read_id and not (request.operation is Operation.READ or request.operation.is_listing):
        raise InvalidRequest("read_snapshot_id is only for reads and lists")
    if recover_id or source:
        if request.operation not in (Operation.UPDATE, Operation.RECOVER):
            raise InvalidRequest("a recovery needs the method PUT, POST or RECOVER")
        request.operation = Operation.RECOVER
    snapshot_id = read_id or recover_id
    if not _SNAPSHOT_ID.fullmatch(snapshot_id):
        raise InvalidRequest("the snapshot id is missing or invalid")
    if request.path in SPECIAL_PATHS:
        raise InvalidRequest(NOT_IN_SNAPSHOTS)
    if source != "/":  # A lone slash must be rejected, and not become "no source".
        source = source.removeprefix("/")
    source = _checked_path(source)
    request.snapshot = SnapshotAccess(snapshot_id, source, request.namespace if source else "")
    request.is_for_leader = True


# -- headers --


def request_headers_of(headers: Mapping[bytes, bytes]) -> RequestHeaders:
    """Extract the relevant headers: names in lower case, the first value of a repeated one."""
    rejection: RequestError | None = None
    wrap_ttl_seconds = 0
    agent = headers.get(b"user-agent", b"")
    try:
        if b"x-vault-wrap-ttl" in headers:
            wrap_ttl_seconds = _wrap_ttl_seconds(_text(headers[b"x-vault-wrap-ttl"]))
        if b"x-vault-index" in headers:
            _check_index(headers[b"x-vault-index"])
    except InvalidRequest as error:
        rejection = error
    implied_query = None
    if b"x-vault-recover-snapshot-id" in headers or b"x-vault-recover-source-path" in headers:
        implied_query = {field: _text(headers[name]) for name, field in _RECOVERY_HEADERS.items() if headers.get(name)}
    reason = headers.get(b"x-conclave-approval-reason")
    return RequestHeaders(
        token=_token(headers),
        namespace=headers.get(b"x-vault-namespace", b""),
        wrap_ttl_seconds=wrap_ttl_seconds,
        is_jwt_wrapping_wanted=headers.get(b"x-vault-wrap-format") == b"jwt",
        content_type=_text(headers.get(b"content-type", b"")),
        is_forwarding_rejected=bool(headers.get(b"x-vault-no-request-forwarding")),
        is_for_leader=headers.get(b"x-vault-forward") == b"active-node",
        is_from_proxy=agent.find(b"Vault Proxy") >= 0,
        stream=_stream(headers) if b"upgrade" in headers or b"accept" in headers else None,
        rejection=rejection,
        implied_query=implied_query,
        is_approval_unwanted=headers.get(b"x-conclave-no-approval") == b"true",
        is_from_go=agent.startswith(b"Go-http-client/"),
        approval_reason=_unquoted(reason) if reason else "",
    )


def _unquoted(value: bytes) -> str:
    """Decode percent-encoded UTF-8. Plain text, such as "disk at 95%", stays as it is."""
    with suppress(UnicodeDecodeError):
        return unquote_to_bytes(value).decode()
    return _text(value)


def checked_reason(text: str) -> str:
    """Return the reason for an approval as one printable line; raises `InvalidRequest` if it is too long."""
    line = printable(" ".join(text.split())[: REASON_CHARACTERS_MAX + 1])
    if len(line) > REASON_CHARACTERS_MAX:
        raise InvalidRequest(f"the reason for an approval has at most {REASON_CHARACTERS_MAX} characters")
    return line


def _stream(headers: Mapping[bytes, bytes]) -> Stream | None:
    is_websocket = b"upgrade" in headers and b"websocket" in headers[b"upgrade"].lower()
    if not is_websocket and b"text/event-stream" not in headers.get(b"accept", b"").lower():
        return None
    origin = headers.get(b"origin", b"").lower()
    is_foreign = bool(origin) and origin.partition(b"://")[2] != headers.get(b"host", b"?").lower()
    cursor = _text(headers.get(b"last-event-id", b""))
    is_operator = headers.get(b"user-agent", b"").startswith(b"vso/")  # Vault Secrets Operator
    return Stream(
        is_websocket=is_websocket,
        is_cross_origin=is_websocket and is_foreign,
        last_event_id=cursor,
        is_operator=is_operator,
    )


def audited_headers_of(headers: Headers, is_hashed: Mapping[str, bool]) -> dict[str, AuditedHeader]:
    """Return the headers for audit records. `is_hashed` has a key for each header to record, and tells whether to hash it."""
    return {name: AuditedHeader(values, is_hashed[name]) for name, values in headers.decoded(is_hashed).items()}


def _token(headers: Mapping[bytes, bytes]) -> str:
    token = headers.get(b"x-vault-token")
    if not token:
        scheme, _, token = headers.get(b"authorization", b"").partition(b" ")
        if scheme != b"Bearer":
            return ""
    return _text(token).strip()


def _text(value: bytes) -> str:
    return value.decode("utf-8", "replace")


def _wrap_ttl_seconds(text: str) -> int:
    """Return the lifetime of the wrapping token; fractions of a second are rounded up."""
    try:
        nanoseconds = parse_duration_ns(text)
    except ValueError as error:
        raise InvalidRequest(f"error parsing X-Vault-Wrap-TTL header: {error}") from None
    if nanoseconds < 0:
        raise InvalidRequest("error parsing X-Vault-Wrap-TTL header: requested wrap ttl cannot be negative")
    return -(-nanoseconds // NANOSECONDS)


class _Index(Struct):
    cluster: str
    value: str


def _check_index(header: bytes) -> None:
    """Reject an index that no server has issued. A valid one needs no action, because every read is up to date."""
    try:
        msgspec.json.decode(base64.b64decode(header, validate=True), type=_Index)
    except binascii.Error, msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        raise InvalidRequest('failed to decode "X-Vault-Index"') from None


# -- the body --


def check_length(request: Request, length: int, bytes_max: int) -> None:
    """Check the size of a body before all of it has arrived.

    Args:
        request: the request without its body.
        length: in bytes; for a chunked body, the bytes received so far.
        bytes_max: the listener's limit.

    Raises:
        TooLarge: the body is above the limit (with the message that clients match), or too large for a request without a
            token.
    """
    if length > bytes_max:
        raise TooLarge(f"{BODY_TOO_LARGE}: the limit is {bytes_max} bytes (max_request_size)")
    if length > FIELDS_BYTES_MAX and not request.token:
        raise TooLarge(f"a request without a token has at most {FIELDS_BYTES_MAX >> 20} MiB")


def form_too_large() -> TooLarge:
    """Return the rejection of a form above its limit."""
    return TooLarge(f"a form may have {FORM_BYTES_MAX >> 10} KiB; send larger requests as JSON")


def _form(body: bytes) -> bytes:
    """Convert a form into a JSON object: one string per field, with commas between repeated values."""
    if len(body) > FORM_BYTES_MAX:
        raise form_too_large()
    if _BAD_ESCAPE.search(body) or b";" in body:
        raise InvalidRequest("error parsing form data")
    try:
        pairs = parse_qsl(body.decode(), keep_blank_values=True, errors="strict", max_num_fields=FORM_FIELDS_MAX)
    except UnicodeDecodeError:
        raise InvalidRequest("error parsing form data: it is not UTF-8") from None
    except ValueError:
        raise InvalidRequest(f"more than {FORM_FIELDS_MAX} form fields") from None
    return msgspec.json.encode(_joined(pairs))


def _joined(pairs: Iterable[tuple[str, str]]) -> dict[str, str]:
    fields: dict[str, str] = {}
    for name, value in pairs:
        fields[name] = f"{fields[name]},{value}" if name in fields else value
    return fields
