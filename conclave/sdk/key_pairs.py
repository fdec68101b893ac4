"""Key pairs that sign JSON Web Tokens. PyJWT implements the formats, and is imported at the first use.

Source: RFC 7515 (signatures), 7517 (keys), 7518 and 8037 (algorithms).
"""

import base64
import hashlib
from collections.abc import Callable, Mapping
from functools import cached_property, partial
from typing import Final, cast

import msgspec
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from msgspec import Struct
lazy import jwt
lazy from jwt import Key, api_jws

from conclave.sdk.jwt import Claims, PublicKey

type PrivateKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey

_GENERATORS: Final[dict[str, Callable[[], PrivateKey]]] = {
    **dict.fromkeys(
        ("RS256", "RS384", "RS512"), partial(rsa.generate_private_key, public_exponent=65537, key_size=2048)
    ),
    "ES256": partial(ec.generate_private_key, ec.SECP256R1()),
    "ES384": partial(ec.generate_private_key, ec.SECP384R1()),
    "ES512": partial(ec.generate_private_key, ec.SECP521R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
}
ALGORITHMS: Final = tuple(_GENERATORS)


class KeyPair(Struct, frozen=True, array_like=True, dict=True):
    """A public key as a JWK, and its private key as PKCS #8. New fields go last, with defaults."""

    jwk: dict[str, str]
    private_der: bytes

    @property
    def algorithm(self) -> str:
        return self.jwk["alg"]

    @cached_property
    def _private_key(self) -> PrivateKey:
        # Validating an RSA key takes tens of milliseconds, and this one was generated here.
        loaded = serialization.load_der_private_key(self.private_der, None, unsafe_skip_rsa_key_validation=True)
        return cast("PrivateKey", loaded)

    def sign(self, claims: Claims, media_type: str | None = None) -> str:
        """Return a signed token; `media_type` is the `typ` of its header."""
        headers = {"kid": self.jwk["kid"], "typ": media_type}
        key = Key.load(self._private_key, self.algorithm)
        return api_jws.encode(msgspec.json.encode(claims, order="sorted"), key, headers=headers)

    def signature(self, signed: bytes) -> str:
        """Return the signature for a token that the caller assembles. `signed` is its encoded "HEADER.PAYLOAD"."""
        return url_base64(jwt.get_algorithm_by_name(self.algorithm).sign(signed, self._private_key))

    def half_hash(self, text: str) -> str:
        """Return the `at_hash` or `c_hash` of a string (OpenID Connect Core, 3.3.2.11)."""
        hash_bits = "512" if self.algorithm == "EdDSA" else self.algorithm[2:]  # "256" for RS256 and ES256
        digest = hashlib.new(f"sha{hash_bits}", text.encode())
        return url_base64(digest.digest()[: digest.digest_size // 2])


class RetiredKey(Struct, frozen=True, array_like=True):
    """The public key of a pair that no longer signs. New fields go last, with defaults."""

    jwk: dict[str, str]
    expires_ns: int


def new_pair(algorithm: str, key_id: str) -> KeyPair:
    """Generate a key pair. It takes up to a second: use a thread."""
    return pair_of(new_private_key(algorithm), algorithm, key_id)


def new_private_key(algorithm: str) -> PrivateKey:
    """Generate a private key for one of `ALGORITHMS`, for a pair whose id depends on the key. Use a thread."""
    return _GENERATORS[algorithm]()


def pair_of(key: PrivateKey, algorithm: str, key_id: str) -> KeyPair:
    """Return the stored form of a private key."""
    jwk = jwt.get_algorithm_by_name(algorithm).to_jwk(key.public_key(), as_dict=True)
    jwk.pop("key_ops", None)  # RFC 7517 advises against having both this and `use`
    der = key.private_bytes(serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return KeyPair({**jwk, "alg": algorithm, "kid": key_id, "use": "sig"}, der)


def public_key(jwk: Mapping[str, str]) -> PublicKey:
    """Return the key in one of our JWKs."""
    return PublicKey(jwt.PyJWK(dict(jwk)).key, jwk["kid"], jwk["alg"])


def url_base64(content: bytes) -> str:
    """Return bytes in the Base64 form of tokens: safe for URLs, without padding."""
    return base64.urlsafe_b64encode(content, padded=False).decode()
