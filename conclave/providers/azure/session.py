"""Calls to Microsoft Graph and Resource Manager.

    azure = Session(ctx, account_of(ctx))
    group = await azure.graph.read(f"/groups/{group_id}", Group)

Azure copies each change to its *replicas* with a delay. Until then, a call may fail as if the change had not been made.

Rules it enforces:

* Changes of one application wait for each other, because Graph rejects simultaneous ones.
* A throttled call is repeated after `Retry-After`, unless that is beyond its deadline. The mount's other requests do not call
  the service before that time either.
* A POST is not repeated after a 5xx or a broken connection, unless its caller says that it is idempotent.
* A link to a further page must stay below the service's address, since it is called with the token.

Source: Microsoft Graph, "Throttling guidance" and "Paging"; Resource Manager, "Understand how requests are throttled".
"""

import itertools
import math
import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import AsyncExitStack, suppress
from typing import Any, Final
from urllib.parse import quote, urlencode

from msgspec import Struct, field

from conclave.formats.backoff import backoff_seconds
from conclave.providers.azure.account import Account
from conclave.providers.azure.tokens import Tokens
from conclave.sdk.connectors.deadlines import clock, seconds_left
from conclave.sdk.connectors.http_client import REASON_CHARACTERS_MAX, HttpClients, NotSent, Reply
from conclave.sdk.connectors.locks import locked
from conclave.sdk.connectors.retries import (
    UNTIL_DEADLINE,
    Backoff,
    is_throttled,
    is_transient,
    retry_after,
    with_retries,
)
from conclave.sdk.engine import MountContext
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable
from conclave.sdk.formats import NANOSECONDS

PAGES_MAX: Final = 20
THROTTLED_SECONDS_MAX: Final = 300.0
"""A longer `Retry-After` is shortened to this, so that one response cannot stop revocations for days."""
DOUBTFUL_ATTEMPTS: Final = 6
"""The attempts for an error that may come from a stale replica, or from a real mistake. They take about five seconds."""
REPLICATION_NS: Final = 600 * NANOSECONDS
"""For this long after a change, "not found" may only mean that a replica has not got it yet."""
NOT_FOUND: Final = "Request_ResourceNotFound"
DENIED: Final = "Authorization_RequestDenied"
"""Graph also responds with this while a replica does not know the owner of a new object."""
_CONFLICT: Final = "Directory_ConcurrencyViolation"
"""Graph has rejected a change because of a simultaneous one. The call had no effect, and can be repeated."""
_TEMPORARY_STATUSES: Final = frozenset({401, 408, 429})
"""Client errors after which the same call may succeed: a rejected token, a timeout, and throttling."""
_APPLICATION: Final = re.compile(r"/applications/[^/]+")


class NotReplicated(Unavailable):
    """A replica of Azure may not have an earlier change yet. This concerns one object, not the whole service."""


class Retries(Struct, frozen=True, array_like=True):
    """How often a failed call is repeated, and the first and the longest pause if Azure asks for none."""

    count: int = 3
    delay_seconds: int = 0
    max_delay_seconds: int = 60


class Fault(Struct):
    """The error in a response of either service."""

    code: str = ""
    message: str = ""


class _Failure(Struct):
    error: Fault


class _Page[T](Struct):
    value: list[T]
    graph_link: str | None = field(default=None, name="@odata.nextLink")
    resource_link: str | None = field(default=None, name="nextLink")


class Connection:
    """What a mount keeps between requests: connections, tokens, and until when each service throttles it."""

    def __init__(self, account: Account) -> None:
        self.clients = HttpClients()
        self.tokens = Tokens(account, self.clients)
        self.throttled_until: dict[str, float] = {}

    async def aclose(self) -> None:
        """Close the connections."""
        await self.clients.aclose()


class Session:
    """The calls of one request or job.

    Args:
        retries: the configured ones; without them, throttled calls are repeated until the deadline.
        resource: the name under which the mount keeps its `Connection` (`ctx.resource`). A second account of the same mount
            needs another name.
    """

    def __init__(
        self, ctx: MountContext, account: Account, retries: Retries | None = None, *, resource: str = "azure"
    ) -> None:
        self.ctx = ctx
        self.account = account
        self.retries = retries or Retries()
        self.outlasts_throttling = retries is None
        self.connection = ctx.resource(resource, account, Connection)
        self.graph = Service(self, "Microsoft Graph", account.cloud.graph, "/v1.0")
        self.resources = Service(self, "Resource Manager", account.cloud.resource_manager)

    async def patiently[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work`, and repeat it until the deadline while it raises `NotReplicated`."""
        backoff = Backoff(UNTIL_DEADLINE)
        while True:
            try:
                return await work()
            except NotReplicated:
                if not await backoff.pause():
                    raise


class Service:
    """One of the two services, within a session. Paths are not percent-encoded, and contain only checked ids."""

    def __init__(self, session: Session, name: str, address: str, version: str = "") -> None:
        self._session = session
        self._name = name
        self._audience = address  # for which `Tokens` requests the access token
        self.address = address + version

    async def call(
        self,
        method: str,
        path: str,
        value: Any = None,
        query: Mapping[str, str] | None = None,
        *,
        is_idempotent: bool = False,
        retry_on: Collection[str] = (),
    ) -> Reply:
        """Send a request, and return the response, whatever its status is.

        `value` is the JSON body. `is_idempotent` matters only for a POST. `retry_on` has error codes that may come from a
        stale replica; with these, the call is made up to `DOUBTFUL_ATTEMPTS` times.

        Raises:
            NotSent: Azure has not got it.
            Unavailable: there is no response in time, or no token.
        """
        address = self._address_of(path, query)
        changed_applications = [] if method == "GET" else _APPLICATION.findall(path.lower())
        is_repeatable = is_idempotent or method != "POST"

        async def send() -> Reply:
            # With the stack, the `try` covers only the wait for the lock. If that times out, nothing was sent.
            async with AsyncExitStack() as stack:
                try:
                    await stack.enter_async_context(locked(self._session.ctx, changed_applications, "the application"))
                except Unavailable as error:
                    raise NotSent(*error.messages) from None
                return await self._send(method, address, value, is_idempotent=is_repeatable)

        return await with_retries(
            send, when=lambda each: fault_of(each).code in retry_on, attempts_max=DOUBTFUL_ATTEMPTS
        )

    async def read[T](self, path: str, as_type: type[T], query: Mapping[str, str] | None = None) -> T | None:
        """Return an object; None if it is not found.

        Raises:
            RequestError: as from `call` and `failure`.
        """
        reply = await self.call("GET", path, query=query)
        if is_missing(reply):
            return None
        return self.checked(reply, f"reading {path}").read(as_type)

    async def items[T](self, path: str, as_type: type[T], query: Mapping[str, str]) -> list[T]:
        """Return the items on all pages of a list; errors as for `read`."""
        address: str | None = self._address_of(path, query)
        found: list[T] = []
        for _ in range(PAGES_MAX):
            if not address or not self._is_own_address(address):
                raise Unavailable(f"{self._name} links to a page at another address, which is not followed")
            reply = self.checked(await self._send("GET", address, None, is_idempotent=True), f"listing {path}")
            page: _Page[T] = reply.read(_Page[as_type])  # type: ignore[valid-type]  # msgspec needs it at run time
            found += page.value
            address = page.graph_link or page.resource_link
            if not address:
                return found
        raise Unavailable(f"{self._name} lists {path} on more than {PAGES_MAX} pages")

    def checked(self, reply: Reply, what: str) -> Reply:
        """Return a successful response, or raise the `failure` of another."""
        if not reply.is_success:
            raise self.failure(reply, what)
        return reply

    def failure(self, reply: Reply, what: str) -> RequestError:
        """Return `InvalidRequest` if Azure has rejected a call, and `Unavailable` if it may succeed later.

        The `Unavailable` is a `NotSent` if this attempt had no effect. `what` continues "fails at", as in "reading /groups".
        """
        fault = fault_of(reply)
        said = f" {fault.code}: {fault.message}"[:REASON_CHARACTERS_MAX] if fault.code else ""
        text = f"{self._name} fails at {what}: {reply.status}{said}"
        is_lasting_fault = fault.code not in ("", _CONFLICT)
        is_client_error = reply.status in range(400, 500) and reply.status not in _TEMPORARY_STATUSES
        if is_lasting_fault and is_client_error:
            return InvalidRequest(text)
        kind = NotSent if is_throttled(reply) or fault.code == _CONFLICT else Unavailable
        return kind(text, retry_after_seconds=max(1, math.ceil(_asked_pause(reply))))

    def _is_own_address(self, address: str) -> bool:
        """Tell whether an address is below that of the service, with or without the default port of HTTPS."""
        start = f"{self.address}/".replace(":443/", "/", 1)
        return address.replace(":443/", "/", 1).startswith(start)

    def _address_of(self, path: str, query: Mapping[str, str] | None) -> str:
        address = self.address + quote(path, safe="/$()='")
        return f"{address}?{urlencode(query, safe='$', quote_via=quote)}" if query else address

    async def _send(self, method: str, address: str, value: Any, *, is_idempotent: bool) -> Reply:
        """Send a call, and repeat it in two nested loops.

        The inner loop repeats a failed call as often as the retries allow. The outer loop starts again, until the
        deadline, while the service is only busy. So a busy service does not use up the retries.
        """
        retries = self._session.retries
        may_repeat = is_transient if is_idempotent else is_throttled
        pauses = (
            backoff_seconds(each, retries.delay_seconds, retries.max_delay_seconds) for each in itertools.count(1)
        )

        def is_busy(reply: Reply) -> bool:
            return fault_of(reply).code == _CONFLICT or (self._session.outlasts_throttling and is_throttled(reply))

        def needs_retry(reply: Reply) -> bool:
            # After a 401, `_send_once` forgets the token, so the next attempt has a new one.
            may_succeed = may_repeat(reply) or reply.status == 401
            return may_succeed and not is_busy(reply)

        def send_with_retries() -> Awaitable[Reply]:
            return with_retries(
                lambda: self._send_once(method, address, value),
                when=needs_retry,
                pause=lambda reply: retry_after(reply) or next(pauses),
                attempts_max=retries.count + 1,  # the first attempt, and the retries
                is_idempotent=is_idempotent,
            )

        await self._wait_while_throttled()
        return await with_retries(send_with_retries, when=is_busy, attempts_max=UNTIL_DEADLINE)

    async def _wait_while_throttled(self) -> None:
        seconds = self._session.connection.throttled_until.get(self._name, 0.0) - _now_seconds()
        # Fail at once if the wait would leave less than a second for the call.
        if seconds > 0 and seconds > seconds_left() - 1:
            whole = math.ceil(seconds)
            raise NotSent(f"{self._name} throttles this mount for {whole} more seconds", retry_after_seconds=whole)
        await clock.get().sleep(max(0.0, seconds))

    async def _send_once(self, method: str, address: str, value: Any) -> Reply:
        connection = self._session.connection
        headers = {"Authorization": f"Bearer {await connection.tokens.get(self._session.ctx, self._audience)}"}
        reply = await connection.clients.call(method, address, value=value, headers=headers)
        if reply.status == 401:
            connection.tokens.forget(self._audience)
        elif is_throttled(reply):
            connection.throttled_until[self._name] = _now_seconds() + _asked_pause(reply)
        return reply


def fault_of(reply: Reply) -> Fault:
    """Return the error in a response; an empty one if there is none."""
    if not reply.is_success:
        with suppress(Unavailable):
            return reply.read(_Failure).error
    return Fault()


def is_missing(reply: Reply) -> bool:
    """Tell whether Azure reports that an object does not exist. The 404 of a proxy does not count."""
    return reply.status == 404 and bool(fault_of(reply).code)


def literal(text: str) -> str:
    """Return text as a string in an OData filter."""
    return "'" + text.replace("'", "''") + "'"


def _asked_pause(reply: Reply) -> float:
    return min(retry_after(reply), THROTTLED_SECONDS_MAX)


def _now_seconds() -> float:
    return clock.get().now()
