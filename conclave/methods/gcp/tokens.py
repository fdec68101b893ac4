"""Verifies the JWT with which a client logs in: its signature and its claims. There are two kinds of such tokens.

Google signs the identity of an instance, with keys that are cached. A service account signs its own token, with a key that
is fetched at each login, so that a deleted key stops working at once. Only Google's signature proves an instance.

Source: Google's pages "Verify VM identity" and "Service account credentials".
"""

import asyncio
from contextlib import suppress
from http import HTTPStatus
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from conclave.methods.gcp.roles import GCE, JWT_SECONDS_MAX, Role
from conclave.providers.google.api import Access, Google
from conclave.providers.google.credentials import ACCOUNT_ID
from conclave.sdk import InvalidRequest, MountContext, Unavailable
from conclave.sdk.connectors.deadlines import within
from conclave.sdk.connectors.http_client import Reply
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.jwt import (
    CLOCK_SECONDS,
    BadToken,
    Claims,
    Leeways,
    audiences,
    check_times,
    read_public_key,
    read_token,
    verified_claims,
)

ISSUERS: Final = ("https://accounts.google.com", "accounts.google.com")
KEYS_SECONDS_MAX: Final = 600
"""Age at which Google's keys are refreshed."""
OUTAGE_SECONDS_MAX: Final = 86_400
"""Age up to which they are used if that fails."""
REFRESH_SECONDS_MAX: Final = 2
"""How long one login with a known key waits for the refresh."""
PAUSE_SECONDS: Final = 2
"""After a fetch of Google's keys, even a failed one, none follows for this long, so that strangers cannot cause many."""
_Name = Annotated[str, Meta(pattern=r"\A[a-z0-9][a-z0-9.:-]{0,127}\Z")]


class Instance(Struct, frozen=True):
    """The claim `google.compute_engine`."""

    project_id: _Name
    zone: _Name
    instance_id: _Name
    instance_name: _Name
    project_number: int = 0
    instance_creation_timestamp: int = 0


class Proof(Struct, frozen=True):
    """What a token has proven; the login keeps it for renewals. `account` is an email address or a unique id."""

    role: str
    account: str
    instance: Instance | None = None

    def text(self) -> str:
        """Return it as the evidence of a login."""
        return msgspec.json.encode(self).decode()


class _Google(Struct):
    compute_engine: Instance | None = None


class _GoogleKeys:
    """The certificates with which Google signs, by the ids of their keys.

    It is a resource of the mount (`MountContext.resource`), so it lasts between logins. That is why it takes settings that it
    does not use, and has `aclose`. Other endpoints in the settings give a new, empty instance.
    """

    def __init__(self, _: Access) -> None:
        self._lock = asyncio.Lock()
        self._certificates: dict[str, str] = {}
        self._fetched_ns = self._tried_ns = self._failed_ns = 0
        self._failure_messages: tuple[str, ...] = ()

    async def find(self, google: Google, key_id: str, now_ns: int) -> str | None:
        """Return the certificate of a key; None if Google does not publish it.

        For an unknown key, or if the cache is too old, the login waits for a fetch, and fails if that fails. If a refresh is
        only due, one login tries it briefly, and falls back to the cached key. `_fetched_ns` is the time of the last
        successful fetch, `_failed_ns` that of the last failed one, and `_tried_ns` that of the last attempt.
        """
        if key_id not in self._certificates or now_ns - self._fetched_ns > OUTAGE_SECONDS_MAX * NANOSECONDS:
            await self._fetch(google, now_ns)
        elif now_ns - self._tried_ns > KEYS_SECONDS_MAX * NANOSECONDS and not self._lock.locked():
            with suppress(Unavailable), within(REFRESH_SECONDS_MAX):
                await self._fetch(google, now_ns)
        return self._certificates.get(key_id)

    async def _fetch(self, google: Google, now_ns: int) -> None:
        async with self._lock:
            if now_ns - self._fetched_ns <= PAUSE_SECONDS * NANOSECONDS:
                return
            if now_ns - self._failed_ns <= PAUSE_SECONDS * NANOSECONDS:
                # The login shares the last failure. Otherwise it would use keys that are too old, or call a new key invalid.
                raise Unavailable(*self._failure_messages)
            self._tried_ns = now_ns
            try:
                self._certificates = _certificates(await google.published("oauth2/v1/certs"))
            except Unavailable as error:
                self._failed_ns = now_ns
                self._failure_messages = tuple(error.messages)
                raise
            self._fetched_ns = now_ns

    async def aclose(self) -> None:
        """Nothing is open."""


async def proven(ctx: MountContext, google: Google, text: str, role_name: str, role: Role) -> Proof:
    """Check a token for a role. Its claims are checked first, because that needs no call.

    Raises:
        InvalidRequest: it is not valid.
        Unavailable: Google does not give its keys.
    """
    try:
        token = read_token(text)
        claims = token.unproven_claims
        key_id = token.header.kid or ""
        account = _checked_subject(claims, role_name, role, ctx.wall_ns / NANOSECONDS)
        is_from_google = role.type == GCE or claims.get("iss") in ISSUERS
        if is_from_google:
            keys = ctx.resource("keys", Access(endpoints=google.access.endpoints), _GoogleKeys)
            pem = await keys.find(google, key_id, ctx.now_ns)
        else:
            pem = await _account_certificate(google, account, key_id)
        if pem is None:
            raise InvalidRequest(f'unable to get public key "{key_id[:64]}" for JWT subject "{account}"')
        verified_claims(token, [read_public_key(pem)], ["RS256"])
        # A service account can put any claim into its own token, so the instance counts only with Google's signature.
        signed = msgspec.convert(claims.get("google") or {}, _Google) if is_from_google else _Google()
    except BadToken as error:
        raise InvalidRequest(f"invalid JWT: {error}") from None
    except msgspec.ValidationError:
        raise InvalidRequest("invalid JWT: its GCE metadata is malformed") from None
    except ValueError:
        raise Unavailable("Google publishes a certificate that cannot be read") from None
    return Proof(role_name, account, signed.compute_engine)


def _checked_subject(claims: Claims, role_name: str, role: Role, now_seconds: float) -> str:
    """Check the times and the audience, and return the subject."""
    expires = claims.get("exp")
    subject = claims.get("sub")
    audience = f"vault/{role_name}"
    if not isinstance(expires, int | float) or expires < now_seconds - CLOCK_SECONDS:
        raise InvalidRequest("JWT is expired or does not have proper 'exp' claim")
    if role.type != GCE and expires > now_seconds + role.max_jwt_exp:
        raise InvalidRequest(f"role requires that service account JWTs expire within {role.max_jwt_exp} seconds")
    if expires > now_seconds + JWT_SECONDS_MAX + CLOCK_SECONDS:
        raise InvalidRequest("JWT must expire in 60 minutes")
    # A token with neither "nbf" nor "iat" counts as valid from this long before its expiry.
    check_times(claims, Leeways(not_before=JWT_SECONDS_MAX), now_seconds)
    if not isinstance(subject, str) or not ACCOUNT_ID.fullmatch(subject):
        raise InvalidRequest("expected JWT to have 'sub' claim with service account id or email")
    claimed_audiences = audiences(claims)
    if not claimed_audiences or not all(each.endswith(audience) for each in claimed_audiences):
        raise InvalidRequest(f"the JWT claim 'aud' must end in \"{audience}\"")
    return subject


async def _account_certificate(google: Google, account: str, key_id: str) -> str | None:
    reply = await google.published(f"service_accounts/v1/metadata/x509/{account}")
    is_unknown = reply.status in (HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND)
    return None if is_unknown else _certificates(reply).get(key_id)


def _certificates(reply: Reply) -> dict[str, str]:
    if not reply.is_success:
        raise Unavailable(f"Google responds with {reply.status} {reply.reason} instead of its public keys")
    return reply.read(dict[str, str])
