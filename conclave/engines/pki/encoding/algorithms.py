"""The types of keys and signatures: which exist, their names in the API, and which are too slow for the event loop."""

from collections.abc import Callable
from functools import cache
from hashlib import sha256
from typing import Final, NamedTuple

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, mldsa, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from conclave.sdk import InvalidRequest
from conclave.sdk.x509 import MlDsaPublicKey, parameter_set

_MlDsaKey = mldsa.MLDSA44PrivateKey | mldsa.MLDSA65PrivateKey | mldsa.MLDSA87PrivateKey
PrivateKey = rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey | _MlDsaKey
type PublicKey = rsa.RSAPublicKey | ec.EllipticCurvePublicKey | ed25519.Ed25519PublicKey | MlDsaPublicKey
type Hash = hashes.SHA256 | hashes.SHA384 | hashes.SHA512

KEY_TYPES: Final = ("rsa", "ec", "ed25519", "mldsa")
RSA_BITS: Final = (2048, 3072, 4096, 8192)
_CURVES: Final = {224: ec.SECP224R1(), 256: ec.SECP256R1(), 384: ec.SECP384R1(), 521: ec.SECP521R1()}
_CURVE_NAMES: Final = frozenset(curve.name for curve in _CURVES.values())
_ML_DSA: Final[dict[int, Callable[[], PrivateKey]]] = {
    44: mldsa.MLDSA44PrivateKey.generate,
    65: mldsa.MLDSA65PrivateKey.generate,
    87: mldsa.MLDSA87PrivateKey.generate,
}
_HASHES: Final[dict[int, Hash]] = {256: hashes.SHA256(), 384: hashes.SHA384(), 512: hashes.SHA512()}


class KeyKind(NamedTuple):
    """The type and size of a key."""

    type: str  # one of `KEY_TYPES`
    bits: int  # 0 for ed25519; for mldsa, its parameter set

    @property
    def is_quick(self) -> bool:
        """Whether generating such a key, or signing with it, costs less than handing the work to a thread."""
        # That leaves Ed25519, P-224 and P-256.
        return self.bits <= 256 and self.type != "mldsa"

    def generate(self) -> PrivateKey:
        """Return a new key."""
        if self.type == "mldsa":
            return _ML_DSA[self.bits]()
        if self.type == "ec":
            return ec.generate_private_key(_CURVES[self.bits])
        if self.type == "rsa":
            return rsa.generate_private_key(public_exponent=65537, key_size=self.bits)
        return ed25519.Ed25519PrivateKey.generate()


class Scheme(NamedTuple):
    """A signature algorithm."""

    key_type: str
    hash_bits: int = 0  # 0 for ed25519 and mldsa
    is_pss: bool = False
    parameter_set: int = 0  # of mldsa: 44, 65 or 87; 0 for all other types

    @property
    def hash(self) -> Hash | None:
        """Its hash function."""
        return _HASHES.get(self.hash_bits)

    @property
    def pss(self) -> padding.PSS | None:
        """Its PSS padding, with a salt as long as the hash; None if it is not RSA with PSS."""
        return padding.PSS(padding.MGF1(_HASHES[self.hash_bits]), self.hash_bits // 8) if self.is_pss else None

    def fits(self, kind: KeyKind) -> bool:
        """Whether such a key can sign with it."""
        return self.key_type == kind.type and self.parameter_set in (0, kind.bits)

    def sign(self, key: PrivateKey, message: bytes) -> bytes:
        """Return the signature of a message."""
        if isinstance(key, rsa.RSAPrivateKey):
            return key.sign(message, self.pss or padding.PKCS1v15(), _HASHES[self.hash_bits])
        if isinstance(key, ec.EllipticCurvePrivateKey):
            return key.sign(message, _ecdsa(self.hash_bits))
        return key.sign(message)


@cache
def _ecdsa(hash_bits: int) -> ec.ECDSA:
    return ec.ECDSA(_HASHES[hash_bits])


SCHEMES: Final = {
    **{f"SHA{bits}WithRSA": Scheme("rsa", bits) for bits in _HASHES},
    **{f"SHA{bits}WithRSAPSS": Scheme("rsa", bits, is_pss=True) for bits in _HASHES},
    **{f"ECDSAWithSHA{bits}": Scheme("ec", bits) for bits in _HASHES},
    "Ed25519": Scheme("ed25519"),
    "PureEd25519": Scheme("ed25519"),
    **{f"MLDSA{size}": Scheme("mldsa", parameter_set=size) for size in _ML_DSA},
}
"""The values of `revocation_signature_algorithm`."""


def key_kind(key_type: str, bits: int) -> KeyKind:
    """Return the kind of key that a request names; 0 bits mean the default size.

    Raises:
        InvalidRequest: there is no such kind.
    """
    if key_type == "ed25519":
        return KeyKind(key_type, 0)
    if key_type == "ec":
        if bits and bits not in _CURVES:
            raise InvalidRequest(f"unsupported bit length for EC key: {bits}")
        return KeyKind(key_type, bits or 256)
    if key_type == "mldsa":
        if bits and bits not in _ML_DSA:
            raise InvalidRequest(f"unsupported bit length for ML-DSA key: {bits}; use 44, 65 or 87")
        return KeyKind(key_type, bits or 44)
    if key_type != "rsa":
        raise InvalidRequest(f"unknown key type {key_type}")
    if bits and bits < RSA_BITS[0]:
        raise InvalidRequest(f"RSA keys < 2048 bits are unsafe and not supported: got {bits}")
    if bits and bits not in RSA_BITS:
        raise InvalidRequest(f"unsupported bit length for RSA key: {bits}")
    return KeyKind(key_type, bits or 2048)


def supported(key: object) -> PublicKey:
    """Return a public key from outside after checking its type.

    Raises:
        InvalidRequest: this engine does not work with such keys.
    """
    if isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name in _CURVE_NAMES:
        return key
    if isinstance(key, rsa.RSAPublicKey) and key.key_size <= RSA_BITS[-1] and key.public_numbers().e < 2**32:
        return key
    if isinstance(key, ed25519.Ed25519PublicKey | MlDsaPublicKey):
        return key
    raise InvalidRequest("unsupported key: use RSA with up to 8192 bits, P-224, P-256, P-384, P-521, Ed25519 or ML-DSA")


def kind_of(key: PublicKey) -> KeyKind:
    """Return the type and size of a key."""
    if isinstance(key, ec.EllipticCurvePublicKey):
        return KeyKind("ec", key.key_size)
    if isinstance(key, rsa.RSAPublicKey):
        return KeyKind("rsa", key.key_size)
    return KeyKind("ed25519", 0) if isinstance(key, ed25519.Ed25519PublicKey) else KeyKind("mldsa", parameter_set(key))


def public_der(key: PublicKey) -> bytes:
    """Return a key as a SubjectPublicKeyInfo."""
    return key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def fingerprint(key: PublicKey) -> bytes:
    """Return a hash that identifies a key."""
    return sha256(public_der(key)).digest()


def check_signature_bits(bits: int) -> None:
    """Reject a size of hash that does not exist; 0 means the default."""
    if bits and bits not in _HASHES:
        raise InvalidRequest(f"unsupported hash signature algorithm: {bits}")


@cache
def scheme_for(kind: KeyKind, signature_bits: int = 0, use_pss: bool = False) -> Scheme:
    """Return the algorithm for a signing key. Only RSA has a choice: a curve determines its hash (RFC 5480, section 4)."""
    check_signature_bits(signature_bits)
    if kind.type == "rsa":
        return Scheme("rsa", signature_bits or 256, use_pss)
    if kind.type == "mldsa":
        return Scheme("mldsa", parameter_set=kind.bits)
    if not kind.bits:  # Ed25519 has no hash to choose.
        return Scheme(kind.type)
    # P-224 and P-256 use SHA-256, P-384 uses SHA-384, and P-521 uses SHA-512.
    return Scheme(kind.type, hash_bits=min(max(kind.bits, 256), 512))
