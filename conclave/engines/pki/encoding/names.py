"""The names in a certificate: read from fields and signing requests, written as subject and alternative names. Pure.

Only their form is checked here; `engines/pki/issuance/rules.py` decides whether a role allows them.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, Protocol

from cryptography import x509
from cryptography.x509.name import _ASN1Type
from cryptography.x509.oid import NameOID
from msgspec import Struct

from conclave.engines.pki.encoding import der
from conclave.engines.pki.encoding.extensions import Extension, extension, find
from conclave.engines.pki.encoding.fields import (
    ALTERNATIVE_NAMES_MAX,
    NAMES_MAX,
    TEXT_CHARACTERS_MAX,
    TOO_MANY_NAMES,
    CertificateFields,
)
from conclave.engines.pki.encoding.formats import SigningRequest, parse_oid
from conclave.engines.pki.encoding.spellings import INTERNATIONAL_CHARACTERS_MAX, ascii_label, uri
from conclave.sdk import InvalidRequest
from conclave.sdk.formats import clean_value

HOST_CHARACTERS_MAX: Final = 253
ALTERNATIVE_CHARACTERS_MAX: Final = 256 * 1024
"""Of all alternative names, so that a certificate fits into a record."""
_LABEL: Final = r"(?!-)[A-Za-z0-9-]{1,63}(?<!-)"
_HOST: Final = re.compile(rf"(?:\*\.)?(?:{_LABEL}\.)*{_LABEL}\.?")
_PRINTABLE: Final = re.compile(r"[A-Za-z0-9 '()+,./:=?-]*")
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f]")


class Organization(Protocol):
    """The parts of a subject that come from a role, or from the request for an authority."""

    country: list[str]
    province: list[str]
    locality: list[str]
    street_address: list[str]
    postal_code: list[str]
    organization: list[str]
    ou: list[str]


class Names(Struct):
    """All names that a client chooses."""

    common_name: str = ""
    serial_number: str = ""
    user_ids: list[str] = []
    hosts: list[str] = []
    emails: list[str] = []
    addresses: list[IPv4Address | IPv6Address] = []
    uris: list[str] = []
    others: list[tuple[str, str]] = []  # OID and value

    def add(self, name: str) -> bool:
        """Add a host name or an email address; return False if it is neither, such as "My Server".

        Raises:
            InvalidRequest: the name has no space, and an empty or too long label, such as "a..org".
        """
        if "@" in name:
            self.emails.append(name)
            return True
        host = host_name(name)
        if host:
            self.hosts.append(host)
        elif " " not in name and not all(0 < len(label) < 64 for label in name.split(".")):
            raise InvalidRequest(f'invalid label in "{name}": each part between dots has 1 to 63 characters')
        return bool(host)

    def add_fields(self, fields: CertificateFields, warn: Callable[[str], None]) -> None:
        """Add the host names, addresses and URIs in a request's fields."""
        if not (fields.alt_names or fields.ip_sans or fields.uri_sans):
            return
        if sum(len(name) for name in fields.alt_names if not name.isascii()) > INTERNATIONAL_CHARACTERS_MAX:
            raise InvalidRequest(
                f"international names have at most {INTERNATIONAL_CHARACTERS_MAX} characters together; use Punycode"
            )
        for name in _cleaned(fields.alt_names):
            if not self.add(name):
                warn(f'alt_names: "{name}" was left out, because it is neither a host name nor an email address')
        self.addresses += map(_address, _cleaned(fields.ip_sans))
        self.uris += map(uri, _cleaned(fields.uri_sans))

    def add_csr(self, csr: SigningRequest, warn: Callable[[str], None]) -> None:
        """Add the alternative names in a signing request."""
        alternatives = find(csr, x509.SubjectAlternativeName) or ()
        if len(alternatives) > ALTERNATIVE_NAMES_MAX:
            raise InvalidRequest(f"a CSR has at most {ALTERNATIVE_NAMES_MAX} alternative names")
        for name in alternatives:
            if isinstance(name, x509.DNSName):
                self.hosts.append(name.value)
            elif isinstance(name, x509.RFC822Name):
                self.emails.append(name.value)
            elif isinstance(name, x509.IPAddress):
                self.addresses.append(_address(str(name.value)))
            elif isinstance(name, x509.UniformResourceIdentifier):
                self.uris.append(uri(name.value))
            elif isinstance(name, x509.OtherName):
                self.others.append((name.type_id.dotted_string, der.read_text(name.value)))
            else:
                warn(f"a {type(name).__name__} of the CSR was left out, because roles cannot allow it")

    def check_form(self) -> None:
        """Reject too many names, too long ones, and those with control characters.

        Other programs could misread the latter. One that stops at a NUL takes "a.org<NUL>.example.com" for "a.org".
        """
        strings = [*dict.fromkeys(self.hosts), *self.emails, *self.uris, *(value for _, value in self.others)]
        if len(strings) + len(self.addresses) > ALTERNATIVE_NAMES_MAX:
            raise InvalidRequest(TOO_MANY_NAMES)
        if len(self.user_ids) > NAMES_MAX:
            raise InvalidRequest(f"a certificate has at most {NAMES_MAX} user ids")
        if sum(map(len, strings)) > ALTERNATIVE_CHARACTERS_MAX:
            raise InvalidRequest(f"alternative names have at most {ALTERNATIVE_CHARACTERS_MAX} characters together")
        for text in (self.common_name, self.serial_number, *self.user_ids, *strings):
            if len(text) > TEXT_CHARACTERS_MAX:
                raise InvalidRequest(f"a name has at most {TEXT_CHARACTERS_MAX} characters")
            if _CONTROL.search(text):
                raise InvalidRequest(f"the name {text!r} contains a control character")

    def subject(self, organization: Iterable[x509.RelativeDistinguishedName]) -> x509.Name:
        """Return the subject, which starts with the result of `organization_parts`.

        Order and string types are Vault's, so that a reissued authority keeps its exact name.
        """
        parts = list(organization)
        if self.common_name:
            parts.append(x509.RelativeDistinguishedName([_attribute(NameOID.COMMON_NAME, self.common_name)]))
        if self.serial_number:
            parts.append(x509.RelativeDistinguishedName([_attribute(NameOID.SERIAL_NUMBER, self.serial_number)]))
        if self.user_ids:
            parts += [
                x509.RelativeDistinguishedName([_attribute(NameOID.USER_ID, each)]) for each in self.user_ids if each
            ]
        return x509.Name(parts)

    def alternatives(self, subject: x509.Name) -> list[Extension]:
        """Return the extension for the alternative names, if there are any. It is critical if the subject is empty."""
        names: list[x509.GeneralName] = []
        try:
            for oid, value in self.others:
                names.append(x509.OtherName(x509.ObjectIdentifier(oid), der.text(value)))
            names += map(x509.DNSName, dict.fromkeys(self.hosts))
            if self.emails:
                names += map(x509.RFC822Name, dict.fromkeys(self.emails))
            if self.addresses:
                names += map(x509.IPAddress, dict.fromkeys(self.addresses))
            if self.uris:
                names += map(x509.UniformResourceIdentifier, dict.fromkeys(self.uris))
        except ValueError, RecursionError:
            raise InvalidRequest("an alternative name is malformed, or has characters outside ASCII") from None
        if not names:
            return []
        return [extension(x509.SubjectAlternativeName(names), is_critical=not subject.rdns)]


def names_in(fields: CertificateFields, common_name: str = "") -> Names:
    """Return the names of the subject and the `other_sans` of a request; a `common_name` overrides the field.

    The common name also becomes an alternative name if it is a host or an email address, unless the request excludes that.
    `Names.add_fields` and `Names.add_csr` add the remaining alternative names.
    """
    names = Names(common_name or clean_value(fields.common_name), fields.serial_number, _cleaned(fields.user_ids))
    names.others += map(other_name, _cleaned(fields.other_sans))
    if names.common_name and not fields.exclude_cn_from_sans and not _only_mentions_address(names.common_name):
        names.add(names.common_name)
    return names


def _only_mentions_address(name: str) -> bool:
    """Tell whether a name has an "@", but is a text such as "Help Desk (help@example.org)"."""
    if "@" not in name or len(name) > TEXT_CHARACTERS_MAX:
        return False
    try:
        x509.RFC822Name(name)
    except ValueError, RecursionError:  # The parser of addresses recurses into parentheses.
        # A name without spaces that is not ASCII counts as an address. `alternatives` then rejects it, so that it is not
        # left out in silence.
        return name.isascii() or " " in name
    return False


def organization_parts(organization: Organization) -> list[x509.RelativeDistinguishedName]:
    """Return the parts of a subject before the common name."""
    attributes = (
        (NameOID.COUNTRY_NAME, organization.country),
        (NameOID.STATE_OR_PROVINCE_NAME, organization.province),
        (NameOID.LOCALITY_NAME, organization.locality),
        (NameOID.STREET_ADDRESS, organization.street_address),
        (NameOID.POSTAL_CODE, organization.postal_code),
        (NameOID.ORGANIZATION_NAME, organization.organization),
        (NameOID.ORGANIZATIONAL_UNIT_NAME, organization.ou),
    )
    parts: list[x509.RelativeDistinguishedName] = []
    for oid, values in attributes:
        distinct = [_attribute(oid, value) for value in dict.fromkeys(values) if value]
        if distinct:
            parts.append(x509.RelativeDistinguishedName(distinct))
    return parts


def attributes_of(subject: x509.Name) -> dict[x509.ObjectIdentifier, list[str]]:
    """Return the values of each attribute, in order."""
    found: dict[x509.ObjectIdentifier, list[str]] = {}
    for each in subject:
        found.setdefault(each.oid, []).append(str(each.value))
    return found


def attribute_of(subject: x509.Name, oid: x509.ObjectIdentifier) -> str:
    """Return the last value of an attribute; empty if there is none."""
    return attributes_of(subject).get(oid, [""])[-1]


def host_name(name: str) -> str:
    """Return a host name in ASCII, international labels as Punycode; empty if it is not one.

    It may start with "*.", and end with a dot.
    """
    if len(name) <= HOST_CHARACTERS_MAX and not name.isascii():
        name = ".".join(map(ascii_label, name.split(".")))
    return name if len(name) <= HOST_CHARACTERS_MAX and _HOST.fullmatch(name) else ""


def folded(name: str) -> str:
    """Return a name with its ASCII letters in lower case. `str.lower` would also turn the Kelvin sign into a "k"."""
    return name.encode().lower().decode()


def other_name(text: str) -> tuple[str, str]:
    """Return the OID and the value of "OID;UTF8:value"."""
    oid, _, rest = text.partition(";")
    kind, colon, value = rest.partition(":")
    if not colon or kind.lower() not in ("utf8", "utf-8"):
        raise InvalidRequest(f'could not parse other SAN "{text}": expected the form OID;UTF8:value')
    return parse_oid(oid, "other SAN").dotted_string, value


def _cleaned(strings: Sequence[str]) -> list[str]:
    if not strings:
        return []
    return [text for text in map(clean_value, strings) if text]


def _address(text: str) -> IPv4Address | IPv6Address:
    try:
        address = ip_address(text)
    except ValueError:
        address = None
    # Python accepts a zone, as in "fe80::1%eth0", but a certificate cannot hold one.
    if address is None or "%" in text:
        raise InvalidRequest(f'the value "{text}" is not a valid IP address')
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def _attribute(oid: x509.ObjectIdentifier, value: str) -> x509.NameAttribute[str]:
    # The string type is chosen as Vault does; see `Names.subject`. With `_validate=False`, the library only warns about a
    # value beyond its limits of length, such as 64 bytes for a common name.
    kind = _ASN1Type.PrintableString if _PRINTABLE.fullmatch(value) else _ASN1Type.UTF8String
    return x509.NameAttribute(oid, value, kind, _validate=False)
