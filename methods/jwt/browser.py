"""Login through a browser: the authorization code flow of OpenID Connect, with PKCE.

A login begins with the address of the provider's login page (`page_address`). The browser returns with a code, which is
exchanged for an ID token (`exchanged`). The server keeps nothing in between: the `state` in the address is an encrypted
record of the login, so any node can finish it. The method itself ensures that each `state` is used once.

Source: OpenID Connect Core 1.0, section 3.1; RFC 7636 (PKCE).
"""

import hashlib
from base64 import b64encode, urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Struct

from conclave.core.errors import InvalidRequest, Unavailable
from conclave.core.http_calls import refused
from conclave.core.signed_tokens import BadToken, Leeways, audiences, check_audience, check_times
from conclave.methods.jwt.provider import Provider
from conclave.methods.jwt.roles import Role
from conclave.methods.jwt.settings import Config

LOGIN_SECONDS_MAX: Final = 600
"""Time limit for the login at the provider."""
ADDRESS_CHARACTERS_MAX: Final = 1024
NONCE_CHARACTERS_MAX: Final = 256
_NONCE_BYTES: Final = 12


class BegunLogin(Struct, frozen=True, array_like=True):
    """A login in progress: the content of a `state`. New fields come last, with defaults.

    Attributes:
        secret: 32 random bytes; the nonce and the code verifier are derived from them.
        role: the role's name.
        redirect_uri: address to which the browser returns.
        client_nonce: the client must send it again at the end; may be empty.
        expires_seconds: expiration time in seconds since 1970.
    """

    secret: bytes
    role: str
    redirect_uri: str
    client_nonce: str
    expires_seconds: int

    @property
    def nonce(self) -> str:
        """The `nonce` that the ID token must contain."""
        return _text(hashlib.sha256(b"nonce" + self.secret).digest())

    @property
    def proof(self) -> str:
        """The code verifier of PKCE."""
        return _text(hashlib.sha256(b"proof" + self.secret).digest())

    @property
    def id(self) -> str:
        """An id that reveals nothing about the login."""
        return hashlib.sha256(b"id" + self.secret).hexdigest()

    def sealed(self, key: bytes, random_bytes: bytes) -> str:
        """Return the text of the `state`."""
        return _text(random_bytes + AESGCM(key).encrypt(random_bytes, msgspec.msgpack.encode(self), None))


def opened(state: str, key: bytes, now_seconds: float) -> BegunLogin | None:
    """Return the login in a `state`; None if that is invalid or expired."""
    try:
        sealed = urlsafe_b64decode(state + "=" * (-len(state) % 4))
        content = AESGCM(key).decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], None)
        begun = msgspec.msgpack.decode(content, type=BegunLogin)
    except (ValueError, InvalidTag):
        return None
    return begun if now_seconds < begun.expires_seconds else None


def page_address(endpoint: str, config: Config, role: Role, begun: BegunLogin, state: str) -> str:
    """Return the address of the provider's login page."""
    challenge = _text(hashlib.sha256(begun.proof.encode()).digest())
    query = {
        "client_id": config.client_id,
        "code_challenge": challenge,
        "code_challenge_method": "S256",
        "nonce": begun.nonce,
        "redirect_uri": begun.redirect_uri,
        "response_type": "code",
        "scope": " ".join(dict.fromkeys(["openid", *role.scopes])),
        "state": state,
    }
    if role.max_age_seconds:
        query["max_age"] = str(role.max_age_seconds)
    return f"{endpoint}{'&' if '?' in endpoint else '?'}{urlencode(query)}"


async def exchanged(provider: Provider, config: Config, begun: BegunLogin, code: str) -> Mapping[str, Any]:
    """Exchange a code for an ID token and an access token.

    Raises:
        InvalidRequest: the provider rejects the code.
        Unavailable: it cannot be reached.
    """
    endpoints = await provider.endpoints()
    form = {
        "grant_type": "authorization_code",
        "code": code,
        "redirect_uri": begun.redirect_uri,
        "code_verifier": begun.proof,
    }
    headers = {"Accept": "application/json"}
    ways = endpoints.token_endpoint_auth_methods_supported
    if "client_secret_post" in ways and "client_secret_basic" not in ways:
        form |= {"client_id": config.client_id, "client_secret": config.client_secret}
    else:
        login = f"{quote(config.client_id, safe='')}:{quote(config.client_secret, safe='')}"
        headers["Authorization"] = f"Basic {b64encode(login.encode()).decode()}"
    reply = await provider.call("POST", endpoints.token_endpoint, form=form, headers=headers)
    if not reply.is_success:
        raise refused(reply, "the identity provider rejects the code")
    answer = reply.json()
    if not isinstance(answer, dict) or not isinstance(answer.get("id_token"), str):
        raise Unavailable("the identity provider's answer has no ID token")
    return answer


async def user_information(provider: Provider, access_token: str, subject: str) -> Mapping[str, Any]:
    """Return the claims of the userinfo endpoint; none if the provider has no such endpoint.

    Raises:
        InvalidRequest: the claims belong to another user, or the provider refuses.
        Unavailable: it cannot be reached.
    """
    address = (await provider.endpoints()).userinfo_endpoint
    if not address or not access_token:
        return {}
    reply = await provider.call("GET", address, headers={"Authorization": f"Bearer {access_token}"})
    if not reply.is_success:
        raise refused(reply, "the identity provider refuses the request for user information")
    told = reply.json()
    if not isinstance(told, dict) or told.get("sub") != subject:
        raise InvalidRequest("the user information belongs to another user than the ID token")
    return told


def check_id_token(
    claims: Mapping[str, Any], config: Config, role: Role, begun: BegunLogin, issuer: str, now_seconds: float
) -> None:
    """Check the claims of an ID token after its signature.

    Raises:
        BadToken: it is for another client or another login, or expired.
    """
    if claims.get("iss") != issuer:
        raise BadToken("invalid issuer (iss) claim")
    if claims.get("nonce") != begun.nonce:
        raise BadToken("invalid nonce")
    heard = audiences(claims)
    check_audience(claims, role.bound_audiences or [config.client_id])
    authorized = claims.get("azp")
    if (len(heard) > 1 or authorized is not None or config.client_id not in heard) and authorized != config.client_id:
        raise BadToken("invalid authorized party (azp)")
    if "exp" not in claims:
        raise BadToken("missing expiration time (exp) claim")
    check_times(claims, Leeways(), now_seconds)
    if role.max_age_seconds:
        logged_in = claims.get("auth_time")
        if not isinstance(logged_in, (int, float)) or isinstance(logged_in, bool):
            raise BadToken("missing auth_time claim when max age was requested")
        check_times({"iat": logged_in, "exp": logged_in + role.max_age_seconds}, Leeways(), now_seconds)


def _text(content: bytes) -> str:
    return urlsafe_b64encode(content).decode().rstrip("=")
