"""The calls to Okta: its Authentication API, and the groups of a user.

A login at Okta is a *transaction*. `authenticate` begins it, and each response has its next state, which may demand a second
*factor*: a one-time code, or a *push* that the user confirms in an app.

A password or a code is sent again only after a 429, because Okta counts each attempt towards its lockout. Links in
responses are not followed.

Source: Okta's API references "Authentication", "Users" and "Rate limits".
"""

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Annotated, Any, ClassVar, Final
from urllib.parse import urlencode

from msgspec import Meta, Struct, field

from conclave.sdk import InvalidCredentials, InvalidRequest, Unavailable
from conclave.sdk.auth.provider_health import ProviderHealth
from conclave.sdk.connectors.http_client import REASON_CHARACTERS_MAX, HttpClient, Reply
from conclave.sdk.connectors.paging import linked_pages
from conclave.sdk.connectors.retries import is_throttled, is_transient, reset_after, retry_after, with_retries
from conclave.sdk.errors import TooManyRequests

FAILED: Final = "okta authentication failed"
PAUSE_SECONDS_MAX: Final = 60.0
"""The window of Okta's rate limits."""
_NO_RESPONSE: Final = "Okta gave no valid response; the server's log has the reason"
_INVALID_TOKEN: Final = "E0000011"  # noqa: S105  (an error code)
_REJECTED_STATUSES: Final = frozenset({400, 401, 403})
"""The statuses with which Okta rejects a password or a second factor."""

_Id = Annotated[str, Meta(pattern=r"\A[A-Za-z0-9_-]{1,255}\Z")]
"""Ids become parts of paths."""


class _Challenge(Struct, rename="camel"):
    correct_answer: Annotated[int, Meta(ge=0, le=999_999)] | None = None


class _FactorParts(Struct):
    challenge: _Challenge | None = None


class Factor(Struct, rename="camel"):
    """A second factor of a user."""

    id: _Id | None = None  # A factor that the user has yet to enroll has none.
    factor_type: str = ""
    provider: str = ""
    parts: _FactorParts = field(default_factory=_FactorParts, name="_embedded")


class _UserProfile(Struct):
    login: Annotated[str, Meta(max_length=255)] = ""


class _User(Struct):
    id: _Id
    profile: _UserProfile = field(default_factory=_UserProfile)


class _Parts(Struct):
    user: _User | None = None
    # Okta's reference has the single factor of a push in `factors`, but Okta's own clients read `factor`. Both are accepted.
    factors: list[Factor] | Factor = []
    factor: Factor | None = None


class Transaction(Struct, rename="camel"):
    """The state of one login at Okta."""

    status: str
    state_token: str = ""
    factor_result: str = ""
    parts: _Parts = field(default_factory=_Parts, name="_embedded")
    links: dict[str, Any] = field(default_factory=dict, name="_links")

    @property
    def login(self) -> str:
        """Okta's own name for the user; empty if this state does not have it."""
        return "" if self.parts.user is None else self.parts.user.profile.login

    @property
    def factors(self) -> list[Factor]:
        """The factors that the user may choose, or the one that Okta is checking."""
        found = self.parts.factor or self.parts.factors
        return found if isinstance(found, list) else [found]

    @property
    def number(self) -> int | None:
        """The number that the user must tap, if the push has such a challenge."""
        return next((each.parts.challenge.correct_answer for each in self.factors if each.parts.challenge), None)


class _Profile(Struct):
    name: Annotated[str, Meta(max_length=1024)]


class _Group(Struct):
    profile: _Profile


class _Error(Struct, rename="camel"):
    error_code: str = ""
    error_summary: str = ""


class OktaApi:
    """The calls of one login.

    Each raises `Unavailable` if Okta gives no valid response, and `TooManyRequests` at a rate limit.

    Args:
        forwarded_for: the client's `X-Forwarded-For`, which Okta shows as the origin of a push.
    """

    PROVIDER: ClassVar[str] = "Okta"

    def __init__(
        self, client: HttpClient, health: ProviderHealth, api_token: str, forwarded_for: Sequence[str]
    ) -> None:
        self._client = client
        self._health = health
        self._headers = {"Accept": "application/json", "User-Agent": "conclave"}
        if api_token:
            self._headers["Authorization"] = f"SSWS {api_token}"
        origin = ", ".join(forwarded_for).strip()
        self._origin: dict[str, str] = {}
        if origin and origin.isascii() and origin.isprintable():
            self._origin["X-Forwarded-For"] = origin

    async def authenticate(self, username: str, password: str) -> Transaction:
        """Begin a login.

        Raises:
            InvalidCredentials: Okta rejects the name or the password.
        """
        body = {"username": username, "password": password, "options": {"warnBeforePasswordExpired": True}}
        with self._watching():
            reply = await self._call("POST", "/authn", body, is_idempotent=False)
            if reply.status == 401 and reply.read(_Error).error_code == _INVALID_TOKEN:
                raise Unavailable("Okta rejects the api_token")
            if reply.status not in _REJECTED_STATUSES:
                return _successful(reply, "a login").read(Transaction)
        raise InvalidCredentials(FAILED)

    async def verify(self, transaction: Transaction, factor: Factor, code: str = "") -> Transaction:
        """Check a one-time code. Without one, the first call sends a push, and further calls return its state.

        Raises:
            InvalidRequest: Okta rejects the code, or has ended the login.
        """
        body = {"stateToken": transaction.state_token} | ({"passCode": code} if code else {})
        with self._watching():
            path = f"/authn/factors/{factor.id}/verify"
            reply = await self._call("POST", path, body, self._origin, is_idempotent=not code)
            if reply.status not in _REJECTED_STATUSES:
                return _successful(reply, "a second factor").read(Transaction)
        raise InvalidRequest(f"{FAILED}: {'the one-time code' if code else 'the push'} is not valid, or has expired")

    async def skip(self, transaction: Transaction) -> Transaction:
        """Decline to change a password that expires soon, and return the login's next state."""
        with self._watching():
            reply = await self._call("POST", "/authn/skip", {"stateToken": transaction.state_token})
            return _successful(reply, "a skipped change of the password").read(Transaction)

    async def groups(self, transaction: Transaction) -> list[str]:
        """Return the names of the groups of a login's user."""
        user = transaction.parts.user

        async def get(position: dict[str, str]) -> Reply:
            if user is None:
                raise Unavailable("Okta's response to a login names no user")
            path = f"/users/{user.id}/groups" + (f"?{urlencode(position)}" if position else "")
            return _successful(await self._call("GET", path, None), "a read of groups with the api_token")

        with self._watching():
            return [each.profile.name for each in await linked_pages(get, list[_Group], "after", "groups")]

    @contextmanager
    def _watching(self) -> Iterator[None]:
        """Log the reason of a failure, and hide it from the client, which is not authenticated yet."""
        try:
            with self._health.watching(self.PROVIDER):
                yield
        except Unavailable:
            raise Unavailable(_NO_RESPONSE) from None

    async def _call(
        self, method: str, path: str, body: Any, headers: dict[str, str] | None = None, *, is_idempotent: bool = True
    ) -> Reply:
        sent = self._headers | (headers or {})
        reply = await with_retries(
            lambda: self._client.call(method, f"/api/v1{path}", body, headers=sent),
            when=is_transient if is_idempotent else is_throttled,
            pause=_pause,
            is_idempotent=is_idempotent,
        )
        if is_throttled(reply):
            seconds = max(1, math.ceil(min(_pause(reply), PAUSE_SECONDS_MAX)))
            message = f"Okta's rate limit is exceeded; try again in {seconds} seconds"
            raise TooManyRequests(message, headers={"Retry-After": str(seconds)})
        return reply


def _successful(reply: Reply, what: str) -> Reply:
    if reply.status != 200:
        error = _Error()
        with suppress(Unavailable):  # A proxy's response has another form.
            error = reply.read(_Error)
        reason = f"{reply.status} {error.error_code} {error.error_summary}".strip()
        raise Unavailable(f"Okta responds to {what} with {reason[:REASON_CHARACTERS_MAX]}")
    return reply


def _pause(reply: Reply) -> float:
    """Return the seconds that Okta asks to wait before the next call."""
    retry_seconds = retry_after(reply)
    reset_seconds = reset_after(reply, "x-rate-limit-reset") if is_throttled(reply) else 0.0
    return max(retry_seconds, reset_seconds)
