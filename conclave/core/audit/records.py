"""The records of an audit log: one JSON object per line for each request and response. Pure.

This module selects the fields, and passes the secret ones through `hashing.py`.

The common part of a request's two records is computed once, and the data of its token is cached, because most of the work is
hashing.

Source: Vault's page "Audit devices"; the records have the form of a real server's.
"""

from base64 import b64encode
from collections.abc import Collection, Mapping
from hashlib import sha256
from typing import Any, Final

import msgspec
from msgspec import Raw, Struct

from conclave.core.audit.hashing import Hashers, hidden
from conclave.core.audit.jsonx import Converted, as_jsonx
from conclave.core.routing.mounts import RUNNING_VERSION, Mount
from conclave.core.routing.namespaces import ROOT_NAMESPACE, Namespace
from conclave.core.state.doorkeeper import RepeatCache
from conclave.core.tokens.store import USES_SPENT, TokenRecord
from conclave.formats.durations import NANOSECONDS
from conclave.formats.redaction import redacted
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import AuditedHeader, Auth, Operation, Request, Response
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
from conclave.sdk.names import ROOT_NAME

Hashed = Mapping[str, Raw] | Converted
"""The fields of a request, with every string hashed, and encoded for one device."""

TOKENS_CACHED_MAX: Final = 1024
"""Tokens whose hashed data each device caches."""
encode: Final = msgspec.json.Encoder().encode


class AuditedToken(Struct, frozen=True):
    """The data of a permitted token, as one device writes it."""

    record: TokenRecord | None
    policies: tuple[str, ...]
    token: str  # hashed, as the next one
    accessor: str
    client_id: str
    auth: Raw


class Style(Hashers, frozen=True, eq=False):
    """The settings of one device's records.

    Attributes:
        elides_lists: whether a listing's names are replaced by their number.
        is_jsonx: whether records are XML.
        audited_tokens: cached data of tokens, by their records' names.
    """

    elides_lists: bool = False
    is_jsonx: bool = False
    audited_tokens: RepeatCache[str, AuditedToken] = msgspec.field(
        default_factory=lambda: RepeatCache(TOKENS_CACHED_MAX)
    )

    def line(self, record: dict[str, Any]) -> bytes:
        """Encode a record, without the line break."""
        return as_jsonx(record) if self.is_jsonx else encode(record)

    def encoded(self, fields: dict[str, Any]) -> Hashed:
        """Encode the hashed fields of a request in advance."""
        if self.is_jsonx:
            return Converted(as_jsonx(fields))
        return {name: Raw(encode(value)) for name, value in fields.items()}


class Shown(Struct, frozen=True):
    """The common part of a request's records, for one device."""

    auth: Raw
    request: Raw | dict[str, Any]  # the latter for jsonx


class Subject(Struct, frozen=True):
    """The subject of a record, in addition to the request itself."""

    request: Request
    operation: Operation  # as evaluated by policies: a write that created something is a create
    mount: Mount | None = None
    token: TokenRecord | None = None  # the record for `request.token`
    policies: tuple[str, ...] = ()  # of the token and its identity
    is_authenticated: bool = True
    namespace: Namespace = ROOT_NAMESPACE
    clear_keys: tuple[str, ...] = ()  # `Declaration.audited_in_clear`
    version: str = RUNNING_VERSION  # of the mount's engine
    shown: dict[tuple[Style, bool], Shown] = {}  # the common parts already computed, by device and by outcome
    ahead_ns: int = 0  # the cluster's time minus the wall clock


def client_id(token: TokenRecord) -> str:
    """Return an id of the client: the entity, or else a hash of the policies, as Vault counts tokens without one."""
    if token.entity_id:
        return token.entity_id
    counted = "\x7f".join(sorted(token.policies)) + "\0root"
    return b64encode(sha256(counted.encode()).digest()).decode()


def request_record(
    subject: Subject, now_ns: int, style: Style, error: RequestError | None = None, hashed: Hashed | None = None
) -> dict[str, Any]:
    """Return the record of a request before it is served, or after it was rejected.

    Args:
        style: how the device writes.
        error: why it was rejected.
        hashed: its fields as hashed for this device, if already computed.
    """
    shown = _shown(subject, style, hashed, is_allowed=error is None)
    record: dict[str, Any] = {
        "time": rfc3339(now_ns),
        "type": "request",
        "auth": shown.auth,
        "request": shown.request,
    }
    if error is not None:
        record["error"] = _legible_error(error, style)
    return record


def response_record(
    subject: Subject, now_ns: int, style: Style, outcome: Response | RequestError, *, is_admitted: bool = True
) -> dict[str, Any]:
    """Return the record of a response before it is sent."""
    response: dict[str, Any] = {}
    given: dict[str, Any] | None = None
    clear = (*subject.clear_keys, *subject.mount.audit_non_hmac_response_keys) if subject.mount is not None else ()
    if isinstance(outcome, Response):
        if outcome.auth is not None and outcome.auth.mfa_requirement is None:
            given = response["auth"] = _given_auth(outcome.auth, style)
        response |= _mount(subject, "mount_running_plugin_version")
        if outcome.lease is not None:
            response["secret"] = {"lease_id": outcome.lease.lease_id} if outcome.lease.lease_id else {}
        if outcome.data is not None:
            response["data"] = _response_data(subject, outcome, style, clear)
        if outcome.wrap_info is not None:
            response["wrap_info"] = hidden(msgspec.to_builtins(outcome.wrap_info), style, _WRAP_CLEAR)
        if outcome.warnings:
            response["warnings"] = [redacted(warning) for warning in outcome.warnings]
    else:
        response |= _mount(subject, "mount_running_plugin_version")
        if not _is_nothing(outcome):
            response["data"] = hidden(dict(outcome.data), style, clear) | {"error": style.hide(_error_text(outcome))}
    shown = _shown(subject, style, is_allowed=is_admitted)
    record: dict[str, Any] = {
        "time": rfc3339(now_ns),
        "type": "response",
        "auth": shown.auth if given is None or subject.token is not None else given,  # after a login: the new identity
        "request": shown.request,
        "response": response,
    }
    if isinstance(outcome, RequestError) and not _is_nothing(outcome):
        record["error"] = _legible_error(outcome, style)
    return record


def _is_nothing(outcome: RequestError) -> bool:
    """Whether a request was served, without a result."""
    return isinstance(outcome, NotFound) and not outcome.messages


_OF_OUR_WORDS: Final = (PermissionDenied, Sealed, TooManyRequests, UnsupportedOperation)
"""Rejections whose messages contain only data that the record shows anyway. `Unavailable` may quote an external system."""
_WRAP_CLEAR: Final = frozenset({"creation_path", "creation_time"})


def _error_text(error: RequestError) -> str:
    return error.messages[0] if error.messages else kind_of(error).__name__


def _legible_error(error: RequestError, style: Style) -> str:
    """Return a readable reason for a rejection; other messages may quote the client's data."""
    text = _error_text(error)
    if not error.messages or isinstance(error, _OF_OUR_WORDS):
        return text
    hashed = style.hide(text)
    return text if hashed == text else f"{kind_of(error).__name__}: {hashed}"


def _shown(subject: Subject, style: Style, hashed: Hashed | None = None, *, is_allowed: bool = True) -> Shown:
    shown = subject.shown.get((style, is_allowed))
    if shown is None:
        audited = _audited_token(subject, style) if is_allowed else _new_audited_token(subject, style, is_allowed=False)
        request = _request(subject, style, audited, hashed)
        shown = subject.shown[style, is_allowed] = Shown(
            audited.auth, request if style.is_jsonx else Raw(encode(request))
        )
    return shown


def _audited_token(subject: Subject, style: Style) -> AuditedToken:
    record = subject.token
    name = record.name if record is not None else ""  # a batch token has none, and is decoded for each request
    known = style.audited_tokens.get(name)
    if known is not None and known.record is record and known.policies == subject.policies:
        return known
    audited = _new_audited_token(subject, style, is_allowed=True)
    if name:
        style.audited_tokens.offer(name, audited)
    return audited


def _new_audited_token(subject: Subject, style: Style, *, is_allowed: bool) -> AuditedToken:
    record = subject.token
    token = style.hide(subject.request.token) if subject.request.token else ""
    accessor = style.hide_accessor(record.accessor) if record is not None and record.accessor else ""
    auth = Raw(encode(_auth(subject, token, accessor, is_allowed=is_allowed)))
    return AuditedToken(
        record, subject.policies, token, accessor, client_id(record) if record is not None else "", auth
    )


def _auth(subject: Subject, hidden_token: str, hidden_accessor: str, *, is_allowed: bool) -> dict[str, Any]:
    token = subject.token
    if token is None:
        return ({"policy_results": {"allowed": True}} if is_allowed else {}) | {"token_type": "default"}
    auth: dict[str, Any] = {"client_token": hidden_token}
    if hidden_accessor:  # a batch token has none
        auth["accessor"] = hidden_accessor
    auth |= {
        "display_name": token.display_name,
        "policies": list(subject.policies) or token.policies,
        "token_policies": token.policies,
    }
    if token.meta:
        auth["metadata"] = token.meta
    if token.entity_id:
        auth["entity_id"] = token.entity_id
    if is_allowed:
        granting = [
            {"name": name, "namespace_id": token.namespace_id or ROOT_NAME, "type": "acl"}
            for name in subject.policies or token.policies
        ]
        auth["policy_results"] = {"allowed": True, "granting_policies": granting}
    else:
        auth["policy_results"] = {"allowed": False}
    if token.num_uses:  # the current use was already subtracted, and is shown as remaining
        auth["remaining_uses"] = 1 if token.num_uses == USES_SPENT else token.num_uses + is_allowed
    auth["token_type"] = token.type
    if token.ttl_seconds:
        auth["token_ttl"] = token.ttl_seconds
    auth["token_issue_time"] = rfc3339((token.created_ns - subject.ahead_ns) // NANOSECONDS * NANOSECONDS)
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
    if auth.metadata:
        given["metadata"] = auth.metadata
    if auth.entity_id:
        given["entity_id"] = auth.entity_id
    if auth.lease_duration:
        given["token_ttl"] = auth.lease_duration
    if auth.num_uses > 0:
        given["num_uses"] = auth.num_uses
    return given


def _request(subject: Subject, style: Style, audited: AuditedToken, hashed: Hashed | None) -> dict[str, Any]:
    request = subject.request
    shown: dict[str, Any] = {"id": request.id, "operation": subject.operation.value}
    if audited.client_id:
        shown["client_id"] = audited.client_id
    shown |= _mount(subject, "mount_running_version")
    if audited.token:
        shown["client_token"] = audited.token
    if audited.accessor:
        shown["client_token_accessor"] = audited.accessor
    namespace = subject.namespace
    shown["namespace"] = {"id": namespace.id, "path": namespace.path} if namespace.id else {"id": ROOT_NAME}
    is_list = subject.operation.is_listing
    shown["path"] = request.path if not is_list or request.path.endswith("/") else request.path + "/"
    clear = subject.mount.audit_non_hmac_request_keys if subject.mount is not None else ()
    if hashed is not None and not clear:
        shown["data"] = hashed
    elif data := request_data(request):
        shown["data"] = hidden(data, style, clear)
    if request.wrap_ttl_seconds:
        shown["wrap_ttl"] = request.wrap_ttl_seconds
    shown["remote_address"] = request.remote_address
    shown["remote_port"] = request.remote_port
    if request.headers:
        shown["headers"] = {name: _header(header, style) for name, header in sorted(request.headers.items())}
    return shown


def _header(header: AuditedHeader, style: Style) -> list[str]:
    return [style.hide(value) for value in header.values] if header.is_hashed else header.values


def _mount(subject: Subject, version_key: str) -> dict[str, Any]:
    mount = subject.mount
    if mount is None:
        return {}
    return {
        "mount_point": mount.path,
        "mount_type": mount.type,
        "mount_accessor": mount.accessor,
        version_key: subject.version,
        "mount_class": "auth" if mount.is_auth else "secret",
    }


def request_data(request: Request) -> dict[str, Any]:
    """Return the request's fields for the handler; if the body is not an object, only its size."""
    if not request.body:
        return dict(request.query)
    try:
        decoded = decode_as_sent(request.body)
    except InvalidRequest:
        return {"malformed_body_bytes": len(request.body)}
    return decoded if isinstance(decoded, dict) else {"malformed_body_bytes": len(request.body)}


def _response_data(subject: Subject, response: Response, style: Style, clear: Collection[str]) -> Any:
    data = response.data
    try:
        decoded = decode_as_sent(bytes(data)) if isinstance(data, Raw) else msgspec.to_builtins(data)
    except TypeError:  # parts of it are JSON text, as in an OpenAPI document
        decoded = decode_as_sent(msgspec.json.encode(data))
    if style.elides_lists and subject.operation.is_listing and isinstance(decoded, dict):
        decoded = {key: len(value) if key in ("keys", "key_info") else value for key, value in decoded.items()}
    return hidden(decoded, style, clear)
