"""Gets and caches the access tokens for Azure's services from Entra ID: with a client secret, or the node's managed identity.

A token is requested for the address that it is sent to, its *audience*. So if somebody configures another address, that
address never receives a token that is valid at Microsoft's own services.

`azure-identity` finds the managed identity, whose source differs between Azure's services. It is imported in a thread.

Source: Microsoft identity platform, "OAuth 2.0 client credentials flow".
"""

import asyncio
import logging
import time
from collections import defaultdict
from contextlib import suppress
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.extras import install_advice
from conclave.providers.azure.account import Account
from conclave.sdk.connectors.deadlines import clock, seconds_left, within
from conclave.sdk.connectors.http_client import HttpClients, Reply
from conclave.sdk.connectors.retries import ATTEMPTS_MAX, is_transient, with_retries
from conclave.sdk.engine import MountContext
from conclave.sdk.errors import InvalidRequest, Unavailable

MARGIN_SECONDS: Final = 300
"""A token is replaced this long before it expires. If that fails, it is used until `SPARE_SECONDS` before."""
SPARE_SECONDS: Final = 30
REFRESH_SECONDS_MAX: Final = 3
"""How long a call waits for a new token if it has a valid one."""
IDENTITY_SECONDS_MAX: Final = 3
"""Time limit for connecting to the source of a managed identity."""


class LoginRejected(Unavailable):
    """Entra ID rejects the account. No call can succeed, so all work of the mount waits."""


class _Granted(Struct):
    access_token: Annotated[str, Meta(pattern=r"^[!-~]+\Z")]
    expires_in: Annotated[int, Meta(ge=0, le=2**31)]


class _Refusal(Struct):
    error: Annotated[str, Meta(pattern=r"^[a-z_]{1,64}\Z")]
    error_codes: list[int] = []


class Tokens:
    """The cached tokens of one account."""

    def __init__(self, account: Account, clients: HttpClients) -> None:
        self._account = account
        self._clients = clients
        self._cached: dict[str, tuple[str, float]] = {}  # by audience: the token, and when it expires
        # By audience: held during a fetch, so that concurrent calls share one.
        self._fetching: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def get(self, ctx: MountContext, audience: str) -> str:
        """Return a token for the service at an address.

        Raises:
            InvalidRequest: the mount has no secret, and cannot use a managed identity.
            Unavailable: no token was issued.
        """
        # While another call is replacing the token, this one does not wait, but uses the old token as long as possible.
        is_being_replaced = self._fetching[audience].locked()
        if token := self._valid(audience, SPARE_SECONDS if is_being_replaced else MARGIN_SECONDS):
            return token
        if token := self._valid(audience, SPARE_SECONDS):
            # The token expires soon. Try briefly to replace it, and use it if that fails.
            with suppress(Unavailable), within(REFRESH_SECONDS_MAX):
                return await self._renewed(ctx, audience)
            return token
        return await self._renewed(ctx, audience)

    def forget(self, audience: str) -> None:
        """Drop a token that its service has rejected."""
        self._cached.pop(audience, None)

    def _valid(self, audience: str, seconds: int) -> str:
        """Return the cached token if it stays valid for this long; otherwise ""."""
        token, expires_at = self._cached.get(audience, ("", 0.0))
        return token if clock.get().now() + seconds < expires_at else ""

    async def _renewed(self, ctx: MountContext, audience: str) -> str:
        try:
            async with asyncio.timeout(seconds_left()), self._fetching[audience]:
                if not self._valid(audience, MARGIN_SECONDS):  # The previous owner of the lock may have fetched one.
                    granted = await self._fetch(ctx, f"{audience}/.default")
                    self._cached[audience] = granted.access_token, clock.get().now() + granted.expires_in
                token, _ = self._cached[audience]
                return token
        except TimeoutError:
            raise Unavailable("Entra ID does not respond within the request's time") from None

    async def _fetch(self, ctx: MountContext, scope: str) -> _Granted:
        account = self._account
        if not account.client_secret:
            if ctx.request.namespace:
                raise InvalidRequest("a mount in a namespace cannot use the node's managed identity: set client_secret")
            return await ctx.call(lambda: _of_managed_identity(account.client_id, scope))
        address = f"{account.cloud.authority}/{account.tenant_id}/oauth2/v2.0/token"
        form = {"client_id": account.client_id, "client_secret": account.client_secret, "scope": scope}
        form["grant_type"] = "client_credentials"
        reply = await with_retries(lambda: self._clients.call("POST", address, form=form), is_idempotent=True)
        if not reply.is_success:
            raise _refusal(reply)
        return reply.read(_Granted)


def _refusal(reply: Reply) -> Unavailable:
    """Return an error with the codes only, because the description may quote the request."""
    if is_transient(reply):
        return Unavailable(f"Entra ID issues no token: status {reply.status}")
    refusal = reply.read(_Refusal)
    codes = "".join(f", AADSTS{code}" for code in refusal.error_codes[:3])
    return LoginRejected(f"Entra ID rejects the mount's tenant_id, client_id or client_secret: {refusal.error}{codes}")


def _of_managed_identity(client_id: str, scope: str) -> _Granted:
    try:
        from azure.identity import ManagedIdentityCredential  # noqa: PLC0415
    except ImportError:
        raise InvalidRequest(
            f"a managed identity needs the library azure-identity; set client_secret, or {install_advice('azure')}"
        ) from None
    for name in ("azure", "msal"):
        logging.getLogger(name).setLevel(logging.CRITICAL)  # they would log every request
    try:
        with ManagedIdentityCredential(
            client_id=client_id or None,
            connection_timeout=IDENTITY_SECONDS_MAX,
            read_timeout=max(IDENTITY_SECONDS_MAX, seconds_left() / 2),
            retry_total=ATTEMPTS_MAX - 1,
            retry_connect=1,
            retry_read=1,
        ) as credential:
            token = credential.get_token(scope)
    except Exception as error:  # noqa: BLE001  # the edge of a library, whose messages may quote a response
        raise Unavailable(
            f"client_secret is not set, and the node's managed identity gives no token ({type(error).__name__})"
        ) from None
    return _Granted(token.token, int(token.expires_on - time.time()))
