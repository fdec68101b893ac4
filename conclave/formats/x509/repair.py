"""Rewrites certificates and signing requests that are not strict DER into a form that `cryptography` reads. Pure.

Devices and older authorities spell out default values, leave sets unsorted, and put Latin-1 into names. Go's parser, and so
Vault, accepts that. Lengths must still be definite and minimal, as in Go. The result is only for reading, because its
signature covers the original bytes. `reader.py` is the interface. Every function raises `ValueError` for input beyond repair.

An encoded ASN.1 value is a tag, a length and the content. The content of a sequence or set is further values, its *members*.

Sources: RFC 5280, section 4; RFC 2986; X.690, sections 10 and 11 (the rules of DER).
"""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import UTC
from typing import Final, NamedTuple

from asn1crypto import core, parser

BYTES_MAX: Final = 16 << 10
"""The largest input; usual ones have 2 KiB."""
ELEMENTS_MAX: Final = 512
"""Members of one sequence or set."""
FIELDS_MAX: Final = 16
"""Members of a structure, attributes of a request, and attributes in one part of a name."""
NAME_PARTS_MAX: Final = 32
EXTENSIONS_MAX: Final = 64
"""Each one is parsed separately; usual certificates have ten."""
# The tags of ASN.1 values, as their first byte. From 0x80 on, a tag is the number of a field, and its meaning depends on
# the enclosing structure: 0xA3 is the extensions in a certificate, but an X.400 address among alternative names.
BOOLEAN = 0x01
INTEGER = 0x02
BITS = 0x03
OCTETS = 0x04
OID = 0x06
UTF8 = 0x0C
PRINTABLE = 0x13
T61 = 0x14
TIME = 0x18
SEQUENCE = 0x30
SET = 0x31
FIRST = 0xA0  # the constructed field [0]
_EXTENSIONS = 0xA3
_X400_ADDRESS = 0xA3
_DIRECTORY_NAME = 0xA4
_EDI_NAME = 0xA5
_ADDRESS = 0x87
# Whole encoded values: tag, length and content.
_TRUE = b"\x01\x01\xff"
_FALSE = b"\x01\x01\x00"
_ZERO = b"\x02\x01\x00"
_STRING_TAGS: Final = (UTF8, 0x12, PRINTABLE, T61, 0x16, 0x1A, 0x1C, 0x1E)
"""The numbers are NumericString, IA5String, VisibleString, UniversalString and BMPString."""
_PSS: Final = bytes.fromhex("06092a864886f70d01010a")
"""1.2.840.113549.1.1.10, the id of RSASSA-PSS."""
_ECDSA_ARC: Final = bytes.fromhex("2a8648ce3d04")
"""1.2.840.10045.4, the start of the ids of ECDSA with each hash."""
_NULL: Final = b"\x05\x00"
_DEFAULT_TRAILER: Final = bytes.fromhex("a303020101")
"""The field [3] of PSS's parameters with its default, the number 1."""
_PKCS9_REQUEST: Final = bytes.fromhex("06092a864886f70d01090e")
_MICROSOFT_REQUEST: Final = bytes.fromhex("060a2b06010401823702010e")
_EXTENSION_REQUESTS: Final = (_PKCS9_REQUEST, _MICROSOFT_REQUEST)
"""The ids of the attributes in which a signing request lists extensions. Microsoft's counts only if the other is absent."""
_NEARLY_PRINTABLE: Final = re.compile(rb"[A-Za-z0-9 '()+,./:=?*&-]*")


class Element(NamedTuple):
    """An ASN.1 value."""

    tag: int  # its first byte
    content: bytes
    encoded: bytes

    def members(self, tag: int = SEQUENCE, most: int = ELEMENTS_MAX) -> list[Element]:
        """Return the values in it; it must have this tag."""
        if self.tag != tag:
            raise ValueError("an ASN.1 value has the wrong type")
        found: list[Element] = []
        rest = self.content
        while rest:
            if len(found) == most:
                raise ValueError(f"an ASN.1 list has more than {most} members")
            found.append(_first(rest))
            rest = rest[len(found[-1].encoded) :]
        return found


class Extension(NamedTuple):
    oid: bytes  # encoded
    is_critical: bool
    value: bytes

    @property
    def encoded(self) -> bytes:
        """Its strict form."""
        critical = _TRUE if self.is_critical else b""  # DER omits a default value.
        return encode(SEQUENCE, self.oid, critical, encode(OCTETS, self.value))

    def repaired(self) -> Extension | None:
        """Return it with a strict value, if its kind has a repair; None if it is an empty list."""
        repair = _REPAIRS.get(self.oid)
        if repair is None:
            return self
        value = repair(read(self.value))
        return self._replace(value=value) if value else None


class Parts(NamedTuple):
    """A certificate or signing request, taken apart."""

    signed: bytes  # the original bytes that the signature covers
    subject: bytes  # the original bytes of the name
    issuer: bytes  # the original bytes of the name; empty for a request
    extensions: list[Extension]
    assemble: Callable[[Iterable[Extension]], bytes]  # returns its strict form with these extensions


def read(der: bytes) -> Element:
    """Return the only value in these bytes."""
    element = _first(der)
    if len(element.encoded) != len(der):
        raise ValueError("there is data after the end of an ASN.1 value")
    return element


def encode(tag: int, *parts: bytes) -> bytes:
    """Return a value with this first byte and content."""
    tag_class = tag >> 6
    is_constructed = tag >> 5 & 1
    number = tag & 0x1F
    return bytes(parser.emit(tag_class, is_constructed, number, b"".join(parts)))


def certificate_parts(der: bytes) -> Parts:
    """Take a certificate apart."""
    signed, algorithm, signature = _signed(der)
    fields = signed.members()
    version = fields.pop(0).content if fields and fields[0].tag == FIRST else _ZERO
    if len(fields) < 6 or fields[1] != algorithm:  # The signed part repeats the algorithm, after the serial number.
        raise ValueError("the certificate is incomplete, or names two signature algorithms")
    serial, _, issuer, validity, subject, key, *optional = fields
    extensions: list[Extension] = []
    for field in optional:
        if field.tag == _EXTENSIONS:
            extensions += _extensions(read(field.content))
    start = [
        b"" if version == _ZERO else encode(FIRST, version),  # DER omits a default value.
        serial.encoded,
        _algorithm(algorithm),
        _name(issuer),
        encode(SEQUENCE, *map(_time, _leading(validity, 2))),
        _name(subject),
        key.encoded,
    ]

    def assemble(kept: Iterable[Extension]) -> bytes:
        listed = b"".join(each.encoded for each in kept)
        extensions_field = encode(_EXTENSIONS, encode(SEQUENCE, listed)) if listed else b""
        content = encode(SEQUENCE, *start, extensions_field)
        return encode(SEQUENCE, content, _algorithm(algorithm), signature.encoded)

    return Parts(signed.encoded, subject.encoded, issuer.encoded, _distinct(extensions), assemble)


def request_parts(der: bytes) -> Parts:
    """Take a signing request apart. Its version, other attributes, and parts of the subject without text are ignored."""
    signed, algorithm, signature = _signed(der)
    _, subject, key, attributes = _leading(signed, 4)
    extensions = _distinct(_requested_extensions(attributes))
    start = _ZERO + _name(subject, only_strings=True) + key.encoded
    end = _algorithm(algorithm) + signature.encoded

    def assemble(kept: Iterable[Extension]) -> bytes:
        listed = b"".join(each.encoded for each in kept)
        attribute = encode(SEQUENCE, _PKCS9_REQUEST, encode(SET, encode(SEQUENCE, listed))) if listed else b""
        return encode(SEQUENCE, encode(SEQUENCE, start, encode(FIRST, attribute)), end)

    return Parts(signed.encoded, subject.encoded, b"", extensions, assemble)


def _requested_extensions(attributes: Element) -> list[Extension]:
    """Return the extensions in the attributes of a signing request. Malformed attributes are ignored."""
    lists_by_oid: dict[bytes, list[Element]] = {}
    for attribute in attributes.members(FIRST, FIELDS_MAX):
        with suppress(ValueError):
            oid, values = _leading(attribute, 2)
            if oid.encoded in _EXTENSION_REQUESTS:
                lists_by_oid.setdefault(oid.encoded, []).extend(values.members(SET)[:1])
    for request_oid in _EXTENSION_REQUESTS:
        if request_oid in lists_by_oid:
            return [each for listed in lists_by_oid[request_oid] for each in _extensions(listed)]
    return []


def with_fields(signed: bytes, changed: dict[int, bytes], sign: Callable[[bytes], bytes]) -> bytes:
    """Return the certificate `signed` with some fields of its signed part replaced (see `with_members`), and signed again."""
    old, algorithm, _ = _leading(read(signed), 3)
    new = with_members(old.encoded, changed)
    # The first byte of a bit string is the number of unused bits.
    return encode(SEQUENCE, new, algorithm.encoded, encode(BITS, b"\0", sign(new)))


def with_members(sequence: bytes, changed: dict[int, bytes]) -> bytes:
    """Return a sequence with some members replaced. `changed` has their new encodings, by position from 0."""
    return encode(SEQUENCE, *(changed.get(at) or each.encoded for at, each in enumerate(read(sequence).members())))


def _signed(der: bytes) -> list[Element]:
    """Return the signed part, the signature's algorithm, and the signature."""
    if len(der) > BYTES_MAX:
        raise ValueError(f"it is not strict DER, and has more than {BYTES_MAX >> 10} KiB")
    return _leading(read(der), 3)


def _first(data: bytes) -> Element:
    kind, method, number, header, content, _ = parser.parse(data)
    if parser.emit(kind, method, number, content) != header + content:
        raise ValueError("an ASN.1 length is indefinite or not minimal")
    return Element(header[0], content, header + content)


def _leading(sequence: Element, count: int) -> list[Element]:
    """Return the first members of a sequence; further ones are ignored."""
    members = sequence.members(most=FIELDS_MAX)
    if len(members) < count:
        raise ValueError("an ASN.1 sequence is incomplete")
    return members[:count]


def _algorithm(algorithm: Element) -> bytes:
    """Drop the NULL that Java 11 puts after ECDSA's id, and a spelled-out default of PSS."""
    members = algorithm.members()
    if len(members) != 2:
        return algorithm.encoded
    oid, parameters = members
    if oid.content.startswith(_ECDSA_ARC) and parameters.encoded == _NULL:
        return encode(SEQUENCE, oid.encoded)
    if oid.encoded != _PSS:
        return algorithm.encoded
    kept = (each.encoded for each in parameters.members() if each.encoded != _DEFAULT_TRAILER)
    return encode(SEQUENCE, _PSS, encode(SEQUENCE, *kept))


def _time(time: Element) -> bytes:
    """Return a time with seconds, in UTC."""
    try:
        moment = (core.GeneralizedTime if time.tag == TIME else core.UTCTime).load(time.encoded).native
        return encode(TIME, f"{moment.astimezone(UTC):%Y%m%d%H%M%SZ}".zfill(15).encode())
    except OverflowError:
        raise ValueError("a time is out of range") from None


def _name(name: Element, *, only_strings: bool = False) -> bytes:
    """Return a name whose parts are sorted sets, as DER requires. Parts without an attribute are dropped."""
    parts = []
    for part in name.members(most=NAME_PARTS_MAX):
        pairs = [_leading(attribute, 2) for attribute in part.members(SET, FIELDS_MAX)]
        attributes = {_attribute(oid, value) for oid, value in pairs if not only_strings or value.tag in _STRING_TAGS}
        if attributes:
            parts.append(encode(SET, *sorted(attributes)))
    return encode(SEQUENCE, *parts)


def _attribute(oid: Element, value: Element) -> bytes:
    """Return an attribute of a name. A T61String or a PrintableString, even with `*` or `&`, becomes a UTF8String."""
    if value.tag != T61 and not (value.tag == PRINTABLE and _NEARLY_PRINTABLE.fullmatch(value.content)):
        return encode(SEQUENCE, oid.encoded, value.encoded)
    try:
        text = value.content.decode()
    except UnicodeDecodeError:
        text = value.content.decode("latin-1")
    return encode(SEQUENCE, oid.encoded, encode(UTF8, text.encode()))


def _extensions(listed: Element) -> list[Extension]:
    found = []
    for extension in listed.members():
        # An extension is an OID, the flag "critical" and a value. A spelled-out FALSE counts as an absent flag.
        match [each for each in extension.members(most=FIELDS_MAX) if each.encoded != _FALSE]:
            case [oid, flag, value] if oid.tag == OID and flag.encoded == _TRUE and value.tag == OCTETS:
                found.append(Extension(oid.encoded, is_critical=True, value=value.content))
            case [oid, value] if oid.tag == OID and value.tag == OCTETS:
                found.append(Extension(oid.encoded, is_critical=False, value=value.content))
            case _:
                raise ValueError("an extension is malformed")
    return found


def _distinct(extensions: list[Extension]) -> list[Extension]:
    if len(extensions) > EXTENSIONS_MAX:
        raise ValueError(f"there are more than {EXTENSIONS_MAX} extensions")
    if len({each.oid for each in extensions}) < len(extensions):
        raise ValueError("an extension appears twice")
    return extensions


# -- the values of extensions; an empty result omits the extension --


def _basic_constraints(value: Element) -> bytes:
    """Drop a spelled-out FALSE, and a path length that has no meaning without CA."""
    members = value.members()
    if members and members[0].tag == BOOLEAN and members[0].encoded != _FALSE:
        return encode(SEQUENCE, *(each.encoded for each in members[:2]))
    return encode(SEQUENCE)


def _key_usage(value: Element) -> bytes:
    """Drop trailing zeros, and the two bits that have no meaning without keyAgreement."""
    if value.tag != BITS:
        raise ValueError("the key usage is not a bit string")
    # The first byte counts the unused bits. The nine usages follow, from digitalSignature (0x8000) to decipherOnly (0x0080).
    bits = int.from_bytes(value.content[1:3].ljust(2, b"\0"))
    has_key_agreement = bits & 0x0800
    bits &= 0xFF80 if has_key_agreement else 0xFE00  # all nine bits, or those before encipherOnly and decipherOnly
    content = bits.to_bytes(2).rstrip(b"\0")
    # A bit string starts with the number of trailing zero bits in its last byte. `x & -x` is the lowest set bit of x.
    unused = (content[-1] & -content[-1]).bit_length() - 1 if content else 0
    return encode(BITS, bytes([unused]), content)


def _purposes(value: Element) -> bytes:
    return value.encoded if value.members() else b""


def _alternative_names(value: Element) -> bytes:
    """Drop the two kinds of names that the library does not have."""
    names = [_general_name(each) for each in value.members() if each.tag not in (_X400_ADDRESS, _EDI_NAME)]
    return encode(SEQUENCE, *names) if names else b""


def _general_name(name: Element) -> bytes:
    return encode(name.tag, _name(read(name.content))) if name.tag == _DIRECTORY_NAME else name.encoded


def _name_constraints(value: Element) -> bytes:
    """Repair the lists of permitted and of excluded names, and drop an empty list."""
    lists = []
    for listed in value.members():
        subtrees = listed.members(listed.tag)
        if subtrees:
            lists.append(encode(listed.tag, *map(_subtree, subtrees)))
    return encode(SEQUENCE, *lists)


def _subtree(subtree: Element) -> bytes:
    """Drop the unused fields for distances, and the host bits of an address range."""
    (base,) = _leading(subtree, 1)
    if base.tag != _ADDRESS:
        return encode(SEQUENCE, _general_name(base))
    address = base.content[: len(base.content) // 2]
    mask = base.content[len(base.content) // 2 :]
    return encode(SEQUENCE, encode(_ADDRESS, bytes(a & m for a, m in zip(address, mask, strict=True)), mask))


# The repair of each kind of extension, by its encoded OID.
_REPAIRS: Final[dict[bytes, Callable[[Element], bytes]]] = {
    b"\x06\x03\x55\x1d" + bytes([number]): repair  # 2.5.29.number
    for number, repair in {
        15: _key_usage,
        17: _alternative_names,
        19: _basic_constraints,
        30: _name_constraints,
        37: _purposes,
    }.items()
}
