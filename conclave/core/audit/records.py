"""The records of an audit log: one JSON object per line for each request and response. Pure.

This module selects the fields, and passes the secret ones through `hashing.py`, which *hides* a text by replacing it with its
hash. Start at `request_record` and `response_record`. They run for each request, so they build their structs with positional
arguments, in the order of the fields.

Hashing and encoding are costly, so three results are kept, each by the `Style` of its device:

* `Shown`: the members `auth` and `request`, which a request's two records have in common. The `Subject` keeps them.
* `ShownToken`: the parts about a token. Its *session*, the cached token of `core/context/permissions.py`, keeps them.
* The hashed data of a *remembered* response, which is one in the cache of `core/request/remembered.py`.

The last two outlast the request, so they are not kept for a device that shows secrets in clear.

Source: Vault's page "Audit devices"; the records have the form of a real server's.
"""

import re
from base64 import b64encode
from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final

import msgspec
from msgspec import Raw, Struct

from conclave.core.audit import bounds
from conclave.core.audit.hashing import Hashers, hidden
from conclave.core.audit.jsonx import Converted, as_jsonx
from conclave.core.policy.permissions import Source, granting
from conclave.core.routing.mounts import RUNNING_VERSION, Mount
from conclave.core.routing.namespaces import ROOT_NAMESPACE, Namespace
from conclave.core.tokens.store import USES_SPENT, TokenRecord
from conclave.formats.durations import NANOSECONDS
from conclave.formats.redaction import redacted
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Auth, Operation, Request, Response, Works
from conclave.sdk.errors import (
    InvalidRequest,
    NotFound,
    PermissionDenied,
    RequestError,
    Sealed,
    TooManyRequests,
    UnsupportedOperation,
    kind_of,
)
from conclave.sdk.fields.bodies import decode_as_sent
from conclave.sdk.names import AUTH_PREFIX, ROOT_NAME

Hashed = Mapping[str, Raw] | Converted
"""The fields of a request, with every string hashed, and encoded for one device."""
type BatchLines = dict[str, list[bytes]]
"""For the path of each device: the request's and the response's record of each read, without line breaks."""

KEPT_STYLES_MAX: Final = 3
"""A session or a remembered response has parts for this many devices; more would exceed the estimate of its memory."""
KEPT_AUTH_BYTES_MAX: Final = 2048
"""A session does not keep a larger part about its token. That part grows with the policies of the token's entity."""
REPORTED_ROWS_MAX: Final = 100
"""A longer list in the response of one of `_REPORTS` is logged as its length, because its hashes would fill the audit log."""
_REPORTS: Final = ("sys/access/who", "sys/access/show", "sys/access/policy", "sys/audit-search", "sys/policies/dry-run")
encode: Final = msgspec.json.Encoder().encode
_OPERATIONS: Final = {each: (each.value, each.is_listing) for each in Operation}  # The attributes of an enum are slow.
_WRITES: Final = frozenset({Operation.CREATE, Operation.UPDATE, Operation.PATCH})
_ACCESSOR: Final = re.compile(r"[\w.-]{24,}")
_ROOT_NAMESPACE: Final = {"id": ROOT_NAME}
_NOBODY: Final = {"token_type": "default"}
_SECOND_FACTOR: Final = "sys/mfa/validate"


class Style(Hashers, frozen=True, eq=False):
    """The settings of one device's records.

    Attributes:
        elides_lists: whether a listing's names are replaced by their number.
        is_jsonx: whether records are XML.
        is_raw: whether `hide` hides nothing.
    """

    elides_lists: bool = False
    is_jsonx: bool = False
    is_raw: bool = False

    def encoded(self, fields: dict[str, Any]) -> Hashed:
        """Encode the hashed fields of a request in advance."""
        if self.is_jsonx:
            return Converted(as_jsonx(fields))
        return {name: Raw(encode(value)) for name, value in fields.items()}


class _Policy(Struct, gc=False):
    name: str
    namespace_id: str
    type: str = "acl"


class _Auth(Struct, omit_defaults=True, gc=False):
    """The member `auth`, without `policy_results`. Here and below, None is omitted."""

    client_token: str
    accessor: str | None = None
    display_name: str | None = None
    policies: Collection[str] | None = None
    token_policies: list[str] | None = None
    identity_policies: list[str] | None = None
    metadata: dict[str, str] | None = None
    entity_id: str | None = None
    creator_entity_id: str | None = None  # A child token in a namespace below does not inherit the entity.
    remaining_uses: int | None = None
    token_type: str | None = None
    token_ttl: int | None = None
    token_issue_time: datetime | None = None


class _Request(Struct, omit_defaults=True, gc=False):
    """The member `request`."""

    id: str
    operation: str
    client_id: str | None = None
    mount_point: str | None = None
    mount_type: str | None = None
    mount_accessor: str | None = None
    mount_running_version: str | None = None
    mount_class: str | None = None
    client_token: str | None = None
    client_token_accessor: str | None = None
    namespace: dict[str, str] | None = None
    path: str | None = None
    data: Any = None
    wrap_ttl: int | None = None
    remote_address: str | None = None
    remote_port: int | None = None
    headers: dict[str, list[str]] | None = None
    snapshot_id: str | None = None
    recover_source_path: str | None = None  # from the root namespace
    approval_reason: str | None = None
    approved: bool | None = None


class _Response(Struct, omit_defaults=True, gc=False):
    """The member `response`."""

    auth: dict[str, Any] | None = None
    mount_point: str | None = None
    mount_type: str | None = None
    mount_accessor: str | None = None
    mount_running_plugin_version: str | None = None
    mount_class: str | None = None
    secret: dict[str, str] | None = None
    data: Any = None
    wrap_info: Any = None
    warnings: list[str] | None = None


class _Record(Struct, omit_defaults=True, gc=False):
    time: str
    type: str
    auth: Raw | dict[str, Any]
    request: Raw | _Request
    response: _Response | None = None
    error: str | None = None


class ShownToken(Struct, frozen=True, gc=False):
    """The parts about a request's token, for one device. They are valid while the first three fields match the `Subject`.

    `auth` is encoded JSON. Its last member, `policy_results`, names the policies that permit the request, and so can differ
    between requests. `_shown` then keeps the first `fixed_bytes`, and appends a new end.
    """

    policies: tuple[str, ...]
    identity_policies: tuple[str, ...]
    ahead_ns: int
    client_id: str | None
    text: str | None  # the token itself; this and the accessor are hidden as the device requires
    accessor: str | None
    auth: Raw
    fixed_bytes: int  # of `auth`; the rest depends on the next two fields, which are those of the last request
    sources: frozenset[Source]
    operation: Operation


class Shown(Struct, frozen=True, gc=False):
    """The common part of a request's records, for one device."""

    auth: Raw
    request: Raw | _Request  # encoded as JSON, except for a device that writes XML
    fields: _Request  # the same member before its encoding


class Subject(Struct, frozen=True):
    """The subject of a record, in addition to the request itself."""

    # `core/request/authorization.py` builds it with positional arguments, so the order of the fields matters.
    request: Request
    operation: Operation  # as evaluated by policies: a write that created something is a create
    mount: Mount | None = None
    token: TokenRecord | None = None  # the record for `request.token`
    policies: tuple[str, ...] = ()  # of the token and its identity
    # Whether the route needs a token. It is False for a login, even one that carries a valid token.
    is_authenticated: bool = True
    namespace: Namespace = ROOT_NAMESPACE
    # The response's fields that the route wants unhashed: `Declaration.audited_in_clear`.
    clear_keys: tuple[str, ...] = ()
    version: str = RUNNING_VERSION  # of the mount's engine
    ahead_ns: int = 0  # the cluster's time minus the wall clock, when the token was created
    # The route's `Declaration.works`. No record shows it; it tells `broker.py`, for example, whether the request may go on
    # unrecorded while all devices fail.
    works: Works = Works.IN_ROOT
    # The session's cache, `Session.shown`. None if the token counts its uses, because `remaining_uses` changes each time.
    session: dict[Style, ShownToken] | None = None
    identity_policies: tuple[str, ...] = ()
    # The policy and the capabilities of each rule that permits the request. They give `granting_policies`.
    sources: frozenset[Source] = frozenset()
    # The client has no token that it may use. Anybody could send this request, so `bounds.py` limits its records' size.
    is_stranger: bool = False
    # The common parts so far, by device and by whether the request is allowed.
    shown: dict[tuple[Style, bool], Shown] = {}


def client_id(token: TokenRecord) -> str:
    """Return an id of the client: the entity, or else a hash of the policies, as Vault counts tokens without one."""
    if token.entity_id:
        return token.entity_id
    counted = "\x7f".join(sorted(token.policies)) + "\0root"
    return b64encode(sha256(counted.encode()).digest()).decode()


def request_record(
    subject: Subject, now_ns: int, style: Style, error: RequestError | None = None, hashed: Hashed | None = None
) -> bytes:
    """Return the record of a request before it is served, or after it was rejected.

    Args:
        style: how the device writes.
        error: why it was rejected.
        hashed: its fields as hashed for this device, if already computed.
    """
    shown = _shown(subject, style, hashed, is_allowed=error is None)
    record = _Record(_time(now_ns), "request", shown.auth, shown.request)
    if error is not None:
        record.error = _legible_error(error, style)
        if subject.is_stranger:
            record.error = bounds.cut(record.error)
    return as_jsonx(record) if style.is_jsonx else encode(record)


def response_record(
    subject: Subject, now_ns: int, style: Style, outcome: Response | RequestError, *, is_admitted: bool = True
) -> bytes:
    """Return the record of a response before it is sent. `is_admitted` is False if the request was not allowed."""
    shown = subject.shown.get((style, is_admitted)) or _shown(subject, style, is_allowed=is_admitted)
    fields = shown.fields
    response = _Response(
        None,  # `auth`
        fields.mount_point,
        fields.mount_type,
        fields.mount_accessor,
        fields.mount_running_version,
        fields.mount_class,
    )
    record = _Record(_time(now_ns), "response", shown.auth, shown.request, response)
    if not subject.is_authenticated and (fields.mount_class == "auth" or fields.path == _SECOND_FACTOR):
        record.auth = _NOBODY  # A login may carry the token of the machine's previous user.
    # The top-level keys of the response's data whose values are not hashed.
    clear: tuple[str, ...] = ()
    if subject.mount is not None:
        clear = (*subject.clear_keys, *subject.mount.audit_non_hmac_response_keys)
    if isinstance(outcome, Response):
        if outcome.auth is not None and outcome.auth.mfa_requirement is None:
            response.auth = _given_auth(outcome.auth, style)
            if not subject.is_authenticated:  # after a login: the new identity
                record.auth = response.auth
        if outcome.data is not None:
            # Only a remembered response has `hashed_data`. Everything in there is hashed, so it is of no use with `clear`.
            kept = outcome.hashed_data
            if kept is None or clear:
                response.data = _response_data(subject, outcome, style, clear)
            else:
                response.data = kept.get(style) or _keep_data(subject, outcome, style)
        if outcome.lease is not None or outcome.wrap_info is not None or outcome.warnings:
            _add_lease_wrapping_and_warnings(response, subject, outcome, style)
    else:
        _add_rejection(record, response, outcome, style, clear)
    if subject.is_stranger:
        record.error = bounds.cut(record.error)
        response.data = bounds.fitting(response.data)
    return as_jsonx(record) if style.is_jsonx else encode(record)


def _keep_data(subject: Subject, outcome: Response, style: Style) -> Raw:
    """Hash the data of a remembered response, and keep the result for its next reads."""
    return _keep(outcome.hashed_data, style, _compact(_response_data(subject, outcome, style, ())))


def _add_lease_wrapping_and_warnings(response: _Response, subject: Subject, outcome: Response, style: Style) -> None:
    """Most responses have none of these, so the caller tests for each first. A new field must go into that test, too."""
    if outcome.lease is not None:
        response.secret = {"lease_id": outcome.lease.lease_id} if outcome.lease.lease_id else {}
    if outcome.wrap_info is not None:
        response.wrap_info = hidden(msgspec.to_builtins(outcome.wrap_info), style, _WRAP_CLEAR)
    if outcome.warnings:
        warnings = [_warning(each, style) for each in outcome.warnings]
        response.warnings = bounds.first_texts(warnings) if subject.is_stranger else warnings


def _add_rejection(
    record: _Record, response: _Response, error: RequestError, style: Style, clear: Collection[str]
) -> None:
    if not _is_nothing(error):
        response.data = hidden(dict(error.data), style, clear) | {"error": style.hide(_error_text(error))}
        record.error = _legible_error(error, style)


def _warning(text: str, style: Style) -> str:
    """Return a warning without credentials; the accessors that it lists at its end are hashed."""
    start, mark, listed = redacted(text).partition(" accessors: ")
    return start + mark + _ACCESSOR.sub(lambda found: style.hide_accessor(found[0]), listed)


@lru_cache(maxsize=2)
def _time(now_ns: int) -> str:
    """Do the same as `rfc3339`, but faster: consecutive records share the text of their whole second."""
    digits = str(now_ns).zfill(10)
    fraction = digits[-9:].rstrip("0")
    return f"{_second(digits[:-9])}.{fraction}Z" if fraction else rfc3339(now_ns)


@lru_cache(maxsize=2)
def _second(digits: str) -> str:
    return rfc3339(int(digits) * NANOSECONDS).removesuffix("Z")


def _is_nothing(outcome: RequestError) -> bool:
    """Whether an error only says that a request was served and found nothing. Its record then shows no error."""
    return isinstance(outcome, NotFound) and not outcome.messages


_OF_OUR_WORDS: Final = (PermissionDenied, Sealed, TooManyRequests, UnsupportedOperation)
"""Rejections whose messages contain only data that the record shows anyway. `Unavailable` may quote an external system."""
_DENIED: Final = "permission denied"
_WRAP_CLEAR: Final = frozenset({"creation_path", "creation_time"})


def _error_text(error: RequestError) -> str:
    return error.messages[0] if error.messages else kind_of(error).__name__


def _legible_error(error: RequestError, style: Style) -> str:
    """Return the reason for a rejection. Only `_OF_OUR_WORDS` stay readable: other messages may quote the client's data."""
    text = _error_text(error)
    if isinstance(error, PermissionDenied) and _DENIED not in text:  # Searches and alerts match these words.
        # The lookup of a path's mount (`system/routes/preflight.py`) has a long message of its own, which is left out.
        return _DENIED if text.startswith("preflight ") else f"{_DENIED}: {text}"
    if not error.messages or isinstance(error, _OF_OUR_WORDS):
        return text
    hashed = style.hide(text)
    # A raw device hides nothing, and gets the message without the error's kind.
    return text if hashed == text else f"{kind_of(error).__name__}: {hashed}"


def _shown(subject: Subject, style: Style, hashed: Hashed | None = None, *, is_allowed: bool = True) -> Shown:
    """Build the common part of a request's records, and note it in `subject.shown` for the second record.

    The parts about the token come from its session if they are still valid. A rejected request has other parts, so it
    neither uses nor replaces those of the session.
    """
    session = subject.session if is_allowed else None
    token = None if session is None else session.get(style)
    if (
        token is None
        or token.policies != subject.policies
        or token.identity_policies != subject.identity_policies
        or token.ahead_ns != subject.ahead_ns
    ):
        token = _token(subject, style, is_allowed=is_allowed)
        if token.fixed_bytes <= KEPT_AUTH_BYTES_MAX:
            _keep(session, style, token)
    elif token.sources is not subject.sources or token.operation is not subject.operation:
        # The session's parts still hold, except for the granting policies at the end of `auth`.
        auth = Raw(bytes(token.auth)[: token.fixed_bytes] + _end_of_auth(subject, is_allowed=True))
        token = msgspec.structs.replace(token, auth=auth, sources=subject.sources, operation=subject.operation)
        # Between two reads, a client may look up the mount, which is an unauthenticated route. If the session kept the
        # `auth` of that lookup, the second read would have to build its own again.
        if subject.is_authenticated:
            _keep(session, style, token)
    request = _request(subject, style, token, hashed)
    shown = Shown(token.auth, request if style.is_jsonx else Raw(encode(request)), request)
    subject.shown[style, is_allowed] = shown
    return shown


def _end_of_auth(subject: Subject, *, is_allowed: bool) -> bytes:
    """Return the last member of `auth`, and the closing brace."""
    if is_allowed:
        return _granted(subject.sources, subject.operation, subject.token.namespace_id if subject.token else "")
    return b',"policy_results":{"allowed":false}}' if subject.token else b"}"


@lru_cache(maxsize=4096)
def _granted(sources: frozenset[Source], operation: Operation, namespace_id: str) -> bytes:
    results: dict[str, Any] = {"allowed": True}
    if names := sorted(granting(sources, operation.value)):
        results["granting_policies"] = [_Policy(name, namespace_id or ROOT_NAME) for name in names]
    return b',"policy_results":' + encode(results) + b"}"


def _keep[T](parts: dict[Style, T] | None, style: Style, part: T) -> T:
    """Return a part, after putting it into a cache by device, if there is one. The parts of a raw device are not kept."""
    if parts is not None and not style.is_raw:
        if style not in parts and len(parts) >= KEPT_STYLES_MAX:  # The oldest may belong to a device that is gone.
            del parts[next(iter(parts))]
        parts[style] = part
    return part


def _compact(value: Any) -> Raw:
    """Encode a value for a cache, without the spare room of the encoder's buffer."""
    return Raw(memoryview(encode(value)).tobytes())


def _token(subject: Subject, style: Style, *, is_allowed: bool) -> ShownToken:
    token = subject.token
    text = style.hide(subject.request.token) if subject.request.token else None
    accessor = style.hide_accessor(token.accessor) if token is not None and token.accessor else None
    fixed = encode(_auth(subject, text or "", accessor, is_allowed=is_allowed)).removesuffix(b"}")
    client = None if token is None else client_id(token)
    return ShownToken(
        subject.policies,
        subject.identity_policies,
        subject.ahead_ns,
        client,
        text,
        accessor,
        Raw(fixed + _end_of_auth(subject, is_allowed=is_allowed)),
        len(fixed),
        subject.sources,
        subject.operation,
    )


def _auth(subject: Subject, text: str, accessor: str | None, *, is_allowed: bool) -> _Auth | dict[str, Any]:
    token = subject.token
    if token is None:
        return _NOBODY
    auth = _Auth(
        text,
        accessor,
        token.display_name,
        subject.policies or token.policies,
        token.policies,
        sorted(subject.identity_policies) or None,
        token.meta or None,
        token.entity_id or None,
    )
    # A child token without an entity, in a namespace below the root, shows the entity of its latest creator.
    if token.creator_ids and token.parent and token.namespace_id and not token.entity_id:
        auth.creator_entity_id = token.creator_ids[-1]
    if token.num_uses:  # the current use was already subtracted, and is shown as remaining
        if token.num_uses == USES_SPENT:
            auth.remaining_uses = 1
        elif is_allowed and subject.is_authenticated:
            auth.remaining_uses = token.num_uses + 1
        else:  # This request has not counted as a use.
            auth.remaining_uses = token.num_uses
    auth.token_type = token.type
    auth.token_ttl = token.ttl_seconds or None
    auth.token_issue_time = datetime.fromtimestamp((token.created_ns - subject.ahead_ns) // NANOSECONDS, UTC)
    return auth


def _given_auth(auth: Auth, style: Style) -> dict[str, Any]:
    given: dict[str, Any] = {"client_token": style.hide(auth.client_token)}
    if auth.accessor:
        given["accessor"] = style.hide_accessor(auth.accessor)
    given |= {
        "policies": auth.policies,
        "token_policies": auth.token_policies,
        "token_type": auth.token_type,
    }
    if auth.identity_policies:
        given["identity_policies"] = auth.identity_policies
    if auth.metadata:
        given["metadata"] = auth.metadata
    if auth.entity_id:
        given["entity_id"] = auth.entity_id
    if auth.lease_duration:
        given["token_ttl"] = auth.lease_duration
    if auth.num_uses > 0:
        given["num_uses"] = auth.num_uses
    return given


def _request(subject: Subject, style: Style, token: ShownToken, hashed: Hashed | None) -> _Request:
    request = subject.request
    mount = subject.mount
    namespace = subject.namespace
    operation, is_listing = _OPERATIONS[subject.operation]
    if mount is None:
        mount_point = mount_type = mount_accessor = mount_version = mount_class = None
        clear: Collection[str] = ()
    else:
        mount_point = mount.path
        mount_type = mount.type
        mount_accessor = mount.accessor
        mount_version = subject.version
        mount_class = "auth" if mount_point.startswith(AUTH_PREFIX) else "secret"
        clear = mount.audit_non_hmac_request_keys
    shown = _Request(
        request.id,
        operation,
        token.client_id,
        mount_point,
        mount_type,
        mount_accessor,
        mount_version,
        mount_class,
        token.text,
        token.accessor,
        {"id": namespace.id, "path": namespace.path} if namespace.id else _ROOT_NAMESPACE,
        request.path + "/" if is_listing and not request.path.endswith("/") else request.path,
        None,  # `data`, which is set below
        request.wrap_ttl_seconds or None,
        request.remote_address,
        request.remote_port,
    )
    if subject.is_stranger and bounds.is_too_large(request.body):
        shown.data = {bounds.OMITTED: len(request.body)}
    elif request.body or request.query:
        # `hashed` has every field hashed, so it is of no use if the mount wants some of them in clear.
        if hashed is None or clear:
            shown.data = hidden(request_data(request), style, clear) or None
        else:
            shown.data = hashed
    if request.snapshot or request.approval_reason or request.approval:
        _add_snapshot_and_approval(shown, request)
    if headers := request.headers:  # This is the common case, because `User-Agent` is audited by default.
        shown.headers = {}
        for name in sorted(headers):
            header = headers[name]
            shown.headers[name] = hidden(header.values, style) if header.is_hashed else header.values
    if subject.is_stranger:
        _shorten(shown)
    return shown


def _add_snapshot_and_approval(shown: _Request, request: Request) -> None:
    """Most requests have none of these, so the caller tests for each first. A new field must go into that test, too."""
    if access := request.snapshot:
        shown.snapshot_id = access.snapshot_id
        shown.recover_source_path = access.source_namespace + access.source_path or None
    if request.approval_reason:
        shown.approval_reason = redacted(request.approval_reason)
    if request.approval:
        shown.approved = True


def _shorten(shown: _Request) -> None:
    """Limit each field that a client without a usable token can choose."""
    shown.path = bounds.cut(shown.path)
    shown.client_token = bounds.cut(shown.client_token)
    shown.approval_reason = bounds.cut(shown.approval_reason)
    shown.snapshot_id = bounds.cut(shown.snapshot_id)
    shown.recover_source_path = bounds.cut(shown.recover_source_path)
    shown.remote_address = bounds.cut(shown.remote_address)  # A proxy may pass on the zone of an IPv6 address.
    shown.data = bounds.fitting(shown.data)
    if shown.headers:
        shown.headers = {name: bounds.first_texts(each) for name, each in shown.headers.items()}


def request_data(request: Request) -> dict[str, Any]:
    """Return the request's fields for the handler; if the body is not an object, only its size."""
    if not request.body:  # A write ignores its query, unless its body is a file.
        return {} if request.operation in _WRITES and request.upload is None else dict(request.query)
    try:
        decoded = decode_as_sent(request.body)
    except InvalidRequest:
        return {"malformed_body_bytes": len(request.body)}
    return decoded if isinstance(decoded, dict) else {"malformed_body_bytes": len(request.body)}


def _response_data(subject: Subject, response: Response, style: Style, clear: Collection[str]) -> Any:
    data = response.data
    if isinstance(data, Raw | dict) and subject.request.path in _REPORTS:
        # Each list with more than `REPORTED_ROWS_MAX` rows is replaced by its length.
        if isinstance(data, Raw):
            data = msgspec.json.decode(data, type=dict[str, list[Raw] | str])
        lengths = {key: len(value) for key, value in data.items() if isinstance(value, list)}
        data = data | {key: length for key, length in lengths.items() if length > REPORTED_ROWS_MAX}
    try:
        decoded = decode_as_sent(bytes(data)) if isinstance(data, Raw) else msgspec.to_builtins(data)
    except TypeError:  # parts of it are JSON text, as in an OpenAPI document
        decoded = decode_as_sent(msgspec.json.encode(data))
    if style.elides_lists and subject.operation.is_listing and isinstance(decoded, dict):
        decoded = {key: len(value) if key in ("keys", "key_info") else value for key, value in decoded.items()}
    return hidden(decoded, style, clear)
