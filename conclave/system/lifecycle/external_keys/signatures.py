"""Reads the public half of an external key, prepares the calls to sign with it, and checks the signatures. Pure.

The private half stays with its *holder*: an HSM, or another server's transit engine. `calls.py` has the calls to it.

If the hash `algorithm` of an RSA signature is None, the client has encoded the input itself, usually as a *DigestInfo*: a
digest with the id of its algorithm (RFC 8017, section 9.2). The holder then only pads and signs that input.
"""

from collections.abc import Callable
from typing import Final

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, mldsa, padding, rsa
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.asymmetric.utils import Prehashed
from msgspec import structs

from conclave.sdk.errors import InvalidRequest, Unavailable
from conclave.system.lifecycle.external_keys.calls import Call

DIGEST_INFO_BYTES_MAX: Final = 83
"""The length of a DigestInfo of SHA-512. A client that gets RSA signatures of longer inputs of its choice can combine them to
decrypt a ciphertext of the same key. That could also be the ciphertext of a seal."""
RSA_BITS_MIN: Final = 2048
"""With a shorter key, even a digest is long enough for that attack."""
_UNHASHED: Final = (ed25519.Ed25519PublicKey, mldsa.MLDSA44PublicKey, mldsa.MLDSA65PublicKey, mldsa.MLDSA87PublicKey)
"""The types of keys that sign the message itself, and no digest."""
_RAW_BY_LENGTH: Final[dict[int, Callable[[bytes], PublicKeyTypes]]] = {
    32: ed25519.Ed25519PublicKey.from_public_bytes,
    1312: mldsa.MLDSA44PublicKey.from_public_bytes,
    1952: mldsa.MLDSA65PublicKey.from_public_bytes,
    2592: mldsa.MLDSA87PublicKey.from_public_bytes,
}


def public_key_of(data: bytes) -> PublicKeyTypes | None:
    """Decode the result of the call "public_key": PEM, a raw key, or DER. Return None if the result is empty."""
    if not data:
        return None
    try:
        if data.startswith(b"-----BEGIN"):
            return serialization.load_pem_public_key(data)
        if load_raw := _RAW_BY_LENGTH.get(len(data)):
            return load_raw(data)
        return serialization.load_der_public_key(data)
    except ValueError, UnsupportedAlgorithm:
        raise InvalidRequest("the type of the key is not supported") from None


def prepared(call: Call, public_key: PublicKeyTypes, algorithm: hashes.HashAlgorithm | None) -> Call:
    """Check a call to sign, and return it in the form for the holder. Where possible, a digest replaces the message."""
    if isinstance(public_key, _UNHASHED):
        return Call("sign", call.key, call.data)
    if isinstance(public_key, rsa.RSAPublicKey) and public_key.key_size < RSA_BITS_MIN:
        raise InvalidRequest(f"an external RSA key needs at least {RSA_BITS_MIN} bits to sign")
    if algorithm is None:
        is_pkcs1_v15 = isinstance(public_key, rsa.RSAPublicKey) and call.pss_salt_bytes is None
        if not is_pkcs1_v15:
            raise InvalidRequest("this signature needs a hash algorithm")
        if len(call.data) > DIGEST_INFO_BYTES_MAX:
            raise InvalidRequest(f"the input is too long: without a hash, it has at most {DIGEST_INFO_BYTES_MAX} bytes")
        return structs.replace(call, is_prehashed=True)
    if call.is_prehashed and len(call.data) != algorithm.digest_size:
        raise InvalidRequest(f"a digest of {algorithm.name} has {algorithm.digest_size} bytes")
    if call.is_prehashed or call.key.disable_prehashing:
        return structs.replace(call, hash_name=algorithm.name)
    digest = hashes.Hash(algorithm)
    digest.update(call.data)
    return structs.replace(call, data=digest.finalize(), hash_name=algorithm.name, is_prehashed=True)


def check(signature: bytes, call: Call, public_key: PublicKeyTypes, algorithm: hashes.HashAlgorithm | None) -> None:
    """Raise `Unavailable` unless the stored public key verifies the result of a prepared call."""
    try:
        _verify(signature, call, public_key, algorithm)
    except InvalidSignature, ValueError:
        raise Unavailable("the signature does not match the stored public key; the holder has another key") from None


def _verify(signature: bytes, call: Call, key: PublicKeyTypes, algorithm: hashes.HashAlgorithm | None) -> None:
    if isinstance(key, _UNHASHED):
        key.verify(signature, call.data)
        return
    if algorithm is None:
        assert isinstance(key, rsa.RSAPublicKey), "`prepared` has checked that"
        if key.recover_data_from_signature(signature, padding.PKCS1v15(), None) != call.data:
            raise InvalidSignature
        return
    hashed = Prehashed(algorithm) if call.is_prehashed else algorithm
    salt_bytes = call.pss_salt_bytes
    if isinstance(key, ec.EllipticCurvePublicKey):
        key.verify(signature, call.data, ec.ECDSA(hashed))
    elif isinstance(key, rsa.RSAPublicKey):
        scheme = padding.PKCS1v15() if salt_bytes is None else padding.PSS(padding.MGF1(algorithm), salt_bytes)
        key.verify(signature, call.data, scheme, hashed)
    else:
        raise InvalidSignature
