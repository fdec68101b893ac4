"""Identifiers: the host names and IP addresses in orders and signing requests, in one canonical form.

Pure. Source: RFC 8555, sections 7.1.3 and 7.4; RFC 8738 (IP addresses).
"""

import re
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from typing import Final

from cryptography import x509
from msgspec import Struct

from conclave.engines.pki.acme.problems import Problem, reported_as
from conclave.engines.pki.encoding.formats import SigningRequest, check_csr

NAME_CHARACTERS_MAX: Final = 253
_LABEL: Final = re.compile(r"(?!-)[a-z0-9-]{1,63}(?<!-)")
_NUMBER: Final = re.compile(r"[0-9]+|0x[0-9a-f]*")
"""Resolvers read a name with such a last label as an IP address."""


class Identifier(Struct, frozen=True):
    """A host name ("dns"), perhaps with a wildcard, or an address ("ip")."""

    type: str
    value: str

    @property
    def host(self) -> str:
        """The name or address whose control must be proven."""
        return self.value.removeprefix("*.")

    @property
    def is_wildcard(self) -> bool:
        """Whether it stands for all names directly below its host."""
        return self.value != self.host

    @property
    def challenges(self) -> tuple[str, ...]:
        """The types of challenges that can prove it."""
        if self.type == "ip":
            return ("http-01",)
        return ("dns-01",) if self.is_wildcard else ("http-01", "dns-01", "tls-alpn-01")


def canonical(given: Identifier) -> Identifier:
    """Return an identifier of an order in its canonical form.

    Raises:
        Problem: it is invalid.
    """
    if given.type not in ("dns", "ip"):
        raise Problem("unsupportedIdentifier", f"the type must be dns or ip, not {given.type!r}")
    found = of_text(given.value)
    is_well_formed = found.type == "ip" or _is_host_name(found)
    if found.type != given.type or not given.value.isascii() or not is_well_formed:
        expected = "IP address" if given.type == "ip" else "host name (in ASCII, without a final dot)"
        raise Problem("malformed", f"not a valid {expected}: {given.value!r}")
    return found


def of_text(text: str) -> Identifier:
    """Return a string as an address, or else as a name. IPv6 with a zone or a mapped IPv4 address counts as a name."""
    with suppress(ValueError):
        address = ip_address(text)
        has_zone = isinstance(address, IPv6Address) and address.scope_id is not None
        is_mapped = isinstance(address, IPv6Address) and address.ipv4_mapped is not None
        if not (has_zone or is_mapped):
            return Identifier("ip", str(address))
    return Identifier("dns", text.lower())


def _is_host_name(name: Identifier) -> bool:
    labels = name.host.split(".")
    is_short = len(name.value) <= NAME_CHARACTERS_MAX
    return is_short and all(map(_LABEL.fullmatch, labels)) and not _NUMBER.fullmatch(labels[-1])


def read_request(der: bytes, ordered: Collection[Identifier]) -> SigningRequest:
    """Parse a signing request, and check that it names exactly the ordered identifiers.

    Raises:
        Problem: it is invalid, or names other identifiers.
    """
    with reported_as("badCSR"):
        request = check_csr(der)
    requested = {*common_names(request), *alternative_names(request.extensions)}
    if any(isinstance(each.value, x509.BasicConstraints) and each.value.ca for each in request.extensions):
        raise Problem("badCSR", "the CSR requests a CA certificate")
    if different := requested.symmetric_difference(ordered):
        raise Problem(
            "badCSR", f"the CSR and the order differ in: {', '.join(sorted(each.value for each in different))}"
        )
    return request


def common_names(request: SigningRequest) -> list[Identifier]:
    """Return the common names of a signing request."""
    return [of_text(str(each.value)) for each in request.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]


def alternative_names(extensions: x509.Extensions) -> list[Identifier]:
    """Return all alternative names; those that ACME does not support get the type "other"."""
    types: dict[type, str] = {x509.DNSName: "dns", x509.IPAddress: "ip"}
    found = []
    for extension in extensions:
        if isinstance(extension.value, x509.SubjectAlternativeName):
            for name in extension.value:
                identifier_type = types.get(type(name), "other")
                found.append(Identifier(identifier_type, str(name.value).lower()))
    return found
