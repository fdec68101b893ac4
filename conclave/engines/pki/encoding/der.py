"""Encodes CRLs, signing requests and OCSP responses as DER. Pure.

Each takes two calls, and the caller signs in between. The first call returns the *content*, the bytes to be signed. The
second adds the signature:

    signing request    request_content, signed
    OCSP response      ocsp_content, ocsp_response
    CRL                unsigned_crl, UnsignedCrl.frame

The builders of `cryptography` do both in one call, so they cannot wait for the signature of an external key. Its CRL builder
also holds the interpreter's lock while it encodes all entries. Here, an entry is encoded once, at its revocation.

Times are seconds since 1970. A `Scheme` is a signature algorithm with its parameters.

A DER value is a tag, a length and the content. The tag `_EXPLICIT + n` is the one that the RFCs write as `[n]`.

A CRL is stored without its entries (`engines/pki/store/crl_store.py`). Its *frame* is the bytes before and after them, so
the complete CRL is `before + entries + after`.

Sources: RFC 5280, section 5.1; RFC 2986; RFC 6960, section 4.2.1; RFC 4055, 5758, 8410 and 9881 for the algorithms.
"""

from collections.abc import Sequence
from functools import cache, lru_cache
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat import asn1
from cryptography.x509 import ocsp

from conclave.engines.pki.encoding.algorithms import PublicKey, Scheme, public_der
from conclave.engines.pki.encoding.extensions import Extension
from conclave.engines.pki.encoding.formats import moment
from conclave.sdk import InvalidRequest
from conclave.sdk.x509 import ML_DSA_OIDS, OCTETS, Certificate

_BIT_STRING: Final = 0x03
_SEQUENCE: Final = 0x30
_SET: Final = 0x31
_EXPLICIT: Final = 0xA0
_NULL: Final = b"\x05\x00"
_TRUE: Final = b"\x01\x01\xff"
_VERSION_2: Final = b"\x02\x01\x01"  # the INTEGER 1, because versions count from 0
_UTF8_TAG: Final = b"\x0c"
_ASCII_TAGS: Final = (b"\x13", b"\x16")  # PrintableString, IA5String
_EXTENSION_REQUEST: Final = "1.2.840.113549.1.9.14"
_BASIC_RESPONSE: Final = "1.3.6.1.5.5.7.48.1.1"
_SUCCESSFUL = b"\x0a\x01\x00"  # the status of an OCSP response
# The three statuses of a certificate in OCSP. Two are complete values; `_REVOKED` is a tag, whose content is the time.
_GOOD = b"\x80\x00"
_UNKNOWN = b"\x82\x00"
_REVOKED: Final = _EXPLICIT + 1
# The tags of other fields in an OCSP response.
_RESPONDER_BY_NAME: Final = _EXPLICIT + 1
_RESPONDER_BY_KEY: Final = _EXPLICIT + 2
_NEXT_UPDATE: Final = _EXPLICIT
_RESPONSE_EXTENSIONS: Final = _EXPLICIT + 1
_HASH_OIDS: Final = {
    "sha1": "1.3.14.3.2.26",
    "sha224": "2.16.840.1.101.3.4.2.4",
    "sha256": "2.16.840.1.101.3.4.2.1",
    "sha384": "2.16.840.1.101.3.4.2.2",
    "sha512": "2.16.840.1.101.3.4.2.3",
}
_ECDSA_OIDS: Final = {256: "1.2.840.10045.4.3.2", 384: "1.2.840.10045.4.3.3", 512: "1.2.840.10045.4.3.4"}
_RSA_OIDS: Final = {256: "1.2.840.113549.1.1.11", 384: "1.2.840.113549.1.1.12", 512: "1.2.840.113549.1.1.13"}
"""Signature algorithms by the bits of their hash."""
_RSA_PSS: Final = "1.2.840.113549.1.1.10"
_MGF1: Final = "1.2.840.113549.1.1.8"
_ED25519: Final = "1.3.101.112"


def signed(content: bytes, scheme: Scheme, signature: bytes) -> bytes:
    """Return a content with its signature: a certificate, a signing request, or the inner part of an OCSP response."""
    return _sequence(content, _signature(scheme, signature))


def request_content(subject: x509.Name, key: PublicKey, extensions: Sequence[Extension]) -> bytes:
    """Return the part of a signing request that is signed."""
    attribute = _sequence(_oid(_EXTENSION_REQUEST), _tagged(_SET, _extensions(extensions))) if extensions else b""
    version_1 = asn1.encode_der(0)
    return _sequence(version_1, subject.public_bytes(), public_der(key), _tagged(_EXPLICIT, attribute))


def ocsp_status(request: ocsp.OCSPRequest, revoked_at: int | None, *, has_issuer: bool) -> bytes:
    """Return the id and the status of the requested certificate, for `ocsp_content`.

    Unless it is revoked, the status is "good" if the mount has the issuer that the request names, and otherwise "unknown".
    """
    identity = _sequence(
        _digest(request.hash_algorithm.name),
        _tagged(OCTETS, request.issuer_name_hash),
        _tagged(OCTETS, request.issuer_key_hash),
        asn1.encode_der(request.serial_number),
    )
    if revoked_at is not None:
        return identity + _tagged(_REVOKED, _generalized(revoked_at))
    return identity + (_GOOD if has_issuer else _UNKNOWN)


def ocsp_content(
    responder: Certificate, status: bytes, now: int, lifetime_seconds: int, extensions: Sequence[Extension]
) -> bytes:
    """Return the part of an OCSP response that is signed. A responder whose name is not strict DER is named by its key."""
    if responder.is_strict:
        name = _tagged(_RESPONDER_BY_NAME, responder.subject_der)
    else:
        key_hash = x509.SubjectKeyIdentifier.from_public_key(responder.public_key()).digest
        name = _tagged(_RESPONDER_BY_KEY, asn1.encode_der(key_hash))
    time = _generalized(now)
    expiry = _tagged(_NEXT_UPDATE, _generalized(now + lifetime_seconds)) if lifetime_seconds else b""
    listed = _tagged(_RESPONSE_EXTENSIONS, _extensions(extensions)) if extensions else b""
    single_response = _sequence(status, time, expiry)
    return _sequence(name, time, _sequence(single_response), listed)


def ocsp_response(content: bytes, scheme: Scheme, signature: bytes) -> bytes:
    """Return a successful OCSP response."""
    basic = _sequence(_oid(_BASIC_RESPONSE), _tagged(OCTETS, signed(content, scheme, signature)))
    return _sequence(_SUCCESSFUL, _tagged(_EXPLICIT, basic))


def crl_entry(serial: int, revoked_at: int, extensions: Sequence[Extension] = ()) -> bytes:
    """Return the entry of a certificate that was revoked at this second."""
    return _sequence(asn1.encode_der(serial), _time(revoked_at), _extensions(extensions) if extensions else b"")


class UnsignedCrl(NamedTuple):
    """The part of a CRL that is signed."""

    scheme: Scheme
    before: bytes
    content: bytes  # all of it: `before`, the entries and `after`
    after: bytes

    def frame(self, signature: bytes) -> tuple[bytes, bytes]:
        """Return the bytes before and after the entries of the signed CRL."""
        end = _signature(self.scheme, signature)
        return _header(_SEQUENCE, len(self.content) + len(end)) + self.before, self.after + end


def unsigned_crl(
    issuer_name: bytes,
    scheme: Scheme,
    validity: tuple[int, int],
    entries: Sequence[bytes],
    extensions: Sequence[Extension],
) -> UnsignedCrl:
    """Return the part of a CRL that is signed.

    `validity` has its `thisUpdate` and `nextUpdate`. Each item of `entries` is a result of `crl_entry`, or several joined.
    """
    entry_bytes = sum(map(len, entries))
    fields = _VERSION_2 + algorithm(scheme) + issuer_name + b"".join(map(_time, validity))
    entries_header = _header(_SEQUENCE, entry_bytes) if entry_bytes else b""  # A CRL without entries omits their list.
    after = _tagged(_EXPLICIT, _extensions(extensions))
    content_bytes = len(fields) + len(entries_header) + entry_bytes + len(after)
    before = _header(_SEQUENCE, content_bytes) + fields + entries_header
    return UnsignedCrl(scheme, before, b"".join([before, *entries, after]), after)


def text(value: str) -> bytes:
    """Return a UTF8String."""
    return asn1.encode_der(value)


def read_text(encoded: bytes) -> str:
    """Return the text in the value of an `otherName`, a kind of subject alternative name."""
    if encoded.startswith(_ASCII_TAGS):  # The library decodes a `str` only from a UTF8String, which includes ASCII.
        encoded = _UTF8_TAG + encoded[1:]
    try:
        return asn1.decode_der(str, encoded)
    except ValueError:
        raise InvalidRequest("could not parse an other SAN of the CSR: its value is not a string") from None


@cache
def algorithm(scheme: Scheme) -> bytes:
    """Return the identifier of a signature algorithm."""
    if scheme.key_type == "mldsa":
        return _sequence(asn1.encode_der(ML_DSA_OIDS[scheme.parameter_set]))
    if scheme.key_type == "ed25519":
        return _sequence(_oid(_ED25519))
    if scheme.key_type == "ec":
        return _sequence(_oid(_ECDSA_OIDS[scheme.hash_bits]))
    if not scheme.is_pss:
        return _sequence(_oid(_RSA_OIDS[scheme.hash_bits]), _NULL)
    digest = _digest(f"sha{scheme.hash_bits}")
    mask = _sequence(_oid(_MGF1), digest)
    salt_length = asn1.encode_der(scheme.hash_bits // 8)
    parameters = _sequence(
        _tagged(_EXPLICIT, digest), _tagged(_EXPLICIT + 1, mask), _tagged(_EXPLICIT + 2, salt_length)
    )
    return _sequence(_oid(_RSA_PSS), parameters)


@cache
def _digest(name: str) -> bytes:
    return _sequence(_oid(_HASH_OIDS[name]), _NULL)


def _signature(scheme: Scheme, signature: bytes) -> bytes:
    # The first byte of a BIT STRING is the number of unused bits at its end.
    return algorithm(scheme) + _tagged(_BIT_STRING, b"\0" + signature)


def _extensions(extensions: Sequence[Extension]) -> bytes:
    return _sequence(*map(_extension, extensions))


def _extension(each: Extension) -> bytes:
    critical = _TRUE if each.critical else b""  # DER omits the default, false.
    return _sequence(asn1.encode_der(each.oid), critical, asn1.encode_der(each.value.public_bytes()))


def _time(seconds: int) -> bytes:
    # RFC 5280 demands UTCTime for the years that its two digits can express.
    time = moment(seconds)
    return asn1.encode_der(asn1.UTCTime(time) if 1950 <= time.year < 2050 else asn1.GeneralizedTime(time))


@lru_cache(maxsize=8)  # The responses of one second have the same times.
def _generalized(seconds: int) -> bytes:
    return asn1.encode_der(asn1.GeneralizedTime(moment(seconds)))


@cache
def _oid(dotted: str) -> bytes:
    return asn1.encode_der(x509.ObjectIdentifier(dotted))


def _sequence(*parts: bytes) -> bytes:
    return _tagged(_SEQUENCE, b"".join(parts))


def _tagged(tag: int, content: bytes) -> bytes:
    return _header(tag, len(content)) + content


def _header(tag: int, length: int) -> bytes:
    # A length below 128 is one byte. A larger one starts with 0x80 plus the number of its bytes: 300 is 82 01 2C.
    if length < 0x80:
        return bytes((tag, length))
    size = (length.bit_length() + 7) // 8
    return bytes((tag, 0x80 | size)) + length.to_bytes(size, "big")
