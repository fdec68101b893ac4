"""Response wrapping: a response is stored in a token's cubbyhole, and the client gets this single-use token instead.

The token's policy only allows unwrapping. As in Vault, its cubbyhole has two records: `response`, the whole response as JSON
text, and `wrapinfo`, the time and path of its creation. Unwrapping returns the response and revokes the token in one
atomic step, so if two clients try, one gets the response, and the other an error.

A wrapping lasts as long as its client asks, even beyond `max_lease_ttl`. `strangers.py` decides who gets one.

A request that needs an approval is stored instead of run (`approvals/`). Its client also gets a wrapping token, which *holds*
the request, and is called a *holder* here. A holder has no use limit, so that an attempt to unwrap it before the
approval does not spend it.

Source: Vault's pages "Response wrapping" and "sys/wrapping"; messages and JSON recorded from a real server.
"""

from http import HTTPStatus
from typing import Any, Final

import msgspec
from msgspec import UNSET, Raw, Struct, UnsetType, structs

from conclave.core.context.permissions import RESPONSE_WRAPPING, find_token, is_wrapping_token
from conclave.core.context.request_context import RequestContext
from conclave.core.leases.revocation import clear_token, register_token, revoke_token
from conclave.core.request.namespace_routing import UNWRAPPING_PATHS, check_open
from conclave.core.request.outcomes import json_text
from conclave.core.routing.mounts import CUBBYHOLE_PATH, MountTable
from conclave.core.state.view import AREA_MOUNTS, StateView
from conclave.core.tokens.cubbyholes import cubbyhole_of
from conclave.core.tokens.store import USES_SPENT, TokenRecord, Tokens
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Auth, Lease, Request, Response, WrapInfo
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.fields.values import reject_long_value
from conclave.sdk.records import Records

NOT_VALID: Final = "wrapping token is not valid or does not exist"
NOTHING_GIVEN: Final = "error validating wrapping token: token is empty"
WRAPPING_NEEDED: Final = "endpoint requires response wrapping to be used"
UNFINISHED_LOGIN: Final = "a login that waits for its second factor cannot be wrapped again"

_APPROLE_ACCESSOR: Final = "secret_id_accessor"
_HOLDER: Final = "control-group"
"""The display name of a wrapping token that holds a request."""


class _Wrapped(Struct):
    """A stored response, in the order of an envelope; unset fields are omitted."""

    request_id: str = ""
    lease_id: str = ""
    renewable: bool = False
    lease_duration: int = 0
    data: Raw = Raw(b"null")
    wrap_info: None = None
    warnings: list[str] | None = None
    auth: Auth | None = None
    mount_type: str = ""
    # These two keep `Response.status`:
    #   0, the default (200, or 204 if empty)      both are unset
    #   404                                        `is_absent` is True
    #   any other, as for a failed transit batch   `batch_failure_code` has it
    is_absent: bool | UnsetType = UNSET
    batch_failure_code: int | UnsetType = UNSET


class _Info(Struct):
    """The data of a wrapping, in the order of its display."""

    creation_path: str
    creation_time: str
    creation_ttl: int


class _Envelope(Struct):
    """The content of `cubbyhole/response`."""

    response: str


def is_wrappable(response: Response) -> bool:
    """Whether a response has content to wrap."""
    # A bare response, such as that of `sys/health`, has no envelope in which `wrap_info` could be sent.
    if response.wrap_info is not None or response.is_bare:
        return False
    return response.data is not None or response.auth is not None


def is_unfinished_login(auth: Auth | None) -> bool:
    """Whether the `auth` block of a response has no token, but demands a second factor."""
    return auth is not None and auth.mfa_requirement is not None


def auth_in_cubbyhole(response: Response, path: str) -> Auth | None:
    """Return the `auth` block of a wrapped response that is read at `cubbyhole/response` instead of being unwrapped."""
    if path != f"{CUBBYHOLE_PATH}response":
        return None
    try:
        text = msgspec.json.decode(json_text(response.data), type=_Envelope).response
        return msgspec.json.decode(text, type=_Wrapped).auth
    except msgspec.DecodeError, RecursionError:  # Any token can write a record with this name.
        return None


def wrap(view: StateView, response: Response, request: Request) -> WrapInfo:
    """Store the response of a request for the requested lifetime, and return its location."""
    lease = response.lease or Lease("", 0, renewable=False)
    data = json_text(response.data)
    reject_long_value(data)
    wrapped = _Wrapped(
        request_id=request.id,
        data=Raw(data),
        auth=response.auth,
        lease_id=lease.lease_id,
        renewable=lease.renewable,
        lease_duration=lease.duration_seconds,
        warnings=response.warnings or None,
        mount_type=response.mount_type,
        is_absent=response.status == HTTPStatus.NOT_FOUND or UNSET,
        batch_failure_code=(response.status if response.status != HTTPStatus.NOT_FOUND else 0) or UNSET,
    )
    text = msgspec.json.encode(wrapped).decode()
    # The receiver of the token compares this path with the one that it expects. So the client's own spelling, `typed_path`,
    # is kept in place of the normalised one.
    path = _creation_path(structs.replace(request, path=request.typed_path) if request.typed_path else request)
    info, _ = _put_away(view, text, request.wrap_ttl_seconds, path)
    return structs.replace(info, wrapped_accessor=_accessor_in(response))


def wrap_request(
    view: StateView, request: Request, warning: str, ttl_seconds: int, parent: str
) -> tuple[WrapInfo, TokenRecord]:
    """Create the token that holds a request. Its `cubbyhole/response` has only the warning."""
    text = msgspec.json.encode(_Wrapped(request.id, warnings=[warning])).decode()
    return _put_away(view, text, ttl_seconds, _creation_path(request), is_holder=True, parent=parent)


def holds_request(record: TokenRecord) -> bool:
    """Whether a token comes from `wrap_request`."""
    return record.display_name == _HOLDER and is_wrapping_token(record)


def _creation_path(request: Request) -> str:
    if request.operation.is_listing and not request.path.endswith("/"):
        return request.path + "/"
    return request.path


def _accessor_in(response: Response) -> str:
    """Return the accessor in a response: of a token, or of an AppRole's secret id."""
    if response.auth is not None:
        return response.auth.accessor
    return str(response.data.get(_APPROLE_ACCESSOR, "")) if isinstance(response.data, dict) else ""


def _put_away(
    view: StateView, text: str, ttl_seconds: int, creation_path: str, *, is_holder: bool = False, parent: str = ""
) -> tuple[WrapInfo, TokenRecord]:
    """Create a wrapping token, and store the JSON text of a response in its cubbyhole."""
    if view.namespace.is_deleting:  # the deletion would wait for the new token
        raise InvalidRequest("a namespace that is being deleted cannot wrap responses")
    token, record = Tokens(view).create(
        policies=[RESPONSE_WRAPPING],
        path=creation_path,
        # The token gets a random accessor, and an index record that leads from the accessor to the token.
        is_indexed=True,
        ttl_seconds=ttl_seconds,
        explicit_max_ttl_seconds=ttl_seconds,
        num_uses=0 if is_holder else 1,
        parent=parent,
        display_name=_HOLDER if is_holder else "",
    )
    register_token(view, record)
    created = rfc3339(view.wall_ns)
    _store(view, record, text, _Info(creation_path, created, ttl_seconds))
    return WrapInfo(token, record.accessor, ttl_seconds, created, creation_path), record


def add_imported(view: StateView, record: TokenRecord, text: str, creation_path: str, creation_time: str) -> None:
    """Store the response of an imported wrapping token.

    Raises:
        ValueError: the text is not a response that `unwrap` can return.
    """
    msgspec.json.decode(text, type=_Wrapped)
    _store(view, record, text, _Info(creation_path, creation_time, record.ttl_seconds))


def _store(view: StateView, record: TokenRecord, text: str, info: _Info) -> None:
    place = cubbyhole_of(record.accessor)
    storage = cubbyholes(view)
    storage.put(f"{place}/response", msgspec.json.encode(_Envelope(text)))
    storage.put(f"{place}/wrapinfo", msgspec.json.encode(info))


def unwrap(ctx: RequestContext, text: str = "") -> Response:
    """Return a wrapped response, only once.

    Args:
        ctx: of the request, in a transaction that writes.
        text: the wrapping token; empty for the client's own token.

    Raises:
        InvalidRequest: it is not a wrapping token, or the response was already unwrapped.
    """
    owner, record = find(ctx, text)
    wrapped = msgspec.json.decode(_take(owner, record), type=_Wrapped)
    lease = Lease(wrapped.lease_id, wrapped.lease_duration, wrapped.renewable)
    return Response(
        data=None if bytes(wrapped.data) == b"null" else wrapped.data,
        auth=wrapped.auth,
        lease=lease if lease.lease_id or lease.duration_seconds else None,
        warnings=wrapped.warnings or [],
        status=_status_of(wrapped),
        mount_type=wrapped.mount_type,
    )


def _status_of(wrapped: _Wrapped) -> int:
    if wrapped.batch_failure_code is not UNSET:
        return wrapped.batch_failure_code
    return 404 if wrapped.is_absent is True else 0


def rewrap(ctx: RequestContext, text: str = "") -> Response:
    """Move a wrapped response to a new token with the same lifetime, and revoke the old one.

    Raises:
        InvalidRequest: as for `unwrap`.
    """
    owner, record = find(ctx, text)
    if holds_request(record):  # Its approvers know it by its accessor.
        raise InvalidRequest(f"{NOT_VALID}: a request that needs an approval cannot be rewrapped")
    info = _info(owner, record)
    text_of_response = _take(owner, record)
    if is_unfinished_login(msgspec.json.decode(text_of_response, type=_Wrapped).auth):
        raise InvalidRequest(UNFINISHED_LOGIN)
    moved, _ = _put_away(owner, text_of_response, info.creation_ttl, info.creation_path)
    return Response(wrap_info=moved)


def lookup(ctx: RequestContext, text: str = "") -> dict[str, Any]:
    """Return the data of a wrapping; this does not count as a use of its token.

    Raises:
        InvalidRequest: as for `unwrap`.
        PermissionDenied: no token was given at all.
    """
    if not text and not ctx.request.token:
        raise PermissionDenied(NOTHING_GIVEN)
    return msgspec.to_builtins(_info(*find(ctx, text)))  # type: ignore[no-any-return]  # a Struct gives a dict


def find(ctx: RequestContext, text: str) -> tuple[StateView, TokenRecord]:
    """Return the namespace and the record of a wrapping token, which a client can open from any namespace.

    `text` is the wrapping token; empty for the client's own token.
    """
    used = ctx.token_record
    if used is not None and text in ("", ctx.request.token):
        record: TokenRecord | None = used  # This request is the token's only use, so the token may count as spent.
    else:
        wanted = text or ctx.request.token
        record = find_token(ctx.view, wanted)
    if record is None or not is_wrapping_token(record):
        raise InvalidRequest(NOT_VALID)
    # `above` returns the view of the token's namespace, which need not be an ancestor. `check_open` raises if that namespace
    # is sealed, locked or being deleted.
    owner = ctx.view.above(record.namespace_id)
    check_open(owner)
    # The entry of a forwarded request normally includes its response. But the log is not encrypted with the key of a
    # namespace's own seal, so a response from under such a seal must stay out of it.
    if owner.namespace.seal_ids and ctx.request.path in UNWRAPPING_PATHS:
        ctx.keep_response_out_of_log()
    return owner, record


def _take(view: StateView, record: TokenRecord) -> str:
    """Return the JSON text of a response, and delete it with its token, so that no background step has to follow."""
    storage = cubbyholes(view)
    place = cubbyhole_of(record.accessor)
    stored = storage.get(f"{place}/response")
    if stored is None:
        raise InvalidRequest(NOT_VALID)
    storage.delete(f"{place}/response")
    storage.delete(f"{place}/wrapinfo")
    revoke_token(view, record)
    if record.num_uses == USES_SPENT:  # This request has spent the token's only use, which marked it for deletion.
        clear_token(view, record.name)
    return msgspec.json.decode(stored, type=_Envelope).response


def _info(view: StateView, record: TokenRecord) -> _Info:
    stored = cubbyholes(view).get(f"{cubbyhole_of(record.accessor)}/wrapinfo")
    if stored is None:
        raise InvalidRequest(NOT_VALID)
    return msgspec.json.decode(stored, type=_Info)


def cubbyholes(view: StateView) -> Records:
    """Return the storage of a namespace's cubbyholes."""
    mount = MountTable(view.area(AREA_MOUNTS)).at(CUBBYHOLE_PATH)
    assert mount is not None, "the cubbyhole mount always exists"
    return view.mount_storage(mount.uuid)
