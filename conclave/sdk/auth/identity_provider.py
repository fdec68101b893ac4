"""The client of an OpenID Connect or JWT identity provider: finds its endpoints, and verifies tokens with its public keys.

Keys are cached, so logins with a known key work while the provider is slow or down. If no cached key fits a signature, the
keys are fetched again. That happens at most once every `PAUSE_SECONDS`, and all waiting logins share the result. Keys that
the provider no longer publishes are dropped. Old keys are refreshed in the background.

Redirects are followed only for the public documents, and never from HTTPS to HTTP.

Source: OpenID Connect Discovery 1.0, section 4; RFC 7517 (key sets).
"""

import asyncio
import hashlib
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, Final, override
from urllib.parse import urljoin

import msgspec
from msgspec import Struct

from conclave.sdk.auth.provider_health import ProviderHealth
from conclave.sdk.connectors.deadlines import time_limit
from conclave.sdk.connectors.http_client import HttpClients, Reply
from conclave.sdk.connectors.resources import Copyable, Substitute
from conclave.sdk.connectors.retries import is_throttled, is_transient, with_retries
from conclave.sdk.errors import RequestError, Unavailable
from conclave.sdk.formats import shown_address
from conclave.sdk.jwt import BadToken, Claims, PublicKey, SignedToken, read_key_set, verified_claims

PAUSE_SECONDS: Final = 2.0
"""The least time between the starts of two fetches of the keys."""
KEYS_SECONDS_MAX: Final = 600.0
"""Age at which keys are refreshed."""
FETCH_SECONDS_MAX: Final = 55.0
"""Requests share a fetch, so it has its own deadline. Vault's clients wait 60 seconds."""
PUBLISHED_KEYS_MAX: Final = 256
"""Further entries of a key set are ignored, so that a huge one cannot block the event loop."""
REDIRECTS_MAX: Final = 5
DISCOVERY_PATH: Final = "/.well-known/openid-configuration"
KEY_SET: Final = "key set"
LOGIN_ENDPOINTS: Final = "login endpoints"
USERINFO: Final = "userinfo endpoint"
"""The parts of a provider in reports of its health."""


class ProviderSettings(Struct, frozen=True):
    """Where the keys of a provider are.

    Attributes:
        address: of the provider, or of its key set.
        authorities_pem: CA certificates for the provider; empty for those of the system.
        is_discovered: whether the address is the provider's, whose discovery document has the address of the key set.
        tolerated_extensions: OIDs of unknown critical extensions that its certificates may have.
        number: its position, from 1, if the mount has several key sets; otherwise 0.
        has_other_issuer: whether the discovery document may name another issuer than the address, as Entra ID's does.
    """

    address: str
    authorities_pem: str = ""
    is_discovered: bool = False
    tolerated_extensions: tuple[str, ...] = ()
    number: int = 0
    has_other_issuer: bool = False

    @property
    def key_set(self) -> str:
        """The name of its key set in reports of its health."""
        return f"{KEY_SET} {self.number}" if self.number else KEY_SET


class Discovered(Struct, frozen=True):
    """The discovery document."""

    issuer: str
    jwks_uri: str
    authorization_endpoint: str = ""
    token_endpoint: str = ""
    userinfo_endpoint: str = ""
    token_endpoint_auth_methods_supported: list[str] = []
    msgraph_host: str = ""  # Entra ID names the Microsoft Graph of its cloud.


class _KeySet(Struct):
    keys: list[dict[str, Any]]


class PublishedKeys(Substitute):
    """One version of a provider's keys.

    Only the leader has the `Provider`. A worker or a standby that prepares a login gets this in its place (`Provider.copy`).
    """

    entries: list[dict[str, Any]]

    def __post_init__(self) -> None:
        self.keys = read_key_set(self.entries)
        self.version = hashlib.sha256(msgspec.json.encode(self.entries)).digest()


class Provider(Copyable):
    """Connections to a provider, with its cached keys. All methods run on the event loop."""

    def __init__(self, settings: ProviderSettings, health: ProviderHealth | None = None) -> None:
        self._health = health
        self._settings = settings
        self._clients = HttpClients(settings.authorities_pem, settings.tolerated_extensions)
        self._discovered: Discovered | None = None
        self._published = PublishedKeys([])
        self._fetched_seconds = float("-inf")  # when the last fetch began, even a failed one
        self._fetching: asyncio.Task[RequestError | None] | None = None
        self.status = "valid"
        """"valid", or the error of the last attempt to fetch the keys."""
        self.issuer = ""
        """The issuer in the last discovery document; it stays known while the provider is down."""

    @property
    def keys(self) -> list[PublicKey]:
        """The cached keys. Old ones are refreshed in the background."""
        _version, published = self.copy()  # `copy` also starts the refresh.
        return published.keys

    @override
    def copy(self) -> tuple[bytes, PublishedKeys]:
        if self._published.keys and _now_seconds() - self._fetched_seconds > KEYS_SECONDS_MAX:
            self._start_fetch()
        return self._published.version, self._published

    async def newest_keys(self) -> list[PublicKey]:
        """Fetch the keys and return them.

        Raises:
            Unavailable: the provider cannot be reached, or its response is invalid.
        """
        fetching = self._start_fetch()
        # Unlike a plain `await`, this leaves the shared task running if the caller is cancelled.
        await asyncio.wait([fetching])
        if fetching.cancelled():  # by `aclose`
            raise Unavailable("the settings of the identity provider have just been changed; try again")
        error = fetching.result()
        if error is not None:
            raise Unavailable(*error.messages)
        return self._published.keys

    async def verified(self, token: SignedToken, algorithms: Sequence[str]) -> Claims:
        """Check the signature of a token, and return its claims. The keys are fetched if no cached one fits.

        Raises:
            BadToken: the provider has not signed it.
            Unavailable: as for `newest_keys`.
        """
        with suppress(BadToken):
            return verified_claims(token, fitting_keys(token, self.keys), algorithms)
        return verified_claims(token, fitting_keys(token, await self.newest_keys()), algorithms)

    async def endpoints(self) -> Discovered:
        """Return the discovery document, which stays known while the provider is down.

        Raises:
            Unavailable: as for `newest_keys`.
        """
        return self._discovered or await self._discover()

    async def login_page(self) -> str:
        """Return the address of the authorization endpoint; errors as for `newest_keys`."""
        # A cached discovery document says nothing about the provider's health, so only a real call is recorded.
        with self.watching(LOGIN_ENDPOINTS) if self._discovered is None else nullcontext():
            return (await self.endpoints()).authorization_endpoint

    async def call(self, method: str, address: str, **more: Any) -> Reply:
        """Send a request to one of the provider's endpoints; arguments as for `HttpClient.call`."""
        # An authorization code can be exchanged only once, so other requests than GET are retried only after throttling.
        is_read = method == "GET"
        return await with_retries(
            lambda: self._clients.call(method, address, **more),
            when=is_transient if is_read else is_throttled,
            is_idempotent=is_read,
        )

    def watching(self, part: str) -> AbstractContextManager[None]:
        """Record the result of a call in the mount's health. A provider that only tries a new configuration records none."""
        return nullcontext() if self._health is None else self._health.watching(part)

    async def aclose(self) -> None:
        """Close the connections."""
        if self._fetching is not None:
            self._fetching.cancel()
        await self._clients.aclose()

    def _start_fetch(self) -> asyncio.Task[RequestError | None]:
        if self._fetching is None:
            self._fetching = asyncio.get_running_loop().create_task(self._fetch())
        return self._fetching

    async def _fetch(self) -> RequestError | None:
        """Fetch the keys; return the error, or None."""
        try:
            await asyncio.sleep(self._fetched_seconds + PAUSE_SECONDS - _now_seconds())
            self._fetched_seconds = _now_seconds()
            with self.watching(self._settings.key_set):
                self._published = PublishedKeys((await self._key_set()).keys[:PUBLISHED_KEYS_MAX])
        except RequestError as error:
            self.status = ", ".join(error.messages)
            return error
        finally:
            self._fetching = None
        self.status = "valid"
        return None

    async def _key_set(self) -> _KeySet:
        try:
            async with time_limit(FETCH_SECONDS_MAX):
                if self._discovered and self.status != "valid":  # The last fetch failed: the key set may have moved.
                    with suppress(Unavailable):
                        await self._discover()
                address = (await self.endpoints()).jwks_uri if self._settings.is_discovered else self._settings.address
                return await self._document(address, _KeySet)
        except TimeoutError:
            raise Unavailable(f"{shown_address(self._settings.address)} does not respond in time") from None

    async def _discover(self) -> Discovered:
        address = self._settings.address
        found = await self._document(address.rstrip("/") + DISCOVERY_PATH, Discovered)
        if not self._settings.has_other_issuer and found.issuer.rstrip("/") != address.rstrip("/"):
            raise Unavailable(f'issuer did not match: expected "{shown_address(address)}", got "{found.issuer[:200]}"')
        self._discovered = found
        self.issuer = found.issuer
        return found

    async def _document[T](self, address: str, as_type: type[T]) -> T:
        target = address
        for _ in range(REDIRECTS_MAX + 1):
            reply = await self.call("GET", target)
            if reply.is_success:
                return reply.read(as_type)
            if reply.status not in (301, 302, 303, 307, 308) or not reply.headers.get("location"):
                raise Unavailable(f"{shown_address(target)[:300]}: {reply.status} {reply.reason}")
            target = _redirected(target, reply.headers["location"])
        raise Unavailable(f"{shown_address(address)} has more than {REDIRECTS_MAX} redirects")


def _redirected(address: str, location: str) -> str:
    with suppress(ValueError):
        target = urljoin(address, location)
        if target.lower().startswith("https:") or not address.lower().startswith("https:"):
            return target
    raise Unavailable(f"{shown_address(address)[:300]} redirects to an address that is invalid, or without HTTPS")


def fitting_keys(token: SignedToken, keys: Sequence[PublicKey]) -> list[PublicKey]:
    """Return the candidates for a token's signature: keys with its key id, or without any."""
    key_id = token.header.kid
    if not key_id:
        return list(keys)
    return [key for key in keys if not key.id or key.id == key_id]


def _now_seconds() -> float:
    return asyncio.get_running_loop().time()
