"""Encodes and signs OpenSSH certificates. Pure.

The builder of `cryptography` is not used: it signs with RSA only as rsa-sha2-512, and cannot certify security keys.

Sources: OpenSSH's PROTOCOL.certkeys; RFC 4251 (data types); RFC 8332, 5656 and 8709 (signatures).
"""

import struct
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, utils
from msgspec import Struct

from conclave.engines.ssh.keys import PrivateKey, PublicKey, parse_public, public_line
from conclave.sdk import InvalidRequest
from conclave.sdk.crypto import ed25519_signer
from conclave.sdk.formats import base64_text

NONCE_BYTES: Final = 32
RSA_HASHES: Final[dict[str, hashes.HashAlgorithm]] = {
    "ssh-rsa": hashes.SHA1(),  # noqa: S303  (only if a role requests it, for servers older than OpenSSH 7.2)
    "rsa-sha2-256": hashes.SHA256(),
    "rsa-sha2-512": hashes.SHA512(),
}
_CURVE_HASHES: Final = {256: hashes.SHA256(), 384: hashes.SHA384(), 521: hashes.SHA512()}
_USER: Final = 1
_HOST: Final = 2


class Grant(Struct, frozen=True):
    """The rights that a certificate gives; times are seconds since 1970."""

    is_host: bool
    principals: Sequence[str]
    valid_after: int
    valid_before: int
    critical_options: bytes  # from `encode_options`
    extensions: bytes  # likewise


class Signer:
    """The private key of a certificate authority.

    Attributes:
        is_slow: whether a signature takes long enough for a thread.
    """

    def __init__(self, private: PrivateKey) -> None:
        public = parse_public(public_line(private))
        # Before its signature, each certificate has an empty reserved field, and the authority's public key.
        self._last_fields = _string(b"") + _string(public.blob)
        self._algorithms = _algorithms(private, public.kind.name)
        self.is_slow = isinstance(private, rsa.RSAPrivateKey)

    def certify(self, key: PublicKey, grant: Grant, *, key_id: str, serial: int, nonce: bytes, algorithm: str) -> str:
        """Return the content of a `-cert.pub` file; `algorithm` is "default" or one of `RSA_HASHES`.

        Raises:
            InvalidRequest: the algorithm does not fit this authority's key.
        """
        if algorithm not in self._algorithms:
            raise InvalidRequest(f"the role's algorithm_signer {algorithm} needs an RSA issuer")
        signature_name, sign = self._algorithms[algorithm]
        name = key.kind.name.removesuffix("@openssh.com") + "-cert-v01@openssh.com"
        # A key's blob starts with the name of its type, after four bytes of length. A certificate has only the rest.
        key_fields = key.blob[4 + len(key.kind.name) :]
        fields = (
            _string(name.encode()),
            _string(nonce),
            key_fields,
            struct.pack(">QI", serial, _HOST if grant.is_host else _USER),
            _string(key_id.encode()),
            _string(b"".join([_string(principal.encode()) for principal in grant.principals])),
            struct.pack(">QQ", grant.valid_after, grant.valid_before),
            grant.critical_options,
            grant.extensions,
            self._last_fields,
        )
        content = b"".join(fields)
        signature = _string(signature_name.encode()) + _string(sign(content))
        return f"{name} {base64_text.encode(content + _string(signature))}\n"


def _algorithms(private: PrivateKey, key_name: str) -> Mapping[str, tuple[str, Callable[[bytes], bytes]]]:
    """Return a key's signature algorithms, by a role's `algorithm_signer`: each one's name in SSH, and its function."""
    if isinstance(private, ed25519.Ed25519PrivateKey):
        return {"default": (key_name, ed25519_signer(private))}
    if isinstance(private, ec.EllipticCurvePrivateKey):
        return {"default": (key_name, partial(_sign_ecdsa, private, ec.ECDSA(_CURVE_HASHES[private.key_size])))}
    named = {
        name: (name, partial(private.sign, padding=padding.PKCS1v15(), algorithm=algorithm))
        for name, algorithm in RSA_HASHES.items()
    }
    return named | {"default": named["rsa-sha2-256"]}


def _sign_ecdsa(private: ec.EllipticCurvePrivateKey, scheme: ec.ECDSA, content: bytes) -> bytes:
    r, s = utils.decode_dss_signature(private.sign(content, scheme))
    return _mpint(r) + _mpint(s)


def _string(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def _mpint(number: int) -> bytes:
    # An mpint is signed, so a positive number needs room for a leading zero bit.
    return _string(number.to_bytes(number.bit_length() // 8 + 1))


def encode_options(options: Mapping[str, str]) -> bytes:
    """Encode options in the order of their names; a value is a string within a string, unless it is empty."""
    pairs = [
        _string(name.encode()) + _string(_string(value.encode()) if value else b"")
        for name, value in sorted(options.items())
    ]
    return _string(b"".join(pairs))
