"""Certificates, requests, keys, serial numbers and times as they appear in fields and responses. Pure.

Everything from a client is parsed completely here, so that later code meets no parsing errors.
"""

import re
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_pem_private_key
from msgspec import Struct

from conclave.engines.pki.encoding.algorithms import KeyKind, PrivateKey, PublicKey, kind_of, supported
from conclave.sdk import InvalidRequest
from conclave.sdk.formats import TextError, base64_text, clean_value, pem
from conclave.sdk.x509 import LIBRARY_ERRORS, OCTETS, SEQUENCE, Certificate, Request, encode

OBJECT_CHARACTERS_MAX: Final = 64 * 1024
"""The longest certificate, request or key in PEM form; one with 256 usual names has a fifth of that."""
SUBJECT_ATTRIBUTES_MAX: Final = 512
"""Enough for 256 user ids. Copying thousands into a certificate would hold the event loop."""
_CSR_BEGIN: Final = "-----BEGIN CERTIFICATE REQUEST-----\n"
_CSR_END: Final = "\n-----END CERTIFICATE REQUEST-----"
_SERIAL: Final = re.compile(r"[0-9a-fA-F]{1,64}")
_SEED_AND_EXPANSION: Final = re.compile(
    rb"""
    \x30\x82..                                       # PKCS 8: a sequence, with two bytes of length
    (?P<version_and_algorithm>
        \x02\x01\x00                                 # version 0
        \x30\x0b\x06\x09                             # a sequence with one OID:
        \x60\x86\x48\x01\x65\x03\x04\x03[\x11-\x13]  # ML-DSA-44, -65 or -87
    )
    \x04\x82..                                       # the private key: an octet string
    \x30\x82..                                       # with a sequence of the seed and the expanded key
    \x04\x20(?P<seed>.{32})
    """,
    re.DOTALL | re.VERBOSE,
)
"""The start of an ML-DSA key in the form `both` of RFC 9881, section 6."""
_LAST_SECOND: Final = 253_402_300_799  # 9999-12-31T23:59:59Z


class SigningRequest(Struct, frozen=True):
    """A verified CSR."""

    subject: x509.Name
    extensions: x509.Extensions
    key: PublicKey
    kind: KeyKind
    source: Request


def pem_objects(text: str, field: str, characters_max: int = OBJECT_CHARACTERS_MAX) -> list[tuple[str, bytes]]:
    """Return the label and the PEM text of each object in a field."""
    if len(text) > characters_max:
        raise InvalidRequest(f"{field} has at most {characters_max >> 10} KiB")
    try:
        return [(label, block.encode()) for label, block in pem.objects(text.encode(), field)]
    except TextError as error:
        raise InvalidRequest(str(error)) from None


def first_object(text: str, field: str, label: str, characters_max: int = OBJECT_CHARACTERS_MAX) -> bytes:
    """Return the first object in a field whose label ends with `label`."""
    for found, block in pem_objects(text, field, characters_max):
        if found.endswith(label):
            return block
    raise InvalidRequest(f"{field} contains no data: expected a block that starts with -----BEGIN {label}-----")


def parse_csr(text: str) -> SigningRequest:
    """Return the signing request in a field, after `check_csr`."""
    if not text:
        raise InvalidRequest('"csr" is empty')
    return check_csr(_csr_bytes(text))


def _csr_bytes(text: str) -> bytes:
    """Return the DER of a CSR."""
    # A fast path: programs send one clean PEM block. Any other text goes through `first_object`, which repairs pasted text.
    if len(text) <= OBJECT_CHARACTERS_MAX and text.startswith(_CSR_BEGIN):
        lines, end, rest = text.removeprefix(_CSR_BEGIN).partition(_CSR_END)
        is_single_block = end == _CSR_END and rest in ("", "\n")
        if is_single_block:
            der = _exact_base64(lines.replace("\n", ""))
            if der:
                return der
    return pem.der_of(first_object(text, "csr", "CERTIFICATE REQUEST").decode())


def _exact_base64(text: str) -> bytes | None:
    """Decode Base64; None unless the text is exactly what encoding the result would give."""
    try:
        data = base64_text.decode(text)
    except ValueError:
        return None
    return data if base64_text.encode(data) == text else None


def check_csr(der: bytes) -> SigningRequest:
    """Return a signing request if all its parts are readable and its own key has signed it."""
    try:
        request = Request(der)
        key = supported(request.public_key())
    except LIBRARY_ERRORS as error:
        raise InvalidRequest(f"certificate request could not be parsed: {error}") from None
    if len(request.subject) > SUBJECT_ATTRIBUTES_MAX:
        raise InvalidRequest(f"the subject of a CSR has at most {SUBJECT_ATTRIBUTES_MAX} attributes")
    if not request.is_signed_by(key):
        raise InvalidRequest("request signature invalid: the request is corrupt, or was not signed by its own key")
    return SigningRequest(request.subject, request.extensions, key, kind_of(key), request)


def load_certificate(block: bytes) -> Certificate:
    """Return the certificate in a PEM block if all its parts are readable."""
    try:
        certificate = Certificate(pem.der_of(block.decode()))
        supported(certificate.public_key())
        if not 0 <= certificate.serial_number < 2**256 or expiry_of(certificate) < 0:
            raise InvalidRequest("error parsing certificate: its serial number or its expiry is out of range")
    except LIBRARY_ERRORS as error:
        raise InvalidRequest(f"error parsing certificate: {error}") from None
    return certificate


def load_private_key(block: bytes) -> PrivateKey:
    """Return the key in a PEM block if its private part matches its public part."""
    try:
        # OpenSSL's check of RSA keys holds the interpreter's lock for up to seconds, even in a thread. So `_is_consistent`
        # replaces it.
        key = load_pem_private_key(_seed_only(block), None, unsafe_skip_rsa_key_validation=True)
    except LIBRARY_ERRORS:
        raise InvalidRequest(
            "failed to parse the private key: expected PKCS#1, SEC 1 or PKCS#8; for ML-DSA, PKCS#8 with the seed"
        ) from None
    supported(key.public_key())
    assert isinstance(key, PrivateKey), "its public key is supported"
    if isinstance(key, rsa.RSAPrivateKey) and not _is_consistent(key.private_numbers()):
        raise InvalidRequest("failed to parse the private key: its numbers do not belong together")
    return key


def _seed_only(block: bytes) -> bytes:
    """Drop the expanded key that OpenSSL writes after the seed of an ML-DSA key; the library does not read it."""
    found = _SEED_AND_EXPANSION.match(pem.der_of(block.decode()))
    if found is None:
        return block
    seed = encode(0x80, found["seed"])  # The tag [0] selects the form `seed`.
    der = encode(SEQUENCE, found["version_and_algorithm"], encode(OCTETS, seed))
    return written_der(der, label="PRIVATE KEY").encode()


def _is_consistent(key: rsa.RSAPrivateNumbers) -> bool:
    """Check the relations of RFC 8017, section 3.2, except that the factors are prime."""
    n = key.public_numbers.n
    e = key.public_numbers.e
    if n % 2 == 0:
        return False
    if not all(1 < part < n for part in (key.p, key.q, key.d, key.iqmp)):
        return False
    if key.p * key.q != n:
        return False
    if (key.q * key.iqmp) % key.p != 1:
        return False
    for prime, crt_exponent in ((key.p, key.dmp1), (key.q, key.dmq1)):
        if crt_exponent != key.d % (prime - 1):
            return False
        if (e * crt_exponent) % (prime - 1) != 1:
            return False
    return True


def written_der(der: bytes, form: str = "pem", label: str = "CERTIFICATE") -> str:
    """Return a certificate or request as Base64 if `form` is "der", and otherwise as PEM without the last newline."""
    text = base64_text.encode(der)
    return text if form == "der" else pem.enclosed(label, text)


def written_key(key: PrivateKey, form: str = "pem", private_key_format: str = "") -> str:
    """Return a private key like `written_der`. Ed25519 and ML-DSA keys exist only as PKCS#8."""
    is_pkcs8 = private_key_format == "pkcs8" or not isinstance(key, (ec.EllipticCurvePrivateKey, rsa.RSAPrivateKey))
    layout = PrivateFormat.PKCS8 if is_pkcs8 else PrivateFormat.TraditionalOpenSSL
    if form == "der":
        return base64_text.encode(key.private_bytes(Encoding.DER, layout, NoEncryption()))
    return key.private_bytes(Encoding.PEM, layout, NoEncryption()).decode().rstrip()


def serial_text(number: int) -> str:
    """Return a serial number as "1a:2b:…"."""
    byte_count = (number.bit_length() + 7) // 8 or 1  # The number 0 takes one byte, too.
    return number.to_bytes(byte_count, "big").hex(":")


def serial_number(text: str) -> int | None:
    """Return the value of a hexadecimal serial number with colons, dashes or no separators; None for any other text."""
    digits = clean_value(text).replace(":", "").replace("-", "")
    return int(digits, 16) if _SERIAL.fullmatch(digits) else None


def normal_serial(text: str) -> str:
    """Return a serial number as `serial_text` does. Other text, such as a glob, gets lower case, and colons for dashes."""
    number = serial_number(text)
    return text.lower().replace("-", ":") if number is None else serial_text(number)


@lru_cache(maxsize=32)  # The certificates of one second and role have the same times.
def moment(seconds: int) -> datetime:
    """Return seconds since 1970 as a time in UTC."""
    return datetime.fromtimestamp(seconds, UTC)


def expiry_of(certificate: Certificate) -> int:
    """Return the end of a certificate's validity, in seconds since 1970."""
    return int(certificate.not_valid_after_utc.timestamp())


def parse_time(text: str, field: str) -> int:
    """Return an RFC 3339 time as seconds since 1970."""
    try:
        parsed = datetime.fromisoformat(clean_value(text))
    except ValueError:
        parsed = None
    if parsed is None or parsed.tzinfo is None or not 0 <= parsed.timestamp() <= _LAST_SECOND:
        raise InvalidRequest(f"{field} must be a time from 1970 to 9999 in the form YYYY-MM-DDTHH:MM:SSZ")
    return int(parsed.timestamp())


def parse_oid(text: str, field: str) -> x509.ObjectIdentifier:
    """Return an object identifier such as "1.3.6.1"."""
    try:
        return x509.ObjectIdentifier(clean_value(text))
    except ValueError:
        raise InvalidRequest(f'{field}: "{text}" could not be parsed as a valid oid') from None
