"""The DER that `cryptography` does not write for us: CRLs from entries that are already encoded. Pure.

The library's builder needs an object for each entry, and holds the interpreter's lock while it encodes them all. Here an
entry is encoded once, at its revocation. Sources: RFC 5280, section 5.1; RFC 4055, 5758 and 8410 for the algorithms.
"""

from collections.abc import Sequence
from typing import Final

from cryptography import x509
from cryptography.hazmat import asn1

from conclave.engines.pki.encoding.algorithms import PrivateKey, Scheme
from conclave.engines.pki.encoding.extensions import Extension
from conclave.engines.pki.encoding.formats import moment
from conclave.sdk import InvalidRequest

_BIT_STRING: Final = 0x03
_SEQUENCE: Final = 0x30
_EXPLICIT: Final = 0xA0
_NULL: Final = b"\x05\x00"
_TRUE: Final = b"\x01\x01\xff"
_VERSION_2: Final = b"\x02\x01\x01"
_TEXT_TAGS: Final = (b"\x0c", b"\x13", b"\x16")  # UTF8String, PrintableString, IA5String
_PKCS1: Final = "1.2.840.113549.1.1"


def crl_entry(serial: int, revoked_at: int, extensions: Sequence[Extension] = ()) -> bytes:
    """Return the entry of a certificate that was revoked at this second."""
    return _sequence(asn1.encode_der(serial), _time(revoked_at), _extensions(extensions) if extensions else b"")


def crl_frame(
    issuer_name: bytes,
    key: PrivateKey,
    scheme: Scheme,
    validity: tuple[int, int],
    entries: Sequence[bytes],
    extensions: Sequence[Extension],
) -> tuple[bytes, bytes]:
    """Sign a CRL, and return the bytes before and after its entries. An item of `entries` may hold several."""
    algorithm, length = _algorithm(scheme), sum(map(len, entries))
    before = _VERSION_2 + algorithm + issuer_name + b"".join(map(_time, validity))
    if length:
        before += _header(_SEQUENCE, length)
    after = _tagged(_EXPLICIT, _extensions(extensions))
    before = _header(_SEQUENCE, len(before) + length + len(after)) + before
    after += algorithm + _tagged(_BIT_STRING, b"\0" + scheme.sign(key, b"".join([before, *entries, after])))
    return _header(_SEQUENCE, len(before) + length + len(after)) + before, after


def text(value: str) -> bytes:
    """Return a UTF8String."""
    return asn1.encode_der(value)


def read_text(encoded: bytes) -> str:
    """Return the text in the value of an other name."""
    try:
        return asn1.decode_der(str, _TEXT_TAGS[0] + encoded[1:] if encoded.startswith(_TEXT_TAGS) else encoded)
    except ValueError:
        raise InvalidRequest("could not parse an other SAN of the CSR: its value is not a string") from None


def _algorithm(scheme: Scheme) -> bytes:
    if scheme.key_type == "ed25519":
        return _sequence(_oid("1.3.101.112"))
    rank = (256, 384, 512).index(scheme.hash_bits)  # the OIDs of each family are consecutive
    if scheme.key_type == "ec":
        return _sequence(_oid(f"1.2.840.10045.4.3.{2 + rank}"))
    if not scheme.is_pss:
        return _sequence(_oid(f"{_PKCS1}.{11 + rank}"), _NULL)
    digest = _sequence(_oid(f"2.16.840.1.101.3.4.2.{1 + rank}"), _NULL)
    mask, salt_length = _sequence(_oid(f"{_PKCS1}.8"), digest), asn1.encode_der(scheme.hash_bits // 8)
    parameters = (_tagged(_EXPLICIT + number, each) for number, each in enumerate((digest, mask, salt_length)))
    return _sequence(_oid(f"{_PKCS1}.10"), _sequence(*parameters))


def _extensions(extensions: Sequence[Extension]) -> bytes:
    return _sequence(*map(_extension, extensions))


def _extension(each: Extension) -> bytes:
    return _sequence(asn1.encode_der(each.oid), _TRUE * each.critical, asn1.encode_der(each.value.public_bytes()))


def _time(seconds: int) -> bytes:
    time = moment(seconds)
    return asn1.encode_der(asn1.UTCTime(time) if 1950 <= time.year < 2050 else asn1.GeneralizedTime(time))


def _oid(dotted: str) -> bytes:
    return asn1.encode_der(x509.ObjectIdentifier(dotted))


def _sequence(*parts: bytes) -> bytes:
    return _tagged(_SEQUENCE, b"".join(parts))


def _tagged(tag: int, content: bytes) -> bytes:
    return _header(tag, len(content)) + content


def _header(tag: int, length: int) -> bytes:
    if length < 0x80:
        return bytes((tag, length))
    size = (length.bit_length() + 7) // 8
    return bytes((tag, 0x80 | size)) + length.to_bytes(size, "big")
