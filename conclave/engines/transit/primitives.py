"""The key types, ciphers and hashes of transit: functions of keys and data, without storage.

A symmetric key consists of its bytes; a private key is PKCS #8 in DER. Sources: NIST SP 800-38D (AES-GCM), RFC 8439
(ChaCha20-Poly1305), draft-irtf-cfrg-xchacha, RFC 8017 (RSA), RFC 5869 (HKDF).

* `kept` is a key in that stored form.
* A *derived* key is computed from a stored key and a *context*, which the client sends with each request.
* With *convergent* encryption, equal plaintexts give equal ciphertexts, because the nonce is computed instead of random.
"""

import base64
import hashlib
import hmac
from collections.abc import Callable
from typing import Final

from cryptography.exceptions import InvalidTag, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, mldsa, padding, rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Struct

from conclave.engines.transit.xchacha import XChaCha20Poly1305
from conclave.sdk import InvalidRequest
from conclave.sdk.crypto import check_rsa, seed_and_public
from conclave.sdk.formats import base64_text, pem

decode_base64: Final = base64_text.decode
encode_base64: Final = base64_text.encode
HMAC_BYTES_MIN: Final = 32
HMAC_BYTES_MAX: Final = 512
"""The longest key of type hmac."""
PRIVATE_BYTES_MAX: Final = 4096
"""The longest accepted private key: RSA-4096 takes 2.4 KB."""
NONCE_BYTES: Final = 12
TAG_BYTES: Final = 16

type Cipher = AESGCM | ChaCha20Poly1305 | XChaCha20Poly1305
MlDsaPrivateKey = mldsa.MLDSA44PrivateKey | mldsa.MLDSA65PrivateKey | mldsa.MLDSA87PrivateKey
MlDsaPublicKey = mldsa.MLDSA44PublicKey | mldsa.MLDSA65PublicKey | mldsa.MLDSA87PublicKey
PrivateKey = ed25519.Ed25519PrivateKey | ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey | MlDsaPrivateKey
PublicKey = ed25519.Ed25519PublicKey | ec.EllipticCurvePublicKey | rsa.RSAPublicKey | MlDsaPublicKey

HASHES: Final[dict[str, hashes.HashAlgorithm]] = {
    "sha1": hashes.SHA1(),  # noqa: S303  (offered by the API for old signatures; nothing here relies on it)
    "sha2-224": hashes.SHA224(),
    "sha2-256": hashes.SHA256(),
    "sha2-384": hashes.SHA384(),
    "sha2-512": hashes.SHA512(),
    "sha3-224": hashes.SHA3_224(),
    "sha3-256": hashes.SHA3_256(),
    "sha3-384": hashes.SHA3_384(),
    "sha3-512": hashes.SHA3_512(),
}
"""Hash functions by their names in the API."""


class KeyType(Struct, frozen=True):
    """What the keys of one type can do, and what that costs."""

    name: str
    label: str  # the name in its versions' descriptions: "P-256"
    key_bytes: int = 0  # length of a symmetric key; 0 for the type hmac, whose keys vary in length
    encrypts: bool = False
    derives: bool = False
    signs: bool = False
    generate: Callable[[], PrivateKey] | None = None  # None for a symmetric type
    is_slow: bool = False  # generating one takes too long for a handler
    private_microseconds: int = 15  # estimated time for signing or decrypting, or for a symmetric key
    public_microseconds: int = 15  # the same for verifying or encrypting
    nonce_bytes: int = NONCE_BYTES

    @property
    def is_symmetric(self) -> bool:
        return self.generate is None


_CURVES: Final = {"secp256r1": "ecdsa-p256", "secp384r1": "ecdsa-p384", "secp521r1": "ecdsa-p521"}
_RAW_PUBLIC_KEYS: Final[dict[int, tuple[str, Callable[[bytes], PublicKey]]]] = {
    32: ("ed25519", ed25519.Ed25519PublicKey.from_public_bytes),
    1312: ("mldsa-44", mldsa.MLDSA44PublicKey.from_public_bytes),
    1952: ("mldsa-65", mldsa.MLDSA65PublicKey.from_public_bytes),
    2592: ("mldsa-87", mldsa.MLDSA87PublicKey.from_public_bytes),
}
"""The public keys that the API shows as raw bytes: type and parser, by length."""


def _rsa(bits: int) -> Callable[[], PrivateKey]:
    return lambda: rsa.generate_private_key(65537, bits)


def _ec(curve: ec.EllipticCurve) -> Callable[[], PrivateKey]:
    return lambda: ec.generate_private_key(curve)


def _signing(
    name: str,
    label: str,
    generate: Callable[[], PrivateKey],
    private_microseconds: int,
    public_microseconds: int,
    *,
    encrypts: bool = False,
    derives: bool = False,
    is_slow: bool = False,
) -> KeyType:
    return KeyType(
        name,
        label,
        encrypts=encrypts,
        derives=derives,
        signs=True,
        generate=generate,
        is_slow=is_slow,
        private_microseconds=private_microseconds,
        public_microseconds=public_microseconds,
    )


KEY_TYPES: Final = {
    kind.name: kind
    for kind in (
        KeyType("aes256-gcm96", "aes256-gcm96", key_bytes=32, encrypts=True, derives=True),
        KeyType("aes128-gcm96", "aes128-gcm96", key_bytes=16, encrypts=True, derives=True),
        KeyType("chacha20-poly1305", "chacha20-poly1305", key_bytes=32, encrypts=True, derives=True),
        KeyType("xchacha20-poly1305", "xchacha20-poly1305", key_bytes=32, encrypts=True, derives=True, nonce_bytes=24),
        # The last two numbers of each row are `private_microseconds` and `public_microseconds`.
        _signing("ed25519", "ed25519", ed25519.Ed25519PrivateKey.generate, 100, 150, derives=True),
        _signing("ecdsa-p256", "P-256", _ec(ec.SECP256R1()), 50, 100),
        _signing("ecdsa-p384", "P-384", _ec(ec.SECP384R1()), 300, 600),
        _signing("ecdsa-p521", "P-521", _ec(ec.SECP521R1()), 350, 600),
        _signing("rsa-2048", "rsa-2048", _rsa(2048), 1_000, 50, encrypts=True, is_slow=True),
        _signing("rsa-3072", "rsa-3072", _rsa(3072), 2_500, 80, encrypts=True, is_slow=True),
        _signing("rsa-4096", "rsa-4096", _rsa(4096), 5_000, 120, encrypts=True, is_slow=True),
        _signing("mldsa-44", "mldsa-44", mldsa.MLDSA44PrivateKey.generate, 1_000, 200, is_slow=True),
        _signing("mldsa-65", "mldsa-65", mldsa.MLDSA65PrivateKey.generate, 1_500, 300, is_slow=True),
        _signing("mldsa-87", "mldsa-87", mldsa.MLDSA87PrivateKey.generate, 2_000, 400, is_slow=True),
        KeyType("hmac", "hmac"),
    )
}
"""The types of keys that this server holds, by their names in the API."""
EXTERNAL: Final = KeyType("external-key", "external-key", encrypts=True, signs=True)
"""A key that another system holds and uses for this server (`external.py`). That system decides what each version can do."""
ALL_TYPES: Final = {**KEY_TYPES, EXTERNAL.name: EXTERNAL}


# -- private keys --


def private_bytes(key: PrivateKey) -> bytes:
    """Return a private key in its stored form: PKCS #8, DER."""
    return key.private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def load_private(kept: bytes) -> PrivateKey:
    """Return the private key from `private_bytes`, or one accepted by `check_kept`.

    It was valid when it was stored, and the barrier guarantees that it has not changed. Checking the primes of an RSA key
    would take sixty times as long as signing with it.
    """
    key = serialization.load_der_private_key(kept, password=None, unsafe_skip_rsa_key_validation=True)
    assert isinstance(key, PrivateKey), "no other keys are stored"
    return key


def check_kept(kind: KeyType, kept: bytes) -> str:
    """Check an imported key, and return its public half as text. Slow for RSA: only for threads.

    Raises:
        ValueError: it is not a valid key of this type; the message says why.
    """
    if kind.is_symmetric:
        shortest, longest = (kind.key_bytes, kind.key_bytes) if kind.key_bytes else (HMAC_BYTES_MIN, HMAC_BYTES_MAX)
        if not shortest <= len(kept) <= longest:
            raise ValueError(f"invalid key size {len(kept)} bytes for key type {kind.name}")
        return ""
    if len(kept) > PRIVATE_BYTES_MAX:
        raise ValueError(f"a private key of {len(kept)} bytes is longer than any of these types")
    try:
        key = serialization.load_der_private_key(kept, password=None, unsafe_skip_rsa_key_validation=True)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise ValueError("error parsing asymmetric key: it must be PKCS #8 in DER, not encrypted, and sound") from None
    if not isinstance(key, PrivateKey):
        raise ValueError(f"invalid key type: expected {kind.name}")  # noqa: TRY004  (what was sent is no key for this)
    check_type(kind, key.public_key())
    if isinstance(key, rsa.RSAPrivateKey):
        check_rsa(key)
    return public_text(key.public_key())


def check_type(kind: KeyType, key: PublicKey) -> None:
    """Check that a public key has this type, with the right size or curve.

    Raises:
        ValueError: it does not; the message has its actual type.
    """
    if (found := type_of(key)) != kind.name:
        raise ValueError(f"invalid key type: expected {kind.name}, got {found}")


def type_of(key: PublicKey) -> str:
    """Return the name of a public key's type, which need not be one of `KEY_TYPES`."""
    if isinstance(key, rsa.RSAPublicKey):
        return f"rsa-{key.key_size}"
    if isinstance(key, ec.EllipticCurvePublicKey):
        return _CURVES.get(key.curve.name, key.curve.name)
    name, _parse = _RAW_PUBLIC_KEYS[len(key.public_bytes_raw())]
    return name


def public_text(key: PublicKey) -> str:
    """Return a public key in the API's form: base64 of the raw bytes for Ed25519 and ML-DSA, PEM for all others."""
    if isinstance(key, ed25519.Ed25519PublicKey | MlDsaPublicKey):
        return base64.b64encode(key.public_bytes_raw()).decode()
    return key.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()


def load_public(text: str) -> PublicKey:
    """Return the public key from `public_text`.

    Raises:
        ValueError: its type is not supported.
    """
    if text.startswith("-----"):
        return parse_public(text)
    raw = base64.b64decode(text)
    if len(raw) not in _RAW_PUBLIC_KEYS:
        raise ValueError("the type of the public key is not supported")
    _, parse = _RAW_PUBLIC_KEYS[len(raw)]
    return parse(raw)


def parse_public(text: str) -> PublicKey:
    """Parse a public key in PEM.

    Raises:
        ValueError: its type is not supported.
    """
    try:
        key = serialization.load_pem_public_key(pem.public_key(text.encode(), "public_key").encode())
    except ValueError, UnsupportedAlgorithm:
        raise ValueError("error parsing public key: it must be a PUBLIC KEY in PEM") from None
    if not isinstance(key, PublicKey):
        raise ValueError("the type of the public key is not supported")  # noqa: TRY004  (as above)
    return key


# -- derivation --


def derive(key: bytes, context: bytes, length: int) -> bytes:
    """Return the key for a context (HKDF with SHA-256, the context as info)."""
    return HKDF(algorithm=hashes.SHA256(), length=length, salt=None, info=context).derive(key)


def derive_by_counter(key: bytes, context: bytes) -> bytes:
    """Return 32 bytes for a context as Vault's oldest keys do: NIST SP 800-108 in counter mode, but counting from 0."""
    # The message is the counter 0, the context, and the length of the result in bits.
    return hmac.digest(key, bytes(4) + context + (256).to_bytes(4), "sha256")


def derive_ed25519(parent: PrivateKey, context: bytes, *, is_like_vault: bool) -> ed25519.Ed25519PrivateKey:
    """Return the signing key for a context.

    Vault derives it from the parent's seed and public key. Keys of release 0.1.0, without `is_like_vault`, use only the seed.
    """
    assert isinstance(parent, ed25519.Ed25519PrivateKey), "only Ed25519 signing keys are derived"
    material = seed_and_public(parent) if is_like_vault else parent.private_bytes_raw()
    return ed25519.Ed25519PrivateKey.from_private_bytes(derive(material, context, 32))


# -- encryption --


def encrypt_symmetric(cipher: Cipher, nonce: bytes, plaintext: bytes, associated: bytes) -> bytes:
    """Return nonce + ciphertext + tag (16)."""
    return nonce + cipher.encrypt(nonce, plaintext, associated or None)


def convergent_nonce(nonce_key: bytes, plaintext: bytes, associated: bytes, length: int) -> bytes:
    """Return a nonce that depends only on the plaintext and the associated data: the start of an HMAC of both.

    Without associated data it is Vault's nonce. Two messages with the same nonce would reveal the authentication key (NIST
    SP 800-38D, section 8), so associated data must be included. That case has its own HMAC key. Otherwise a plaintext that
    starts with the hash of some associated data would get the nonce of another message.
    """
    if not associated:
        return hmac.digest(nonce_key, plaintext, "sha256")[:length]
    both = hashlib.sha256(associated).digest() + plaintext
    return hmac.digest(derive(nonce_key, _CONVERGENT_ASSOCIATED, 32), both, "sha256")[:length]


def older_convergent_nonce(key: bytes, plaintext: bytes, associated: bytes) -> bytes:
    """Return the nonce for keys of release 0.1.0, whose ciphertexts must stay the same; `key` is the encryption key."""
    return convergent_nonce(key if associated else derive(key, _CONVERGENT, 32), plaintext, associated, NONCE_BYTES)


_CONVERGENT: Final = b"conclave transit convergent nonce"
_CONVERGENT_ASSOCIATED: Final = b"conclave transit convergent nonce, associated data"


def decrypt_symmetric(cipher: Cipher, ciphertext: bytes, associated: bytes, nonce_bytes: int = NONCE_BYTES) -> bytes:
    """Decrypt the result of `encrypt_symmetric`.

    Raises:
        InvalidRequest: it was changed, truncated, or encrypted with another key or other associated data.
    """
    if len(ciphertext) < nonce_bytes + TAG_BYTES:
        raise InvalidRequest("invalid ciphertext length")
    try:
        return cipher.decrypt(ciphertext[:nonce_bytes], ciphertext[nonce_bytes:], associated or None)
    except InvalidTag:
        raise InvalidRequest("cipher: message authentication failed") from None


def cipher_of(kind: KeyType, key: bytes) -> Cipher:
    if kind.name == "xchacha20-poly1305":
        return XChaCha20Poly1305(key)
    return ChaCha20Poly1305(key) if kind.name == "chacha20-poly1305" else AESGCM(key)


def _padding(scheme: str) -> padding.AsymmetricPadding:
    match scheme.lower():
        case "" | "oaep":
            return padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)
        case "pkcs1v15":
            return padding.PKCS1v15()
    raise InvalidRequest(f"unknown padding scheme: {scheme}")


def encrypt_rsa(key: rsa.RSAPublicKey, plaintext: bytes, scheme: str) -> bytes:
    """Encrypt with RSAES-OAEP and SHA-256, or with the scheme "pkcs1v15".

    Raises:
        InvalidRequest: the plaintext is too long for the key.
    """
    try:
        return key.encrypt(plaintext, _padding(scheme))
    except ValueError:
        raise InvalidRequest("failed to RSA encrypt the plaintext: message too long for RSA key size") from None


def decrypt_rsa(key: rsa.RSAPrivateKey, ciphertext: bytes, scheme: str) -> bytes:
    """Decrypt the result of `encrypt_rsa`.

    With "pkcs1v15", OpenSSL returns random bytes for a wrong ciphertext, because an error would be a padding oracle.

    Raises:
        InvalidRequest: it was changed, or encrypted with another key.
    """
    try:
        return key.decrypt(ciphertext, _padding(scheme))
    except ValueError:
        raise InvalidRequest("failed to RSA decrypt the ciphertext: crypto/rsa: decryption error") from None


# -- hashes --


def digest(name: str, message: bytes) -> bytes:
    """Return a hash; `name` is the function's name in the API."""
    return hashlib.new(_HASHLIB[name], message).digest()


def hmac_digest(name: str, key: bytes, message: bytes) -> bytes:
    """Return an HMAC (RFC 2104); `name` is the hash function's name in the API."""
    return hmac.digest(key, message, _HASHLIB[name])


_HASHLIB: Final = {name: name.replace("sha2-", "sha").replace("sha3-", "sha3_") for name in HASHES}
