"""Reads X.509 certificates and their parts, also those that are not strict DER. Pure.

Source: RFC 5280, section 4.
"""

from typing import Final

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from conclave.caching import Memo
from conclave.sdk.x509 import LIBRARY_ERRORS, Certificate, read_certificates

UNREADABLE: Final = LIBRARY_ERRORS
"""The library's errors for malformed certificates, CRLs and OCSP responses."""
_TEXT_TAGS: Final = {0x0C: "utf-8", 0x12: "ascii", 0x13: "ascii", 0x14: "latin-1", 0x16: "ascii", 0x1E: "utf-16-be"}
"""The encodings of ASN.1's string types, by tag."""


# A cache of parsed PEM texts: `_BUNDLES[text]` calls `function` on a miss.
_BUNDLES: Final[Memo[str, tuple[Certificate, ...]]] = Memo(
    function=lambda text: tuple(map(with_key, read_certificates(text.encode(), "certificate"))),
    size_of=lambda text, certificates: len(text) + sum(map(parsed_bytes, certificates)),
)


def read_bundle(text: str) -> tuple[Certificate, ...]:
    """Return the certificates of a PEM text; none for an empty string. Raises one of `UNREADABLE`."""
    return _BUNDLES[text] if text else ()


def parsed_bytes(certificate: Certificate) -> int:
    """Estimate the memory of a parsed certificate."""
    return 4096 + 4 * len(certificate.der)


def with_key(certificate: Certificate) -> Certificate:
    """Parse the key, which the library reads lazily, so that later uses cannot fail. Raises one of `UNREADABLE`."""
    certificate.public_key()
    return certificate


def extension[E: x509.ExtensionType](certificate: Certificate, kind: type[E]) -> E | None:
    """Return an extension, if the certificate has it."""
    return next((each.value for each in certificate.extensions if isinstance(each.value, kind)), None)


def extension_bytes(certificate: Certificate, oid: str) -> bytes | None:
    """Return the DER value of the extension with this dotted OID, if the certificate has it."""
    return next((each.value.public_bytes() for each in certificate.extensions if each.oid.dotted_string == oid), None)


def text_in(der: bytes) -> str:
    """Return the text of an ASN.1 string; empty for other values."""
    if len(der) < 2 or der[0] not in _TEXT_TAGS:
        return ""
    # The value is a tag byte, a length, and the text. If the high bit of the length's first byte is set, its other bits say
    # how many more bytes the length has.
    length_bytes = der[1] & 0x7F if der[1] & 0x80 else 0
    return der[2 + length_bytes :].decode(_TEXT_TAGS[der[0]], "replace")


def is_authority(certificate: Certificate) -> bool:
    """Whether a certificate may issue others."""
    constraints = extension(certificate, x509.BasicConstraints)
    return constraints is not None and constraints.ca


def allows_clients(certificate: Certificate) -> bool:
    """Whether the extended key usage, if there is one, allows client authentication."""
    usages = extension(certificate, x509.ExtendedKeyUsage)
    wanted = {ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE}
    return usages is None or not wanted.isdisjoint(usages)
