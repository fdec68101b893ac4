"""The formats `pkcs12_bundle` and `jks_bundle`: a certificate, its chain and perhaps its key in one file. Pure.

Without a key, the file is a trust store. The PKCS #12 writer of `cryptography` is not used: it has no PBMAC1 and no empty
password, and cannot keep the bytes of a certificate that is not strict DER. `sdk/x509.py` encodes the ASN.1.

A PKCS #12 file holds *bags*, each with one certificate or key. Here it has an encrypted part with all certificates, a part
with the encrypted key, and a MAC over both. The leaf and its key share a local key id, by which readers pair them.

A JKS file is a magic number and a version, the number of entries, the entries, and a SHA-1 digest that includes the
password. An entry has a kind (1: a key with its chain; 2: a trusted certificate), an alias, a time and its content.

Sources: RFC 7292 (PKCS #12), RFC 8018 (PBES2), RFC 9579 (PBMAC1); JKS as Java's `keytool` reads it.
"""

import hashlib
import hmac
import math
import struct
from collections.abc import Callable, Sequence
from itertools import cycle, islice
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat import asn1
from cryptography.hazmat.primitives import padding
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from conclave.sdk.x509 import FIRST, OCTETS, SEQUENCE, SET, encode

type Random = Callable[[int], bytes]

ITERATIONS: Final = 2048
"""OpenSSL's default. It does not protect a weak password."""
_PFX_VERSION: Final = 3
_ENCRYPTED_DATA_VERSION: Final = 0
_ENCRYPTED_CONTENT_TAG: Final = 0x80  # [0], implicit
_SHA256_BLOCK_BYTES: Final = 64
_MAC_KEY_PURPOSE: Final = b"\x03"  # RFC 7292, appendix B.3
_NULL: Final = b"\x05\x00"
# Object identifiers (OIDs).
_DATA = "1.2.840.113549.1.7.1"
_ENCRYPTED_DATA = "1.2.840.113549.1.7.6"
_PBKDF2 = "1.2.840.113549.1.5.12"
_PBES2 = "1.2.840.113549.1.5.13"
_PBMAC1 = "1.2.840.113549.1.5.14"
_SHA256 = "2.16.840.1.101.3.4.2.1"
_HMAC_SHA256 = "1.2.840.113549.2.9"
_AES256_CBC = "2.16.840.1.101.3.4.1.42"
_KEY_BAG = "1.2.840.113549.1.12.10.1.2"
_CERTIFICATE_BAG = "1.2.840.113549.1.12.10.1.3"
_X509_CERTIFICATE = "1.2.840.113549.1.9.22.1"
_LOCAL_KEY_ID = "1.2.840.113549.1.9.21"
_JAVA_TRUSTED = "2.16.840.1.113894.746875.1.1"
_ANY_PURPOSE = "2.5.29.37.0"
_JKS_PROTECTOR: Final = "1.3.6.1.4.1.42.2.17.1.1"

_JKS_START: Final = bytes.fromhex("feedfeed00000002")  # the magic number, and version 2
_JKS_KEY_ENTRY: Final = 1
_JKS_TRUSTED_ENTRY: Final = 2
_JKS_DIGEST_TEXT: Final = b"Mighty Aphrodite"  # a fixed text that the format puts into the digest


class _Encrypted(NamedTuple):
    scheme: bytes  # the identifier of the algorithm, with its parameters
    ciphertext: bytes


def pkcs12(certificates: Sequence[bytes], key: bytes, password: str, random: Random, *, has_pbmac1: bool) -> bytes:
    """Return a PKCS #12 file, encrypted with AES-256.

    Args:
        certificates: in DER, the leaf first.
        key: the leaf's, as PKCS #8; empty for a trust store.
        password: may be empty.
        random: returns random bytes.
        has_pbmac1: protect its integrity as RFC 9579 does, which older programs cannot read.
    """
    if key:
        link = _attribute(_LOCAL_KEY_ID, encode(OCTETS, hashlib.sha256(certificates[0]).digest()[:20]))
        leaf, *chain = certificates
        bags = [_certificate_bag(leaf, link), *map(_certificate_bag, chain)]
        content = _sequence(_certificates_part(bags, password, random), _key_part(key, link, password, random))
    else:
        # Java takes a certificate without a key as trusted only if its bag has this attribute.
        trusted = _attribute(_JAVA_TRUSTED, _oid(_ANY_PURPOSE))
        bags = [_certificate_bag(der, trusted) for der in certificates]
        content = _sequence(_certificates_part(bags, password, random))
    mac = _mac(content, password, random(16), has_pbmac1=has_pbmac1)
    return _sequence(asn1.encode_der(_PFX_VERSION), _typed(_DATA, encode(OCTETS, content)), mac)


def jks(certificates: Sequence[bytes], key: bytes, password: str, random: Random, *, alias: str, now_ms: int) -> bytes:
    """Return a Java key store. `alias` names the key, and trusted certificates are numbered; the rest as for `pkcs12`."""
    secret = password.encode("utf-16-be")
    encoded = [_with_short_length(b"X.509") + _with_long_length(der) for der in certificates]
    if key:
        protected_key = _with_long_length(_jks_protected(key, secret, random(20)))
        chain = len(encoded).to_bytes(4) + b"".join(encoded)
        entries = [_jks_entry(_JKS_KEY_ENTRY, alias.lower(), now_ms, protected_key + chain)]
    else:
        entries = [_jks_entry(_JKS_TRUSTED_ENTRY, str(number), now_ms, each) for number, each in enumerate(encoded, 1)]
    content = _JKS_START + len(entries).to_bytes(4) + b"".join(entries)
    return content + _sha1(secret + _JKS_DIGEST_TEXT + content)


def _certificate_bag(der: bytes, attributes: bytes = b"") -> bytes:
    return _typed(_CERTIFICATE_BAG, _typed(_X509_CERTIFICATE, encode(OCTETS, der)), attributes)


def _certificates_part(bags: Sequence[bytes], password: str, random: Random) -> bytes:
    """Return the part that is encrypted as a whole."""
    encrypted = _encrypted(_sequence(*bags), password, random)
    content_info = _sequence(_oid(_DATA), encrypted.scheme, encode(_ENCRYPTED_CONTENT_TAG, encrypted.ciphertext))
    return _typed(_ENCRYPTED_DATA, _sequence(asn1.encode_der(_ENCRYPTED_DATA_VERSION), content_info))


def _key_part(key: bytes, link: bytes, password: str, random: Random) -> bytes:
    """Return the part with the key's bag, in which only the key itself is encrypted."""
    encrypted = _encrypted(key, password, random)
    bag = _typed(_KEY_BAG, _sequence(encrypted.scheme, encode(OCTETS, encrypted.ciphertext)), link)
    return _typed(_DATA, encode(OCTETS, _sequence(bag)))


def _encrypted(content: bytes, password: str, random: Random) -> _Encrypted:
    key, derivation = _derived(password, random(16))
    iv = random(16)
    padder = padding.PKCS7(128).padder()
    cipher = Cipher(algorithms.AES(key), modes.CBC(iv)).encryptor()
    ciphertext = cipher.update(padder.update(content) + padder.finalize()) + cipher.finalize()
    encryption = _sequence(_oid(_AES256_CBC), encode(OCTETS, iv))
    return _Encrypted(_sequence(_oid(_PBES2), _sequence(derivation, encryption)), ciphertext)


def _derived(password: str, salt: bytes) -> tuple[bytes, bytes]:
    """Return a key of 32 bytes, and the identifier of its derivation."""
    iterations_and_key_length = asn1.encode_der(ITERATIONS) + asn1.encode_der(32)
    parameters = _sequence(encode(OCTETS, salt), iterations_and_key_length, _sequence(_oid(_HMAC_SHA256), _NULL))
    return hashlib.pbkdf2_hmac("sha256", password.encode(), salt, ITERATIONS), _sequence(_oid(_PBKDF2), parameters)


def _mac(content: bytes, password: str, salt: bytes, *, has_pbmac1: bool) -> bytes:
    if has_pbmac1:
        key, derivation = _derived(password, salt)
        algorithm = _sequence(_oid(_PBMAC1), _sequence(derivation, _sequence(_oid(_HMAC_SHA256), _NULL)))
    else:
        key = _older_mac_key(password, salt)
        algorithm = _sequence(_oid(_SHA256), _NULL)
    digest = _sequence(algorithm, encode(OCTETS, hmac.digest(key, content, "sha256")))
    return _sequence(digest, encode(OCTETS, salt), asn1.encode_der(ITERATIONS))


def _older_mac_key(password: str, salt: bytes) -> bytes:
    """Derive a key as RFC 7292, appendix B.2, does. It has the length of one hash, so the first round is enough."""
    terminated_password = f"{password}\0".encode("utf-16-be")
    key = _whole_blocks(_MAC_KEY_PURPOSE) + _whole_blocks(salt) + _whole_blocks(terminated_password)
    for _ in range(ITERATIONS):
        key = hashlib.sha256(key).digest()
    return key


def _whole_blocks(data: bytes) -> bytes:
    """Repeat the data up to the next multiple of the block size."""
    block_count = math.ceil(len(data) / _SHA256_BLOCK_BYTES)
    return bytes(islice(cycle(data), block_count * _SHA256_BLOCK_BYTES))


def _jks_entry(kind: int, alias: str, now_ms: int, content: bytes) -> bytes:
    return kind.to_bytes(4) + _with_short_length(alias.encode()) + now_ms.to_bytes(8) + content


def _jks_protected(key: bytes, secret: bytes, salt: bytes) -> bytes:
    """Encrypt a key as JKS does: XOR with a chain of SHA-1 hashes, between the salt and a checksum."""
    stream = b""
    block = salt
    while len(stream) < len(key):
        block = _sha1(secret + block)
        stream += block
    sealed = salt + bytes(a ^ b for a, b in zip(key, stream, strict=False)) + _sha1(secret + key)
    return _sequence(_sequence(_oid(_JKS_PROTECTOR), _NULL), encode(OCTETS, sealed))


def _sha1(data: bytes) -> bytes:
    return hashlib.sha1(data).digest()  # noqa: S324  # JKS has no other hash


def _with_short_length(data: bytes) -> bytes:
    return struct.pack(">H", len(data)) + data


def _with_long_length(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def _typed(kind: str, value: bytes, attributes: bytes = b"") -> bytes:
    """Return a bag or a `ContentInfo`: the OID of its type, its value with the tag `[0]`, and any attributes."""
    return _sequence(_oid(kind), encode(FIRST, value), encode(SET, attributes) if attributes else b"")


def _attribute(kind: str, value: bytes) -> bytes:
    return _sequence(_oid(kind), encode(SET, value))


def _sequence(*parts: bytes) -> bytes:
    return encode(SEQUENCE, *parts)


def _oid(dotted: str) -> bytes:
    return asn1.encode_der(x509.ObjectIdentifier(dotted))
