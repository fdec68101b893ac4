"""Authorized calls to Google's APIs.

    account = await Google(ctx, access).get("iam", f"v1/{name}", ServiceAccount)

`Google` adds the mount's access token to each call. It gets that token with the key of a service account from the mount's
configuration: it signs a JWT, the *assertion*, and exchanges that at the *token address*. Without a key, it uses the node's
*default credentials*, which Google's library finds in the node's environment.

Rules it enforces:

* A call goes to the service's own host, or to the mount's `custom_endpoint`. Paths are percent-encoded.
* Throttled calls are repeated until the deadline, and failed ones a few times if they are idempotent.
* Google can respond with 403 for a new or a deleted object. So a 403 alone never proves that an object is gone.
* A mount in a namespace never uses the node's default credentials.

Source: Google's pages "Retry failed requests" and "Access change propagation" of IAM; AIP-193 (errors); RFC 7523.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Annotated, Any, Final
from urllib.parse import quote, urlencode

from msgspec import Meta, Struct

from conclave.providers.google.credentials import CLOUD_SCOPE, TOKEN_ADDRESS, Credentials, default_login, library
from conclave.sdk.connectors.deadlines import clock
from conclave.sdk.connectors.http_client import REASON_CHARACTERS_MAX, HttpClients, Reply
from conclave.sdk.connectors.retries import UNTIL_DEADLINE, is_transient, with_retries
from conclave.sdk.engine import MountContext
from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.sdk.formats import NANOSECONDS

Bearer = Annotated[str, Meta(pattern=r"\A[!-~]+\Z")]  # a token that is safe in a header: only visible ASCII

TARGET: Final = "google"
"""The name of the external system for leases and tasks. Those with this target wait while Google is unreachable."""
SETTLE_SECONDS: Final = 600
"""How long a change may be invisible. Google names 60 seconds for accounts and keys, and 7 minutes for policies."""
LAG_SECONDS: Final = 50
"""How long a call waits for Google to show a new object. A wrong name looks the same as such a delay, so the limit is below
the 60 seconds that Vault's clients wait for the error."""
ATTEMPTS_MAX: Final = 6
"""The limit of attempts after server errors and broken connections."""
ACCOUNT_PAGES_MAX: Final = 100
TOKEN_MARGIN_SECONDS: Final = 300
"""An access token is replaced this long before it expires."""
DEFAULT_TOKEN_SECONDS: Final = 120
"""How long a token of the default credentials is used. One that the platform shares may have only minutes left."""
_HOSTS: Final = {"api": "www", "crm": "cloudresourcemanager"}
"""The services whose host under googleapis.com differs from their key in `custom_endpoint`."""
_ASSERTION_SECONDS: Final = 3600
_RATE_LIMIT: Final = re.compile(rb'"(rateLimitExceeded|userRateLimitExceeded)"')
"""The reasons with which Compute Engine and BigQuery throttle; their status is 403."""
_MISCONFIGURED: Final = re.compile(
    rb"SERVICE_DISABLED|ACCESS_TOKEN_SCOPE_INSUFFICIENT|SECURITY_POLICY_VIOLATED|constraints/"
)
"""The reasons of a 403 that has nothing to do with a missing object."""


class Access(Struct, frozen=True, array_like=True):
    """How a mount reaches Google. New fields go last, with defaults.

    Attributes:
        credentials: None for the node's default credentials.
        endpoints: `custom_endpoint`, as it was written.
        previous: the key before a rotation; it is used until Google accepts the new one.
        is_generated: whether `credentials` come from a rotation, so that nobody else has them.
    """

    credentials: Credentials | None = None
    endpoints: dict[str, str] = {}
    previous: Credentials | None = None
    is_generated: bool = False

    def address(self, service: str) -> str:
        """Return the address of a service, without a slash at its end."""
        custom = self.endpoints.get(service)
        if not custom:
            return f"https://{_HOSTS.get(service, service)}.googleapis.com"
        address = (custom if "://" in custom else f"https://{custom}").rstrip("/")
        return address.removesuffix("/compute/v1")  # Vault's endpoint of Compute Engine includes it.

    def token_address(self, credentials: Credentials | None) -> str:
        """Return the address that grants access tokens for a key."""
        if credentials and credentials.token_uri and "oauth2" not in self.endpoints:
            return credentials.token_uri
        return f"{self.address('oauth2')}/token"

    @property
    def own_names(self) -> tuple[str, ...]:
        """The email address and the id of the account in `credentials`."""
        return (self.credentials.client_email, self.credentials.client_id) if self.credentials else ()

    @property
    def token_uri(self) -> str:
        """The `token_uri` to put into new keys: that of the mount's own key, or else Google's public address.

        It is never the mount's custom endpoint, which may be reachable only from this server.
        """
        configured = self.credentials.token_uri if self.credentials else ""
        # `token_address(None)` is the address from `custom_endpoint`, if that has the service oauth2.
        return TOKEN_ADDRESS if configured in ("", self.token_address(None)) else configured


class ServiceAccount(Struct, frozen=True, rename="camel"):
    """A service account, as IAM returns it."""

    email: str
    unique_id: str
    project_id: str
    disabled: bool = False


class _Accounts(Struct, rename="camel"):
    accounts: list[ServiceAccount] = []
    next_page_token: str = ""


class AccessToken(Struct, frozen=True):
    """The response of the token address."""

    access_token: Bearer
    expires_in: Annotated[int, Meta(gt=0, le=86_400)] = 3600


class Rejected(InvalidRequest):
    """Google has rejected a call, so the call had no effect."""

    status = 0


class _Nothing(Struct, frozen=True):
    """The settings of the mount's connections for `ctx.resource`; they need none."""


class SharedToken:
    """The access token of a mount; simultaneous requests share it."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._text = ""
        self.expires_ns = 0
        # The account of the node's default credentials; None until their first use.
        self.default_account: str | None = None

    async def current(self, now_ns: int, fetch: Callable[[], Awaitable[tuple[str, int]]]) -> str:
        """Return the token. `fetch` gives a new one, and the seconds for which to use it."""
        async with self._lock:
            if now_ns >= self.expires_ns:
                self._text, seconds = await fetch()
                self.expires_ns = now_ns + seconds * NANOSECONDS
            return self._text

    async def aclose(self) -> None:
        """Do nothing: each resource of a mount must have this method, but a token has nothing to close."""


def is_temporary(reply: Reply) -> bool:
    """Tell whether a call was throttled, or has failed on Google's side."""
    return is_transient(reply) or (reply.status == HTTPStatus.FORBIDDEN and bool(_RATE_LIMIT.search(reply.body)))


def is_temporary_or_missing(reply: Reply) -> bool:
    """Tell whether a call for a new object may succeed later."""
    is_hidden = reply.status == HTTPStatus.FORBIDDEN and not _MISCONFIGURED.search(reply.body)
    return is_temporary(reply) or is_hidden or reply.status == HTTPStatus.NOT_FOUND


def lagging(
    seconds: float = LAG_SECONDS, when: Callable[[Reply], bool] = is_temporary_or_missing
) -> Callable[[Reply], bool]:
    """Return the `repeats` of a call for a new object, which Google may not show yet.

    The call is then repeated after temporary failures, and during the next `seconds` also after the responses that `when`
    selects: by default a 404, or a 403 that may mean the same.
    """
    ends_at = clock.get().now() + seconds

    def repeats(reply: Reply) -> bool:
        if is_temporary(reply):
            return True
        return when(reply) and clock.get().now() < ends_at

    return repeats


async def repeated(
    send: Callable[[], Awaitable[Reply]], repeats: Callable[[Reply], bool] = is_temporary, *, is_idempotent: bool = True
) -> Reply:
    """Return the last response of a call.

    `repeats` selects the responses after which the call is sent again. After a status below 500, such as throttling, that
    goes on until the deadline. After a server error, only an idempotent call is repeated, up to `ATTEMPTS_MAX` attempts.
    """

    async def despite_failures() -> Reply:
        return await with_retries(
            send,
            when=lambda reply: reply.status >= 500 and repeats(reply),
            attempts_max=ATTEMPTS_MAX,
            is_idempotent=True,
        )

    return await with_retries(
        despite_failures if is_idempotent else send,
        when=lambda reply: reply.status < 500 and repeats(reply),
        attempts_max=UNTIL_DEADLINE,
    )


def assertion_claims(account: str, scopes: Sequence[str], wall_ns: int, subject: str = "") -> dict[str, Any]:
    """Return the claims that request an access token. The audience is the same for all addresses of the service."""
    now_seconds = wall_ns // NANOSECONDS
    times = {"iat": now_seconds, "exp": now_seconds + _ASSERTION_SECONDS}
    return {
        "iss": account,
        "aud": TOKEN_ADDRESS,
        "scope": " ".join(scopes),
        **times,
        **({"sub": subject} if subject else {}),
    }


async def exchange_assertion(
    clients: HttpClients, address: str, assertion: str, is_awaited: Callable[[], bool] = lambda: False
) -> AccessToken:
    """Get an access token for signed claims, or raise `Rejected`.

    Google responds with `invalid_grant` while it does not know a new key yet. As long as `is_awaited()` is true, that
    response is taken for such a delay, and the call is repeated for up to `LAG_SECONDS`.
    """
    form = {"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer", "assertion": assertion}

    def is_late(reply: Reply) -> bool:
        return b"invalid_grant" in reply.body and is_awaited()

    reply = await repeated(lambda: clients.call("POST", address, form=form), lagging(when=is_late))
    return result(_without(reply, assertion), AccessToken, is_late=is_late(reply))


class Google:
    """The calls of one request or task.

    Its methods raise `Unavailable` if Google is unreachable, keeps failing, or rejects the mount's credentials.
    """

    def __init__(self, ctx: MountContext, access: Access) -> None:
        self.access = access
        self.ctx = ctx
        # These two belong to the mount, and outlive this request. The token is replaced when `access` changes.
        self._clients = ctx.resource("google", _Nothing(), lambda _: HttpClients())
        self._token = ctx.resource("google token", access, lambda _: SharedToken())

    async def get[T](self, service: str, path: str, as_type: type[T], query: Mapping[str, str] | None = None) -> T:
        """Return an object, or raise `Rejected`."""
        return result(await self.call("GET", service, path, query=query), as_type)

    async def delete(self, service: str, path: str) -> bool:
        """Delete an object, or raise `Rejected`; return False if Google does not know it."""
        reply = await self.call("DELETE", service, path)
        if reply.status != HTTPStatus.NOT_FOUND:
            result(reply, dict)
        return reply.is_success

    async def lacks_account(self, name: str) -> bool:
        """Tell whether Google confirms that the account with a resource name is gone; False if the mount may not ask."""
        reply = await self.call("GET", "iam", f"v1/{name}")
        if reply.status != HTTPStatus.FORBIDDEN:
            return reply.status == HTTPStatus.NOT_FOUND
        # A 403 can mean a deleted account, or a missing permission. Only a complete list of the project's accounts that
        # lacks this one proves that it is gone.
        parent, _, wanted = name.rpartition("/")
        query = {"pageSize": "100"}
        for _ in range(ACCOUNT_PAGES_MAX):
            try:
                page = await self.get("iam", f"v1/{parent}", _Accounts, query)
            except Rejected:
                return False
            if any(wanted.lower() in (each.email.lower(), each.unique_id) for each in page.accounts):
                return False
            if not page.next_page_token:
                return True
            query["pageToken"] = page.next_page_token
        return False

    async def call(
        self,
        method: str,
        service: str,
        path: str | list[str],
        value: Any = None,
        *,
        query: Mapping[str, str] | None = None,
        verb: str = "",
        headers: Mapping[str, str] | None = None,
        repeats: Callable[[Reply], bool] = is_temporary,
        is_idempotent: bool = True,
    ) -> Reply:
        """Send a request with the mount's token, and return the last response.

        Args:
            service: "iam" for iam.googleapis.com; also its key in `custom_endpoint`.
            path: without a leading slash, and not encoded; or its segments, which may then contain slashes.
            value: the body.
            verb: a custom method, which follows the path after a colon.
            repeats: whether to try again after a response.
            is_idempotent: False if the call must not be repeated after it may have had an effect.
        """
        address = self._address(service, path)
        if verb:
            address += f":{verb}"
        if query:
            address += f"?{urlencode(query)}"

        async def send() -> Reply:
            token = await self.token()
            sent = {**(headers or {}), "Authorization": f"Bearer {token}"}
            reply = await self._clients.call(method, address, value=value, headers=sent)
            if reply.status == HTTPStatus.UNAUTHORIZED:
                self._token.expires_ns = 0  # The next call fetches a new token.
            return _without(reply, token)

        return await repeated(send, repeats, is_idempotent=is_idempotent)

    async def published(self, path: str) -> Reply:
        """Read a public document of www.googleapis.com, without a token."""
        return await with_retries(lambda: self._clients.call("GET", self._address("api", path)), is_idempotent=True)

    async def token(self) -> str:
        """Return the mount's access token.

        Raises:
            InvalidRequest: the mount has no credentials, and cannot use the node's.
        """
        return await self._token.current(self.ctx.now_ns, self._new_token)

    async def own_names(self) -> tuple[str, ...]:
        """Return the names of the service account that the mount acts as; only "" if it has no credentials.

        Raises:
            Unavailable: the node's default credentials do not work, so their account is unknown.
        """
        if self.access.credentials:
            return self.access.own_names
        if self._token.default_account is None:
            with suppress(InvalidRequest):  # The mount cannot use the node's credentials.
                await self.token()  # Fetching a token sets `default_account`.
        return (self._token.default_account or "",)

    async def exchange(
        self,
        key: Credentials,
        scopes: Sequence[str],
        *,
        is_new: bool = False,
        is_stored: Callable[[], bool] = lambda: True,
    ) -> AccessToken:
        """Get an access token with a key, or raise `Rejected`.

        Args:
            is_new: Google may not know the key yet, so its rejection is retried for a while.
            is_stored: tells whether the mount still has the key. Once a rotation has replaced it, the retries end.
        """
        if not key.private_key:
            raise InvalidRequest("the credentials in config have no usable key")
        assertion = await self.ctx.call(
            partial(key.signed, assertion_claims(key.client_email, scopes, self.ctx.wall_ns))
        )
        return await exchange_assertion(
            self._clients, self.access.token_address(key), assertion, lambda: is_new and is_stored()
        )

    async def _new_token(self) -> tuple[str, int]:
        """Return a token, and the seconds for which to use it."""
        if self.access.credentials is None:
            if self.ctx.request.namespace:
                raise InvalidRequest(
                    "in a namespace, the node's credentials cannot be used: write credentials to config"
                )
            token, account = await self.ctx.call(lambda: default_login(library("credentials", "gcp"), [CLOUD_SCOPE]))
            self._token.default_account = account
            return token, DEFAULT_TOKEN_SECONDS
        for key in filter(None, (self.access.credentials, self.access.previous)):
            try:
                granted = await self.exchange(key, [CLOUD_SCOPE])
            except Rejected as error:
                reason = str(error)
            else:
                return granted.access_token, granted.expires_in - TOKEN_MARGIN_SECONDS
        raise Unavailable(f"the mount's credentials do not work: {reason}")

    def _address(self, service: str, path: str | list[str]) -> str:
        segments = path.split("/") if isinstance(path, str) else path
        if {".", "..", ""}.intersection(segments):
            raise InvalidRequest("the name of a resource has an empty part, or one that consists of dots")
        return "/".join([self.access.address(service), *(quote(each, safe="@") for each in segments)])


def result[T](reply: Reply, as_type: type[T], *, is_late: bool = False) -> T:
    """Return the body of a successful response.

    Args:
        is_late: whether a failure means that Google does not show a new object yet.

    Raises:
        Rejected: Google has rejected the call.
        Unavailable: it may succeed later, or the body is not of that type.
    """
    if reply.is_success:
        return reply.read(as_type)
    text = f"Google responds with {reply.status} {reply.reason}{_message(reply)}"
    if is_temporary(reply) or reply.status == HTTPStatus.UNAUTHORIZED or not 400 <= reply.status < 500:
        raise Unavailable(text)
    if is_late:
        raise Unavailable(f"{text}; Google may need a minute to show a change, so try again")
    error = Rejected(text)
    error.status = reply.status
    raise error


def _message(reply: Reply) -> str:
    try:
        body = reply.read(dict)
    except Unavailable:
        return ""
    error = body.get("error")
    said = error.get("message") if isinstance(error, dict) else body.get("error_description") or error
    return f": {str(said)[:REASON_CHARACTERS_MAX]}" if said else ""


def _without(reply: Reply, secret: str) -> Reply:
    """Remove a secret that an error quotes."""
    if reply.is_success:
        return reply
    return Reply(reply.status, reply.reason, reply.body.replace(secret.encode(), b"[secret]"), reply.headers)
