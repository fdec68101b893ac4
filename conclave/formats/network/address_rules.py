"""Rules that limit the addresses which the server calls for its users. Pure.

A user who chooses a URL for the server to call could otherwise reach internal services, or a cloud's metadata service. A call
is allowed if any rule covers its host, together with the address to which that host resolves:

    hooks.example.com     this name, at any address that is not reserved, also a private one
    *.example.com, *      these names, at public addresses only
    10.2.0.0/16, ::1      these addresses, by any name

A rule may end with `:PORT`; an IPv6 network then needs brackets. A *reserved* address (`_RESERVED`), such as a link-local
or a metadata address, is allowed only by a network that lies within the reserved range. So 169.254.1.0/24 allows
169.254.1.1, but 0.0.0.0/0 does not. An IPv6 address that carries an IPv4 address, such as ::ffff:10.0.0.1, is judged as
that IPv4 address.

Sources: IANA's registries of special-purpose addresses; the clouds' pages about their metadata services.
"""

import re
from collections.abc import Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_network
from typing import Final, NamedTuple

from conclave.formats.globs import matches_glob

type Address = IPv4Address | IPv6Address

PORT_MAX: Final = 65535
_RESERVED: Final = tuple(
    ip_network(each)
    for each in (
        "0.0.0.0/8",  # reaches this machine
        "100.100.100.200/32",  # Alibaba
        "168.63.129.16/32",  # Azure
        "169.254.0.0/16",  # link-local, with the metadata services of most clouds
        "192.0.0.192/32",  # Oracle
        "224.0.0.0/3",  # multicast and broadcast
        "::/128",
        "64:ff9b:1::/48",  # a local NAT64, which may lead to any IPv4 address
        "fd00:c1::a9fe:a9fe/128",  # Oracle
        "fd00:ec2::/32",  # AWS
        "fd20:ce::254/128",  # Google
        "fe80::/10",
        "ff00::/8",
    )
)
_NAT64: Final = IPv6Network("64:ff9b::/96")
_WITH_PORT: Final = re.compile(r"(?:\[([^\]]+)\]|([^:\[\]]+))(?::(\d{1,5}))?", re.ASCII)
"""Text in brackets, or text without a colon; and then an optional port."""
_NAME: Final = re.compile(r"(?:[a-z0-9_*-]+\.)*(?!(?:\d+|0x[0-9a-f]*)\Z)[a-z0-9_*-]+", re.ASCII)
"""A host's name or pattern. Its last label is no number, because resolvers read "127.1" or "0x7f000001" as an address."""


class _Rule(NamedTuple):
    """A network or a pattern of names, with its port, which is 0 for any port."""

    hosts: IPv4Network | IPv6Network | str
    port: int

    def allows(self, host: str, address: Address) -> bool:
        reserved = next((each for each in _RESERVED if address in each), None)
        if isinstance(self.hosts, str):
            if reserved is not None or not matches_glob(self.hosts, host):
                return False
            is_exact_name = "*" not in self.hosts
            return is_exact_name or _is_public(address)
        if address not in self.hosts:
            return False
        if reserved is None:
            return True
        # Both networks contain the address, so the longer prefix means that the rule lies within the reserved network.
        return self.hosts.prefixlen >= reserved.prefixlen


class AddressRules:
    """A list of rules; an empty one allows nothing.

    Raises:
        ValueError: a rule is invalid.
    """

    def __init__(self, texts: Iterable[str] = ()) -> None:
        self._rules = tuple(map(_parse, texts))

    def allows(self, host: str, address: Address, port: int) -> bool:
        """Tell whether a host, in lower case and without a final dot, may be called at one of its addresses."""
        carried = _carried(address)
        return any(rule.port in (0, port) and rule.allows(host, carried) for rule in self._rules)

    def may_allow(self, name: str, port: int) -> bool:
        """Tell whether `allows` could be true for some address of a name. If not, the caller need not resolve the name."""
        for rule in self._rules:
            if rule.port not in (0, port):
                continue
            if not isinstance(rule.hosts, str):  # Any name may resolve to an address in a network.
                return True
            if matches_glob(rule.hosts, name):
                return True
        return False


def is_host_name(text: str) -> bool:
    """Tell whether lower-case text is a host's name, and not some form of an address."""
    return "*" not in text and _NAME.fullmatch(text) is not None


def _parse(text: str) -> _Rule:
    found = _WITH_PORT.fullmatch(text)
    port: str | None
    if found:
        bracketed, bare, port = found.groups()
        hosts = bracketed or bare
    else:  # such as an IPv6 network without brackets
        hosts = text
        port = None
    if port is not None and not 0 < int(port) <= PORT_MAX:
        raise ValueError(f"the port of {text!r} must be between 1 and {PORT_MAX}")
    name = hosts.lower().removesuffix(".")
    try:
        return _Rule(name if _NAME.fullmatch(name) else ip_network(hosts), int(port or 0))
    except ValueError:
        raise ValueError(
            f"expected a host, a pattern or a network, such as *.example.com or 10.2.0.0/16, not {text!r}"
        ) from None


def _carried(address: Address) -> Address:
    """Return the IPv4 address within a NAT64, IPv4-mapped or 6to4 address; otherwise the address itself."""
    if isinstance(address, IPv4Address):
        return address
    if address in _NAT64:
        return IPv4Address(address.packed[-4:])
    return address.ipv4_mapped or address.sixtofour or address


def _is_public(address: Address) -> bool:
    is_site_local = isinstance(address, IPv6Address) and address.is_site_local
    return address.is_global and not (address.is_reserved or is_site_local)
