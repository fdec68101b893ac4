"""The client with which the web interface's pages call the API, within the server's process and without a socket.

A call is translated and rendered by the functions of `api/protocol/`, and passes the listener's restrictions. So policies,
audit, quotas, namespaces and forwarding apply, and a page sees the JSON that any client would see.

A call is *guarded* if a policy's control group makes it wait for an approval. The API would *hold* such a call: store it as a
request for the approvers. Opening a page must not file such a request, so a guarded call raises `Guarded` instead. The person
can then file it with a button (`held_requests.py`).
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from decimal import Decimal, InvalidOperation
from typing import Annotated, Any, Final, NamedTuple, Self
from urllib.parse import quote, urlencode

import msgspec
from msgspec import Meta, Struct

from conclave.api.handler import new_request_id, outcome_of, too_late
from conclave.api.listener_context import Caller, ListenerContext
from conclave.api.protocol import envelope, translate
from conclave.sdk.engine import Download, Request, Response
from conclave.sdk.errors import (
    NEEDS_APPROVAL,
    NEEDS_REASON,
    OTHER_ROUTE,
    InvalidReference,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    Redirected,
    RequestError,
    Unavailable,
    permission_denied,
)
from conclave.sdk.messages import Stream

PAGE_NAMES: Final = 100
"""Names on one page of a list."""


class Number(Decimal):
    """A number with a fraction or an exponent. It keeps its literal, so that a secret is saved as it was."""

    literal: str

    def __new__(cls, literal: str) -> Self:
        try:
            number = super().__new__(cls, literal)
        except InvalidOperation:  # an exponent of more than 18 digits
            number = super().__new__(cls, float(literal))
        number.literal = literal
        return number


def _literal_of(number: Number) -> msgspec.Raw:
    return msgspec.Raw(number.literal)


encode_json: Final = msgspec.json.Encoder(enc_hook=_literal_of, decimal_format="number").encode
decode_json: Final = msgspec.json.Decoder(float_hook=Number).decode

_POLICY_DENIALS: Final = (permission_denied().messages, permission_denied(OTHER_ROUTE).messages)
"""The messages that become `Denied`. Other causes of `PermissionDenied`, such as an invalid token, are raised unchanged."""
_ENVELOPE_FIELDS: Final = ("data", "auth", "wrap_info", "lease_id", "lease_duration", "renewable", "warnings")


class Reply(Struct):
    """A successful response, with the fields of Vault's envelope."""

    data: dict[str, Any] = {}
    auth: dict[str, Any] | None = None
    wrap_info: dict[str, Any] | None = None
    lease_id: str = ""
    lease_duration: int = 0
    renewable: bool = False
    warnings: list[str] = []
    status: int = 200  # a deleted version of a secret has data and the status 404
    raw: bytes | None = None  # a body that is not JSON
    download: Download | None = None


class Denied(PermissionDenied):
    """A call that the token's policies do not allow."""

    def __init__(self, operation: str, path: str, namespace: str) -> None:
        super().__init__(*permission_denied().messages)
        self.operation = operation
        self.path = path
        self.namespace = namespace


class ApiCall(Struct, frozen=True):
    """A request of a page, in a form that can be sent again."""

    namespace: str
    method: str
    path: str
    query: Mapping[str, str | int]
    body: bytes | None
    wrap_ttl_seconds: Annotated[int, Meta(ge=0, le=1 << 32)]


class Offer(NamedTuple):
    """What a person can do about a guarded call: file it, or open the request that this browser has filed."""

    encrypted_call: str = ""  # for the button that files it; empty if it is filed already
    address: str = ""  # of the page of the filed request; empty if there is none
    is_approved: bool = False


class Guarded(Denied):
    """A call that needs an approval, which was not requested. If no page catches this, an error page offers the request."""

    def __init__(self, operation: str, call: ApiCall, *, needs_reason: bool) -> None:
        super().__init__(operation, call.path, call.namespace)
        self.call = call
        self.needs_reason = needs_reason
        self.offer: Offer | None = None


class Listing(NamedTuple):
    """One page of a list."""

    names: list[str]
    info: dict[str, Any]  # `key_info`, where the API has it
    next_after: str  # empty on the last page


class Permissions:
    """The capabilities of the token at some paths. `capabilities` is None if the token may not query them."""

    def __init__(self, capabilities: Mapping[str, list[str]] | None) -> None:
        self._capabilities = capabilities

    def allows(self, path: str, *wanted: str) -> bool:
        """Whether the token has one of these capabilities. A token that may not query them is offered everything."""
        if self._capabilities is None:
            return True
        return not {"root", *wanted}.isdisjoint(self._capabilities[path])

    def allows_with_sudo(self, path: str, wanted: str) -> bool:
        """Whether the token has a capability at a path that also needs `sudo`."""
        return self.allows(path, wanted) and self.allows(path, "sudo")

    @property
    def is_known(self) -> bool:
        """Whether the token may query its capabilities."""
        return self._capabilities is not None


class ApiClient:
    """The calls of one page, with one token and in one namespace; `home` is the token's own namespace, if it is known."""

    def __init__(
        self, listener: ListenerContext, caller: Caller, token: str = "", namespace: str = "", home: str | None = None
    ) -> None:
        self._home = home
        self._listener = listener
        self._caller = caller
        self.token = token
        self.namespace = namespace
        self._snapshot_id = ""
        self._is_masked = False
        self.withheld: dict[str, Guarded] = {}  # the page's guarded reads by their paths; the layout names them
        self.find_offer: Callable[[ApiCall], Awaitable[Offer]] | None = None  # called for each guarded read

    def masked(self) -> ApiClient:
        """Return a client for reads whose values the page does not show. Reports do not count them as uses."""
        client = self.in_snapshot(self._snapshot_id)
        client._is_masked = True  # noqa: SLF001  (of this class)
        return client

    def in_snapshot(self, snapshot_id: str) -> ApiClient:
        """Return a client that reads and lists a loaded snapshot."""
        client = self.using()
        client._snapshot_id = snapshot_id  # noqa: SLF001  (of this class)
        return client

    def using(self, *, token: str | None = None, namespace: str | None = None) -> ApiClient:
        """Return a client with another token or namespace. Paths about nodes need the root namespace, which is ""."""
        home = None  # The namespace of another token is unknown.
        if token is None:
            token = self.token
            home = self._home
        if namespace is None:
            namespace = self.namespace
        client = ApiClient(self._listener, self._caller, token, namespace, home)
        client.withheld = self.withheld
        client.find_offer = self.find_offer
        return client

    async def read(self, path: str, /, **query: str | int) -> dict[str, Any]:
        """Return the data of a GET."""
        return (await self.call("GET", path, query=query)).data

    async def try_read(self, path: str, **query: str | int) -> dict[str, Any] | None:
        """Return the data of a GET; None if there is no such record, or the token may not read it."""
        try:
            return await self.read(path, **query)
        except NotFound, PermissionDenied:
            return None

    async def write(self, path: str, body: Mapping[str, Any] | None = None, *, wrap_ttl_seconds: int = 0) -> Reply:
        return await self.call("POST", path, body or {}, wrap_ttl_seconds=wrap_ttl_seconds)

    async def delete(self, path: str) -> Reply:
        return await self.call("DELETE", path)

    async def listing(self, path: str, after: str = "", limit: int = PAGE_NAMES) -> Listing:
        """Return one page of a LIST, also of a path that does not page by itself."""
        try:  # One name beyond the limit shows that another page follows.
            data = (await self.call("LIST", path, query={"after": after, "limit": limit + 1})).data
        except NotFound as error:
            if error.messages:  # an empty list has no message
                raise
            data = {}
        names = sorted(name for name in data.get("keys") or () if name > after)
        next_after = names[limit - 1] if len(names) > limit else ""
        return Listing(names[:limit], data.get("key_info") or {}, next_after)

    async def permissions(self, paths: Iterable[str]) -> Permissions:
        """Return the token's capabilities, in one call. A path to list needs its trailing slash."""
        wanted = list(dict.fromkeys(paths))
        if not wanted:
            return Permissions({})
        try:
            return Permissions((await self.write("sys/capabilities-self", {"paths": wanted})).data)
        except PermissionDenied:
            return await self._permissions_at_home(wanted)

    async def _permissions_at_home(self, paths: list[str]) -> Permissions:
        """Ask in the token's own namespace, if that is above this one. The default policy allows the call only there."""
        home = self._home
        if home is None or home == self.namespace:
            return Permissions(None)
        is_below_home = home == "" or self.namespace.startswith(f"{home}/")  # "" is the root namespace.
        if not is_below_home:
            return Permissions(None)
        relative_namespace = self.namespace.removeprefix(home)
        from_home = {path: f"{relative_namespace}/{path}".lstrip("/") for path in paths}
        try:
            reply = await self.using(namespace=home).write("sys/capabilities-self", {"paths": list(from_home.values())})
        except PermissionDenied:
            return Permissions(None)
        return Permissions({path: reply.data[from_home[path]] for path in paths})

    async def subscribe(self, route: str, paths: Sequence[str]) -> Download:
        """Return the server-sent events of some path patterns, from now on."""
        request = self._request("GET", route, query={}, wrap_ttl_seconds=0)
        request.stream = Stream(last_event_id="", paths=tuple(paths))
        events = (await self._send(request, route)).download
        assert events is not None, "this route responds with a stream"
        return events

    async def call(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        *,
        query: Mapping[str, str | int] | None = None,
        wrap_ttl_seconds: int = 0,
    ) -> Reply:
        """Send a request, and return its response.

        Raises:
            RequestError: the API rejects it.
        """
        encoded = None if body is None else encode_json(body)
        return await self.send(ApiCall(self.namespace, method, path, query or {}, encoded, wrap_ttl_seconds))

    async def send(self, call: ApiCall, *, may_be_held: bool = False, reason: str = "") -> Reply:
        """Like `call`. With `may_be_held`, a guarded call is stored for approval, and the reply has its wrapping token."""
        request = self._request(call.method, call.path, call.query, call.wrap_ttl_seconds)
        request.is_approval_unwanted = not may_be_held
        request.approval_reason = translate.checked_reason(reason)
        self._add_body(request, call.body)
        try:
            return await self._send(request, call.path)
        except PermissionDenied as error:
            message = "".join(error.messages)
            if not message.endswith(NEEDS_APPROVAL):
                raise
        # The call is guarded. An approval is for one response, so a list must not be limited to one page.
        if call.method == "LIST":
            call = msgspec.structs.replace(call, query={})
        guarded = Guarded(request.operation.value, call, needs_reason=NEEDS_REASON in message)
        if call.method in ("GET", "LIST"):
            guarded.offer = await self.find_offer(call) if self.find_offer else None
            self.withheld[call.path] = guarded
        raise guarded

    async def exchange(self, method: str, path: str, query: Mapping[str, str], body: bytes | None) -> tuple[int, bytes]:
        """Return the status and the body that a client would get, also of a rejection."""
        try:
            request = self._request(method, path, query, wrap_ttl_seconds=0)
            self._add_body(request, body)
            sent = envelope.respond(request, await self._respond(request, path))
        except RequestError as error:
            sent = envelope.rejection(error)
        return sent.status, sent.body

    def _add_body(self, request: Request, body: bytes | None) -> None:
        if body is not None:
            translate.check_length(request, len(body), self._listener.request_bytes_max)
            translate.take_body(request, body)

    async def _send(self, request: Request, path: str) -> Reply:
        """Like `_respond`, but decode the response for a page."""
        try:
            response = await self._respond(request, path)
        except InvalidReference as error:  # Only Vault's clients need the status 500.
            raise InvalidRequest(*error.messages) from None
        if request.path == translate.METRICS_PATH:  # The core only authorizes this read; the listener has the metrics.
            return Reply(decode_json(await self._listener.metrics_page(is_prometheus=False)))
        return _reply(request, response)

    async def _respond(self, request: Request, path: str) -> Response:
        """Pass a request to the listener's handler, and return its response or raise its error. `path` is for `Denied`."""
        began_seconds = time.perf_counter()
        try:
            async with asyncio.timeout(self._listener.request_seconds_max):
                outcome = await outcome_of(self._listener.handler, request)
        except TimeoutError:
            raise too_late(self._listener.request_seconds_max) from None
        self._listener.metrics.handle_request.observe((time.perf_counter() - began_seconds) * 1e3)
        if isinstance(outcome, PermissionDenied) and outcome.messages in _POLICY_DENIALS:
            raise Denied(request.operation.value, path, self.namespace)
        if isinstance(outcome, Redirected):  # The session's cookie would not follow.
            leader = outcome.location.partition("/v1/")[0]
            raise Unavailable(f"this node has no connection to the leader; open {leader}/ui/")
        if isinstance(outcome, RequestError):
            raise outcome
        return outcome

    def _request(self, method: str, path: str, query: Mapping[str, str | int], wrap_ttl_seconds: int) -> Request:
        query = {**query, "read_snapshot_id": self._snapshot_id} if self._snapshot_id else query
        headers = translate.RequestHeaders(
            token=self.token,
            namespace=self.namespace.encode(),
            wrap_ttl_seconds=wrap_ttl_seconds,
            content_type=translate.MERGE_PATCH if method == "PATCH" else "application/json",
            rejection=self._caller.rejection,
            is_approval_unwanted=True,
        )
        try:
            request = translate.request_of(
                method.encode(),
                translate.PREFIX + quote(path).encode(),
                urlencode({name: value for name, value in query.items() if value != ""}).encode(),
                headers,
                request_id=new_request_id(),
                remote=self._caller.address,
            )
        except Redirected:  # The API redirects "a/../b" to "b". A typed name must not lead to another record.
            raise InvalidRequest('a path cannot have an empty segment, "." or ".."') from None
        request.is_masked = self._is_masked
        request.client_certificates = self._caller.certificates
        request.headers = translate.audited_headers_of(self._caller.headers, self._listener.rules.audited_headers)
        request.headers.pop("cookie", None)  # The session's cookie is worth as much as the token.
        return request


def _reply(request: Request, response: Response) -> Reply:
    if response.raw is not None or response.download is not None:
        return Reply(raw=response.raw, download=response.download, status=response.status or 200)
    # An empty response whose warnings are only advice would have no body. The page needs those warnings in the body.
    sent = envelope.respond(request, msgspec.structs.replace(response, has_only_advice=False))
    fields = decode_json(sent.body) if sent.body else {}
    if response.is_bare:  # The body is the data itself, without the envelope.
        return Reply(fields or {}, status=sent.status)
    shown = {name: fields[name] for name in _ENVELOPE_FIELDS if fields.get(name) is not None}
    return Reply(**shown, status=sent.status)
