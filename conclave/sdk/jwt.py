"""Signed tokens (JSON Web Tokens): their signature, validity period and audience.

    token = read_token(text)                            parses the token, without a check of its signature
    claims = verified_claims(token, keys, ALGORITHMS)   checks the signature
    check_times(claims, Leeways(), now_seconds)

Rules:

* Only signatures with public keys are accepted, so neither `none` nor shared secrets (`HS256`).
* A key is only used with algorithms of its own type, and never taken from the token.
* Tokens with critical extensions are rejected, because none are supported.

PyJWT implements the algorithms and the formats of keys. It is imported when the first token is checked.

Source: RFC 7515 (signatures), 7517 (keys), 7518 (algorithms), 7519 (claims), 8725 (good practice).
"""

import binascii
from collections.abc import Iterable, Mapping, Sequence
from functools import cache, lru_cache
from typing import Any, Final

import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509 import load_pem_x509_certificate
from msgspec import Struct
lazy from jwt import PyJWK, PyJWTError
lazy from jwt.algorithms import Algorithm, get_default_algorithms

type Claims = Mapping[str, Any]
Key = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey

ALGORITHMS: Final = ("RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "PS256", "PS384", "PS512", "EdDSA")
"""Supported signature algorithms."""
TOKEN_CHARACTERS_MAX: Final = 64 * 1024
"""The longest token; those of users with hundreds of groups have about ten thousand characters."""
KEYS_MAX: Final = 100
"""The most keys of one set; a token without a key id is checked with each of them."""
CLOCK_SECONDS: Final = 60
"""Default tolerance for clock differences."""
LIFETIME_SECONDS: Final = 150
"""The lifetime that is assumed by default if a token lacks one of its ends. Without `exp`, it expires this long after its
start (`iat` or `nbf`). Without a start, it becomes valid this long before its `exp`."""

_URL_SAFE: Final = bytes.maketrans(b"-_+/=", b"+/???")
"""Converts URL-safe Base64 to the standard alphabet. A token must not contain `+`, `/` or `=`, so these become the invalid
character `?`."""
_MALFORMED: Final = "a signed token has three parts in Base64, with dots between them"
_UNPROVEN: Final = "no known key successfully validated the token signature"
"""Vault's words, which clients match."""
_CURVES: Final = {"ES256": "secp256r1", "ES384": "secp384r1", "ES512": "secp521r1"}
_CLAIMS: Final = msgspec.json.Decoder(dict[str, Any])


class BadToken(ValueError):
    """An invalid token. The message has the reason, but nothing secret."""


class PublicKey(Struct, frozen=True):
    """A key for the signatures of tokens.

    Attributes:
        id: its id in the key set, or empty.
        algorithm: the only algorithm for this key; empty for all of its type.
    """

    key: Any  # a Key; the types of the library cannot be in a Struct
    id: str = ""
    algorithm: str = ""

    def fits(self, algorithm: str) -> bool:
        """Whether the key may be used with one of `ALGORITHMS`."""
        if self.algorithm not in ("", algorithm):
            return False
        if algorithm in _CURVES:
            return isinstance(self.key, ec.EllipticCurvePublicKey) and self.key.curve.name == _CURVES[algorithm]
        return isinstance(self.key, ed25519.Ed25519PublicKey if algorithm == "EdDSA" else rsa.RSAPublicKey)


class Header(Struct, frozen=True):
    alg: str  # the algorithm of the signature
    kid: str | None = None  # the id of the key
    crit: Any = None  # the critical extensions, which a reader must understand


_HEADER: Final = msgspec.json.Decoder(Header)


class SignedToken(Struct, frozen=True):
    """A parsed token. Do not trust its claims before `verified_claims` has returned them."""

    header: Header
    payload: bytes
    signed: bytes  # the text that the signature covers: the encoded header and payload, with the dot between them
    signature: bytes

    @property
    def unproven_claims(self) -> dict[str, Any]:
        """The claims, without a check of the signature.

        Raises:
            BadToken: they are not a JSON object.
        """
        try:
            return _CLAIMS.decode(self.payload)
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise BadToken("the claims of the token are not a JSON object") from None


def read_token(text: str) -> SignedToken:
    """Parse a token.

    Raises:
        BadToken: the text is not a signed token.
    """
    if len(text) > TOKEN_CHARACTERS_MAX:
        raise BadToken(f"a token has at most {TOKEN_CHARACTERS_MAX} characters")
    content = text.encode("ascii", "replace")
    parts = content.translate(_URL_SAFE).split(b".", 3)
    if len(parts) != 3 or not (parts[0] and parts[1]):
        raise BadToken(_MALFORMED)
    head, payload, signature = map(_unpacked, parts)
    try:
        header = _HEADER.decode(head)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        raise BadToken("the header of the token is invalid") from None
    if header.crit is not None:
        raise BadToken("the token needs an extension that is not supported")
    signed, _, _ = content.rpartition(b".")
    return SignedToken(header, payload, signed, signature)


def _unpacked(part: bytes) -> bytes:
    try:
        return binascii.a2b_base64(part + b"=" * (-len(part) % 4), strict_mode=True)
    except binascii.Error:
        raise BadToken(_MALFORMED) from None


# -- signatures --


def verified_claims(token: SignedToken, keys: Iterable[PublicKey], algorithms: Sequence[str]) -> dict[str, Any]:
    """Check the signature of a token, and return its claims.

    Args:
        keys: trusted keys; the signature must match one of them.
        algorithms: the accepted ones among `ALGORITHMS`.

    Raises:
        BadToken: the signature is invalid.
    """
    name = token.header.alg
    if name not in ALGORITHMS or name not in algorithms:
        raise BadToken(f"{_UNPROVEN}: its algorithm {name[:20]!r} is not among those that are allowed")
    for each in keys:
        if each.fits(name) and _verifiers()[name].verify(token.signed, each.key, token.signature):
            return token.unproven_claims
    raise BadToken(_UNPROVEN)


@cache
def _verifiers() -> dict[str, Algorithm]:
    return get_default_algorithms()


# -- keys --


@lru_cache(maxsize=1024)
def read_public_key(pem: str) -> PublicKey:
    """Return the public key in a PEM text, which can be a certificate.

    Raises:
        ValueError: there is none, or its type is not supported.
    """
    content = pem.strip().encode()
    try:
        is_certificate = b"CERTIFICATE" in content
        key = (
            load_pem_x509_certificate(content).public_key()
            if is_certificate
            else serialization.load_pem_public_key(content)
        )
    except ValueError, UnsupportedAlgorithm:
        raise ValueError("a public key or certificate in PEM form is expected") from None
    if isinstance(key, Key):
        return PublicKey(key)
    raise ValueError("unsupported type of key: RSA, an elliptic curve or Ed25519 is expected")


def read_key_set(keys: Iterable[Mapping[str, Any]]) -> list[PublicKey]:
    """Return the signature keys of a JSON Web Key Set, without unsupported and invalid ones."""
    found = [_read_key(each) for each in keys if each.get("use", "sig") == "sig"]
    return [each for each in found if each is not None][:KEYS_MAX]


def _read_key(fields: Mapping[str, Any]) -> PublicKey | None:
    try:
        key = PyJWK(dict(fields)).key
        named = {"id": fields.get("kid") or "", "algorithm": fields.get("alg") or ""}
        # Unlike the constructor, `convert` checks that the id and the algorithm are strings.
        return msgspec.convert({"key": key} | named, PublicKey) if isinstance(key, Key) else None
    except PyJWTError, UnsupportedAlgorithm, AttributeError, TypeError, ValueError:
        return None


# -- claims --


class Leeways(Struct, frozen=True, array_like=True):
    """Tolerances for times, in seconds: 0 means the default, a negative number none.

    Attributes:
        clock: the tolerated difference between clocks, for all checks.
        expiration: only for a token without `exp`: how long it is valid after its start.
        not_before: only for a token without `nbf` and `iat`: how long it is valid before its `exp`.
    """

    clock: int = 0
    expiration: int = 0
    not_before: int = 0


def check_times(claims: Claims, leeways: Leeways, now_seconds: float) -> None:
    """Check the validity period of a token.

    Raises:
        BadToken: the token is expired, not valid yet, or has no times.
    """
    # A missing claim is 0.
    issued = _time(claims, "iat")
    begins = _time(claims, "nbf")
    expires = _time(claims, "exp")
    if not (issued or begins or expires):
        raise BadToken("no issued at (iat), not before (nbf), or expiration time (exp) claims in token")
    if not expires:
        expires = max(issued, begins) + _leeway(leeways.expiration, LIFETIME_SECONDS)
    if not begins:
        begins = issued or (expires - _leeway(leeways.not_before, LIFETIME_SECONDS))
    clock = _leeway(leeways.clock, CLOCK_SECONDS)
    if now_seconds - clock > expires:
        raise BadToken("invalid expiration time (exp) claim: token is expired")
    if now_seconds + clock < begins:
        raise BadToken("invalid not before (nbf) claim: token not yet valid")
    if now_seconds + clock < issued:
        raise BadToken("invalid issued at (iat) claim: token issued in the future")


def _time(claims: Claims, name: str) -> float:
    value = claims.get(name)
    if value is None:
        return 0
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise BadToken(f"invalid time ({name}) claim: a number is expected")
    return value


def _leeway(configured_seconds: int, default_seconds: int) -> int:
    return max(0, configured_seconds) if configured_seconds else default_seconds


def audiences(claims: Claims) -> list[str]:
    """Return the audiences of a token.

    Raises:
        BadToken: the claim is neither a string nor a list of strings.
    """
    value = claims.get("aud")
    if value is None:
        return []
    found = value if isinstance(value, list) else [value]
    if not all(isinstance(each, str) for each in found):
        raise BadToken("invalid audience (aud) claim: a string or a list of strings is expected")
    return found


def check_audience(claims: Claims, allowed: Sequence[str]) -> None:
    """Check that a token has one of the allowed audiences.

    Raises:
        BadToken: it has none of them.
    """
    if not set(audiences(claims)).intersection(allowed):
        raise BadToken("invalid audience (aud) claim: audience claim does not match any expected audience")
