"""The signed messages of ACME clients, and the public keys of their accounts.

The body of each ACME request is a JSON Web Signature (JWS) in the flattened JSON form. It arrives as `Signed`, `parse` turns
it into a `Message`, and `Message.verify` checks it against a `Key`. Errors are raised as `Problem`, ACME's form of an error.

Pure. `sdk/jwt.py` checks the signatures. Source: RFC 8555, section 6.2; RFC 7515; RFC 7638 (thumbprints).
"""

import base64
from collections.abc import Mapping
from hashlib import sha256
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from cryptography.hazmat.primitives.asymmetric import rsa
from msgspec import Meta, Struct

from conclave.engines.pki.acme.problems import Problem
from conclave.sdk import jwt
from conclave.sdk.body_check import is_too_deep
from conclave.sdk.formats import base64_text

RSA_BITS_MIN: Final = 2048
RSA_BITS_MAX: Final = 8192
RSA_EXPONENT_MAX: Final = 2**32
"""With larger keys or exponents, checking a signature would block the event loop."""
KEY_CHARACTERS_MAX: Final = 1500
"""Enough for the largest RSA key."""
_MEMBERS: Final = {"RSA": ("e", "kty", "n"), "EC": ("crv", "kty", "x", "y"), "OKP": ("crv", "kty", "x")}
"""The members of each type of public key, in the order of a thumbprint."""


class Signed(Struct):
    """A signed message as it is sent."""

    protected: Annotated[str, Meta(description="The JWS header, in base64url.")] = ""
    payload: Annotated[str, Meta(description="The JWS payload, in base64url; empty to read.")] = ""
    signature: Annotated[str, Meta(description="The JWS signature, in base64url.")] = ""


class Header(Struct, frozen=True):
    """The protected header of a message."""

    alg: str  # the algorithm of the signature
    url: str  # to which the client has sent the message
    nonce: str = ""
    kid: str = ""  # the URL of the account whose key has signed
    jwk: dict[str, Any] | None = None  # instead of `kid`: the public key itself, as for a new account
    crit: list[str] = []  # the extensions that a receiver must understand


class Key(Struct, frozen=True, array_like=True):
    """A public key, as the canonical JSON of its required members."""

    json: bytes

    @classmethod
    def of(cls, jwk: Mapping[str, Any]) -> Key:
        """Return the key of a JSON Web Key; `public` validates its numbers.

        Raises:
            Problem: it is incomplete, too long, or of an unknown type.
        """
        members = {name: jwk.get(name) for name in _MEMBERS.get(str(jwk.get("kty")), ())}
        if not members or not all(isinstance(value, str) for value in members.values()):
            raise Problem("badPublicKey", "expected a complete public key of the type RSA, EC or OKP")
        json = msgspec.json.encode(members)
        if len(json) > KEY_CHARACTERS_MAX:
            raise Problem("badPublicKey", "the key is too long")
        return cls(json)

    @property
    def thumbprint(self) -> str:
        """The hash that identifies the key."""
        return encode(sha256(self.json).digest())

    def public(self) -> jwt.PublicKey:
        """Return the key for checking signatures.

        Raises:
            Problem: it is invalid, too weak or too large.
        """
        found = jwt.read_key_set([msgspec.json.decode(self.json)])
        if not found:
            raise Problem("badPublicKey", "the key is invalid, or its curve is not supported")
        _check_size(found[0].key)
        return found[0]


def _check_size(key: object) -> None:
    if isinstance(key, rsa.RSAPublicKey) and not (
        RSA_BITS_MIN <= key.key_size <= RSA_BITS_MAX and key.public_numbers().e < RSA_EXPONENT_MAX
    ):
        raise Problem(
            "badPublicKey", f"an RSA key needs {RSA_BITS_MIN} to {RSA_BITS_MAX} bits and an exponent below 2^32"
        )


class Message(NamedTuple):
    """A parsed message. Do not trust it before `verify` has returned."""

    header: Header
    payload: bytes
    signed: bytes  # the text that the signature covers: header and payload in base64url, joined by a dot
    signature: bytes

    def verify(self, key: Key) -> None:
        """Check the signature.

        Raises:
            Problem: it is not from this key, or its algorithm is not supported.
        """
        algorithms = jwt.ALGORITHMS
        if self.header.alg not in algorithms:
            raise Problem("badSignatureAlgorithm", "the algorithm is not supported", more={"algorithms": algorithms})
        # A JWT is signed in the same way, so its check is reused. That check also decodes the claims, so it gets empty ones.
        without_claims = jwt.SignedToken(jwt.Header(self.header.alg), b"{}", self.signed, self.signature)
        try:
            jwt.verified_claims(without_claims, [key.public()], algorithms)
        except jwt.BadToken:
            raise Problem("malformed", "the signature is invalid") from None

    def read[T](self, as_type: type[T]) -> T:
        """Return the payload; an empty one counts as an object without members.

        Raises:
            Problem: it has another form.
        """
        return _json(self.payload or b"{}", as_type, "payload")


def parse(sent: Signed, url: str) -> Message:
    """Parse a message that was sent to this URL.

    Raises:
        Problem: it is malformed, or was signed for another URL.
    """
    if not sent.protected:
        raise Problem("malformed", "missing required field 'protected'")
    header = _json(decode(sent.protected, "protected"), Header, "protected")
    if header.crit:
        raise Problem("malformed", "critical header extensions are not supported")
    if bool(header.kid) == (header.jwk is not None):  # It has both, or neither.
        raise Problem("malformed", "the header needs either 'kid' or 'jwk'")
    if header.url != url:
        raise Problem("unauthorized", f"the header's 'url' must be {url}")
    payload = decode(sent.payload, "payload")
    signature = decode(sent.signature, "signature")
    return Message(header, payload, f"{sent.protected}.{sent.payload}".encode(), signature)


def _json[T](text: bytes, as_type: type[T], field: str) -> T:
    if is_too_deep(text):
        raise Problem("malformed", f"invalid '{field}': it is nested too deeply")
    try:
        return msgspec.json.decode(text, type=as_type)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Problem("malformed", f"invalid '{field}': {error}") from None


def encode(data: bytes) -> str:
    """Return bytes as base64url without padding."""
    return base64.urlsafe_b64encode(data, padded=False).decode()


def decode(text: str, field: str) -> bytes:
    """Decode the base64url of a field.

    Raises:
        Problem: it is invalid.
    """
    try:
        padding = "=" * (-len(text) % 4)
        return base64_text.decode(text + padding, alphabet="-_")
    except ValueError:
        raise Problem("malformed", f"'{field}' is not base64url") from None
