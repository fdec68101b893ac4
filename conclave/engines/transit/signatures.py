"""The signature schemes of transit: functions of keys and messages, without storage.

Sources: RFC 8032 (Ed25519), FIPS 186-5 (ECDSA), FIPS 204 (ML-DSA), RFC 8017 (RSA: PSS, PKCS #1 v1.5), RFC 7518 (JWS).
"""

from functools import cache
from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, utils
from msgspec import Struct

from conclave.engines.transit.primitives import HASHES, PrivateKey, PublicKey
from conclave.sdk import InvalidRequest

NO_HASH: Final = "none"
"""For RSA signatures with PKCS #1 v1.5: the input is signed without a hash function's identifier."""
MU: Final = "mldsa-mu"
"""For ML-DSA: the input is the message representative of 64 bytes, which the client has computed."""
SALT_AUTO: Final = 0
"""When signing, the longest possible salt; when verifying, any length."""
SALT_AS_HASH: Final = -1
"""A salt as long as the hash."""


class SignatureRules(Struct, frozen=True):
    """The signature options of a request."""

    hash_name: str = "sha2-256"  # or NO_HASH, MU
    is_prehashed: bool = False  # for ECDSA and RSA: the input is a hash that the client has computed
    marshaling: str = "asn1"  # for ECDSA: "asn1" or "jws"
    rsa_scheme: str = "pss"  # or "pkcs1v15"
    salt_bytes: int = SALT_AUTO  # for PSS; or SALT_AUTO, SALT_AS_HASH
    # For Ed25519 and ML-DSA keys in an external service: the input's hash is the message. Only `external.py` applies it.
    signs_digest: bool = False


def sign(key: PrivateKey, message: bytes, rules: SignatureRules) -> bytes:
    """Sign a message.

    Raises:
        InvalidRequest: the options are invalid for the key or the message.
    """
    try:
        if isinstance(key, ec.EllipticCurvePrivateKey):
            signature = key.sign(message, _ecdsa(rules, message))
            return to_jws(signature, key.curve) if rules.marshaling == "jws" else signature
        if isinstance(key, ed25519.Ed25519PrivateKey):
            return key.sign(message)
        if not isinstance(key, rsa.RSAPrivateKey):  # ML-DSA, which has a class for each size
            return key.sign_mu(message) if rules.hash_name == MU else key.sign(message)
        algorithm = utils.NoDigestInfo() if rules.hash_name == NO_HASH else _hash(rules)
        return key.sign(message, _rsa_padding(rules, is_signing=True), algorithm)
    except ValueError as error:
        raise InvalidRequest(f"cannot sign this input: {error}") from None


def verifies(key: PublicKey, message: bytes, signature: bytes, rules: SignatureRules) -> bool:
    """Verify a signature of a message.

    Raises:
        InvalidRequest: the options are invalid for the key or the message.
    """
    try:
        if isinstance(key, ed25519.Ed25519PublicKey):
            key.verify(signature, message)
        elif isinstance(key, ec.EllipticCurvePublicKey):
            as_asn1 = _from_jws(signature, key.curve) if rules.marshaling == "jws" else _well_formed(signature)
            key.verify(as_asn1, message, _ecdsa(rules, message))
        elif not isinstance(key, rsa.RSAPublicKey):  # ML-DSA
            verify = key.verify_mu if rules.hash_name == MU else key.verify
            verify(signature, message)
        elif rules.hash_name == NO_HASH:  # RSA. `key.verify` rejects an empty message, so recover the message instead.
            return key.recover_data_from_signature(signature, padding.PKCS1v15(), None) == message
        else:
            key.verify(signature, message, _rsa_padding(rules, is_signing=False), _hash(rules))
    except InvalidSignature:
        return False
    except ValueError as error:
        raise InvalidRequest(f"cannot verify this input: {error}") from None
    return True


def _hash(rules: SignatureRules) -> utils.Prehashed | hashes.HashAlgorithm:
    algorithm = HASHES[rules.hash_name]
    return utils.Prehashed(algorithm) if rules.is_prehashed else algorithm


class _GivenHash(hashes.HashAlgorithm):
    """A hash that was computed elsewhere, by any function."""

    name = "given"
    block_size = None
    digest_size = 0

    def __init__(self, digest_size: int) -> None:
        self.digest_size = digest_size


def _ecdsa(rules: SignatureRules, message: bytes) -> ec.ECDSA:
    """Return the options for ECDSA.

    ECDSA uses only the bytes of a hash, and not the function that has made it. So a prehashed input may have any length.
    """
    if not rules.is_prehashed:
        return _ecdsa_with(rules.hash_name)
    if not message:
        raise ValueError("a hash cannot be empty")
    return ec.ECDSA(utils.Prehashed(_GivenHash(len(message))))


@cache
def _ecdsa_with(hash_name: str) -> ec.ECDSA:
    return ec.ECDSA(HASHES[hash_name])


def _rsa_padding(rules: SignatureRules, *, is_signing: bool) -> padding.PSS | padding.PKCS1v15:
    if rules.rsa_scheme == "pkcs1v15":
        return padding.PKCS1v15()
    algorithm = HASHES[rules.hash_name]
    length: object
    if rules.salt_bytes == SALT_AUTO:
        length = padding.PSS.MAX_LENGTH if is_signing else padding.PSS.AUTO
    else:
        length = algorithm.digest_size if rules.salt_bytes == SALT_AS_HASH else rules.salt_bytes
    return padding.PSS(padding.MGF1(algorithm), length)


def _well_formed(signature: bytes) -> bytes:
    try:
        utils.decode_dss_signature(signature)
    except ValueError:
        raise InvalidRequest("supplied signature is invalid") from None
    return signature


def _coordinate_bytes(curve: ec.EllipticCurve) -> int:
    return (curve.key_size + 7) // 8


def to_jws(signature: bytes, curve: ec.EllipticCurve) -> bytes:
    """Convert an ECDSA signature from DER to the form of JWS: its numbers r and s, each padded to the curve's size."""
    length = _coordinate_bytes(curve)
    return b"".join(number.to_bytes(length, "big") for number in utils.decode_dss_signature(signature))


def _from_jws(signature: bytes, curve: ec.EllipticCurve) -> bytes:
    length = _coordinate_bytes(curve)
    if len(signature) != 2 * length:
        raise InvalidSignature
    r = signature[:length]
    s = signature[length:]
    return utils.encode_dss_signature(int.from_bytes(r, "big"), int.from_bytes(s, "big"))
