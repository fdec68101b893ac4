r"""The PROXY protocol, versions 1 and 2: a load balancer's header with the client's address. Pure.

    PROXY TCP4 192.0.2.7 10.0.0.1 56324 443\r\n          version 1: a line of text
    \r\n\r\n\0\r\nQUIT\n  21 11 000c  …addresses…            version 2: binary

Only the client's address is used; the rest is skipped, including the optional type-length-value fields (TLVs) of version 2.
Health checks of the balancer (`LOCAL`, `UNKNOWN`) contain no client: then the connection's own address applies.

Source: HAProxy's "The PROXY protocol", 2020/03/05.
"""

import struct
from collections.abc import Callable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from msgspec import Struct

LINE_BYTES_MAX: Final = 107
"""The longest line of version 1, according to its specification."""
HEADER_BYTES_MAX: Final = 4096
"""The longest accepted header of version 2: balancers send a few hundred bytes, including TLVs."""

# Version 1.
_BEGIN: Final = b"PROXY "
_IP_VERSIONS: Final = {b"TCP4": 4, b"TCP6": 6}

# Version 2. Its fixed start has the signature, the command, the address family and transport, and the length of the rest.
_SIGNATURE: Final = b"\r\n\r\n\x00\r\nQUIT\n"
_FIXED: Final = struct.Struct("!12sBBH")
# The commands, with the protocol's version in their upper four bits.
_LOCAL: Final = 0x20
_PROXIED: Final = 0x21
# By address family: the layout of source, destination, source port and destination port; and the parser of an address.
_ADDRESSES: Final[dict[int, tuple[str, Callable[[bytes], IPv4Address | IPv6Address]]]] = {
    0x1: ("!4s4sHH", IPv4Address),
    0x2: ("!16s16sHH", IPv6Address),
}


class ProxyHeader(Struct, frozen=True):
    """A complete header.

    Attributes:
        length: in bytes.
        client: address and port of the client; None if the header contains none.
    """

    length: int
    client: tuple[str, int] | None


class BadProxyHeader(ValueError):
    """A connection starts like the PROXY protocol, but violates it."""


def read_header(received: bytes) -> ProxyHeader | None:
    """Read the header at the start of a connection; its length is 0 if there is none. None if it is incomplete.

    Raises:
        BadProxyHeader: it is malformed or too long.
    """
    # The first bytes may be only a part of a signature, such as b"PRO". The reader then returns None, to wait for more.
    if received.startswith(_BEGIN[: len(received)]):
        return _read_line(received)
    if received.startswith(_SIGNATURE[: len(received)]):
        return _read_binary(received)
    return ProxyHeader(length=0, client=None)


def _read_line(received: bytes) -> ProxyHeader | None:
    end = received.find(b"\r\n", 0, LINE_BYTES_MAX)
    if end < 0:
        if len(received) >= LINE_BYTES_MAX:
            raise BadProxyHeader("the line of the PROXY protocol has no end")
        return None
    _, family, *rest = received[:end].split(b" ")
    if family == b"UNKNOWN":
        return ProxyHeader(end + 2, None)
    try:
        source, _, port, _ = rest
        address = ip_address(source.decode("ascii"))
        is_sound = address.version == _IP_VERSIONS.get(family) and port.isdigit() and int(port) <= 0xFFFF
    except ValueError:
        is_sound = False
    if not is_sound:
        raise BadProxyHeader("the line of the PROXY protocol is malformed")
    return ProxyHeader(end + 2, (plain_address(address), int(port)))


def plain_address(address: IPv4Address | IPv6Address) -> str:
    """Return an address in canonical form; IPv4 within IPv6 becomes IPv4."""
    inner = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return str(inner or address)


def _read_binary(received: bytes) -> ProxyHeader | None:
    if len(received) < _FIXED.size:
        return None
    _, command, family_and_transport, rest_bytes = _FIXED.unpack_from(received)
    length = _FIXED.size + rest_bytes
    if command not in (_LOCAL, _PROXIED) or length > HEADER_BYTES_MAX:
        raise BadProxyHeader("the header of the PROXY protocol is malformed")
    if len(received) < length:
        return None
    family = _ADDRESSES.get(family_and_transport >> 4)
    if command == _LOCAL or family is None:
        return ProxyHeader(length, None)
    layout, parse = family
    if rest_bytes < struct.calcsize(layout):
        raise BadProxyHeader("the header of the PROXY protocol is too short for its addresses")
    source, _, port, _ = struct.unpack_from(layout, received, _FIXED.size)
    return ProxyHeader(length, (plain_address(parse(source)), port))
