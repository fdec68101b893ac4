"""Login through a browser: the authorization code flow of OpenID Connect with PKCE, or its implicit flow.

A login begins with the address of the provider's login page (`page_address`). The browser returns with a code, which is
exchanged for an ID token (`exchanged`), or with the ID token itself. The server keeps nothing in between: the `state` in the
address is an encrypted record of the login, so any node can finish it. `method.py` records each used `state`, so that it
gives only one token.

Source: OpenID Connect Core 1.0, sections 3.1 and 3.2; RFC 7636 (PKCE).
"""

import hashlib
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import parse_qsl, quote, urlencode

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import Struct

from conclave.methods.jwt.roles import Role
from conclave.methods.jwt.settings import FORM_POST, Config
from conclave.sdk import Unavailable
from conclave.sdk.auth import redirect_uris
from conclave.sdk.auth.identity_provider import USERINFO, Provider
from conclave.sdk.connectors.deadlines import seconds_left, within
from conclave.sdk.connectors.http_client import rejected
from conclave.sdk.formats import base64_text
from conclave.sdk.jwt import BadToken, Leeways, audiences, check_audience, check_times

LOGIN_SECONDS_MAX: Final = 600
"""Time limit for the login at the provider."""
ADDRESS_CHARACTERS_MAX: Final = 1024
NONCE_CHARACTERS_MAX: Final = 256
_CIPHER_NONCE_BYTES: Final = 12
"""The nonce of AES-GCM at the start of a `state`. It has nothing to do with the nonces of the ID token and the client."""
_NAMESPACE: Final = ",ns="
"""A `state` may end with this text and the namespace, so that the client knows where to send the callback."""


class Returned(Struct, frozen=True, array_like=True):
    """What a browser brings back from the provider. It may be stored: new fields come last, with defaults."""

    code: str = ""
    id_token: str = ""
    problem: str = ""
    access_token: str = ""  # with `id_token`, if the code is already exchanged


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

    def sealed(self, key: bytes, random_bytes: bytes, namespace: str = "") -> str:
        """Return the text of the `state`. `random_bytes` is the cipher's nonce: 12 new bytes for each call."""
        state = _text(random_bytes + AESGCM(key).encrypt(random_bytes, msgspec.msgpack.encode(self), None))
        return state + _NAMESPACE + namespace if namespace else state


def opened(state: str, key: bytes, now_seconds: float) -> BegunLogin | None:
    """Return the login in a `state`; None if that is invalid or expired."""
    state = state.partition(_NAMESPACE)[0]
    try:
        sealed = base64_text.decode_url(state)
        content = AESGCM(key).decrypt(sealed[:_CIPHER_NONCE_BYTES], sealed[_CIPHER_NONCE_BYTES:], None)
        begun = msgspec.msgpack.decode(content, type=BegunLogin)
    except ValueError, InvalidTag:
        return None
    return begun if now_seconds < begun.expires_seconds else None


def allowed_redirect(address: str, config: Config, role: Role) -> tuple[str, str]:
    """Return the `redirect_uri` for the provider, empty if the role does not allow it, and the namespace for the `state`.

    With `namespace_in_state`, the namespace moves from the address into the `state`. For
    `https://host/callback?namespace=team`, the result is then ("https://host/callback", "team"), if the role allows the
    shorter address. Otherwise the address stays whole, and the namespace is "".
    """
    base, _, query = address.partition("?")
    pairs = parse_qsl(query, keep_blank_values=True)
    namespace = dict(pairs).get("namespace", "") if config.has_namespace_in_state else ""
    others = urlencode(sorted((name, value) for name, value in pairs if name != "namespace"))
    shortened = f"{base}?{others}" if others else base
    if namespace and redirect_uris.is_allowed(shortened, role.allowed_redirect_uris):
        return shortened, namespace
    if redirect_uris.is_allowed(address, role.allowed_redirect_uris):
        return address, ""
    return "", ""


def page_address(endpoint: str, config: Config, role: Role, begun: BegunLogin, state: str) -> str:
    """Return the address of the provider's login page."""
    query = {
        "client_id": config.client_id,
        "nonce": begun.nonce,
        "redirect_uri": begun.redirect_uri,
        "response_type": "id_token" if config.is_implicit else "code",
        "scope": " ".join(dict.fromkeys(["openid", *role.scopes])),
        "state": state,
    }
    if not config.is_implicit:
        challenge = _text(hashlib.sha256(begun.proof.encode()).digest())
        query |= {"code_challenge": challenge, "code_challenge_method": "S256"}
    if config.response_mode == FORM_POST:
        query["response_mode"] = FORM_POST
    if role.max_age_seconds:
        query["max_age"] = str(role.max_age_seconds)
    return f"{endpoint}{'&' if '?' in endpoint else '?'}{urlencode(sorted(query.items()))}"


async def exchanged(provider: Provider, config: Config, begun: BegunLogin, code: str) -> tuple[str, str]:
    """Exchange a code for an ID token and an access token, which may be empty.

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
        raise rejected(reply, "Error exchanging oidc code: the identity provider rejects the code")
    response = reply.read(dict[str, Any])
    id_token = response.get("id_token")
    access_token = response.get("access_token")
    if not isinstance(id_token, str):
        raise Unavailable("the identity provider's response has no ID token")
    return id_token, access_token if isinstance(access_token, str) else ""


async def user_information(provider: Provider, access_token: str, subject: str) -> Mapping[str, Any]:
    """Return the claims of the userinfo endpoint; none if there is no such endpoint, or if it fails, which is reported."""
    address = (await provider.endpoints()).userinfo_endpoint
    if address and access_token:
        with suppress(Unavailable), provider.watching(USERINFO):
            return await _user_information(provider, address, access_token, subject)
    return {}


async def _user_information(provider: Provider, address: str, access_token: str, subject: str) -> Mapping[str, Any]:
    # This call gets only half of the time left. If it fails, the login goes on, and may still have to ask a directory.
    with within(seconds_left() / 2):
        reply = await provider.call("GET", address, headers={"Authorization": f"Bearer {access_token}"})
    if not reply.is_success:
        raise Unavailable(f"the request for user information fails: {reply.status} {reply.reason}")
    told = reply.read(dict[str, Any])
    if told.get("sub") != subject:
        raise Unavailable("the user information belongs to another user than the ID token")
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
    if not isinstance(claims.get("sub"), str) or not claims["sub"]:
        raise BadToken("missing subject (sub) claim")
    token_audiences = audiences(claims)
    if len(token_audiences) > 1 and config.client_id not in token_audiences:
        raise BadToken("invalid audience (aud) claim: the client is not among the audiences")
    check_audience(claims, role.bound_audiences or [config.client_id])
    authorized = claims.get("azp")
    # `azp` names the client for which the token was issued. It may be missing only if this client is the sole audience.
    is_sole_audience = len(token_audiences) == 1 and config.client_id in token_audiences
    is_rightly_missing = authorized is None and is_sole_audience
    if authorized != config.client_id and not is_rightly_missing:
        raise BadToken("invalid authorized party (azp)")
    if not claims.get("exp"):
        raise BadToken("missing expiration time (exp) claim")
    check_times(claims, Leeways(), now_seconds)
    if claims["exp"] < now_seconds:  # A token that was issued for this login needs no tolerance here.
        raise BadToken("invalid expiration time (exp) claim: token is expired")
    if role.max_age_seconds:
        logged_in = claims.get("auth_time")
        if not isinstance(logged_in, (int, float)) or isinstance(logged_in, bool):
            raise BadToken("missing auth_time claim when max age was requested")
        # The user's login at the provider is checked like a token that was issued then, and lasts for `max_age`.
        check_times({"iat": logged_in, "exp": logged_in + role.max_age_seconds}, Leeways(), now_seconds)


def check_hashes(claims: Mapping[str, Any], algorithm: str, **values: str) -> None:
    """Check that an ID token belongs to the access token and the code that came with it.

    Args:
        algorithm: of the token's signature, such as "RS256". Its number selects the hash function, here SHA-256.
        values: each by the name of the claim that has the first half of its hash, as in `at_hash=access_token`. An empty
            value, and a missing or empty claim, are not checked.

    Raises:
        BadToken: a hash differs.
    """
    if algorithm == "EdDSA":  # The standard names no hash function for it, and providers differ.
        return
    for name, value in values.items():
        digest = hashlib.new(f"sha{algorithm[2:]}", value.encode()).digest()
        if value and claims.get(name) not in (None, "", _text(digest[: len(digest) // 2])):
            raise BadToken(f"invalid hash ({name}) claim")


def _text(content: bytes) -> str:
    return urlsafe_b64encode(content, padded=False).decode()
