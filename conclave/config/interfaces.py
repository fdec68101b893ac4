"""The network addresses of this machine, read from the kernel through netlink, without any name lookup.

`own_address` is the one that most probably works for other machines. Source: rtnetlink(7), netdevice(7).
"""

import socket
import struct
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Interface, IPv6Interface, ip_interface
from pathlib import Path
from typing import Final, TypeAlias

from msgspec import Struct

Address: TypeAlias = IPv4Interface | IPv6Interface

IFF_UP: Final = 0x1
IFF_BROADCAST: Final = 0x2
IFF_LOOPBACK: Final = 0x8
IFF_POINTOPOINT: Final = 0x10
IFF_MULTICAST: Final = 0x1000

_GET_LINKS: Final = 18  # RTM_GETLINK
_GET_ADDRESSES: Final = 22  # RTM_GETADDR
_REQUEST_DUMP: Final = 0x301  # NLM_F_REQUEST | NLM_F_DUMP
_DONE: Final = 3  # NLMSG_DONE
_ERROR: Final = 2  # NLMSG_ERROR
_IFLA_IFNAME: Final = 3
_IFA_ADDRESS: Final = 1
_IFA_LOCAL: Final = 2  # the local end of a point-to-point link
_HEADER: Final = struct.Struct("=IHHII")
_LINK: Final = struct.Struct("=BxHiII")
_ADDRESS: Final = struct.Struct("=BBBBI")
_ATTRIBUTE: Final = struct.Struct("=HH")
_RECEIVED_BYTES_MAX: Final = 64 * 1024
"""More than one message of the kernel."""
_ROUTES: Final = Path("/proc/net/route")
_IPV6_ROUTES: Final = Path("/proc/net/ipv6_route")


class InterfaceAddress(Struct, frozen=True):
    """One address of one interface.

    Attributes:
        name: of the interface.
        address: including the length of its network prefix.
        flags: of the interface, as `IFF_…`.
        is_default: whether the default route uses this interface.
    """

    name: str
    address: Address
    flags: int = IFF_UP
    is_default: bool = False


def interface_addresses() -> list[InterfaceAddress]:
    """Return every address of this machine.

    Raises:
        OSError: the kernel rejected the request.
    """
    links: dict[int, tuple[str, int]] = {}
    for payload in _dump(_GET_LINKS):
        _, _, index, flags, _ = _LINK.unpack_from(payload)
        written = dict(_attributes(payload[_LINK.size :])).get(_IFLA_IFNAME, b"")
        links[index] = (written.rstrip(b"\0").decode("utf-8", "replace"), flags)
    default = _default_interface()
    found = []
    for payload in _dump(_GET_ADDRESSES):
        _, prefix_bits, _, _, index = _ADDRESS.unpack_from(payload)
        attributes = dict(_attributes(payload[_ADDRESS.size :]))
        packed = attributes.get(_IFA_LOCAL) or attributes.get(_IFA_ADDRESS)
        if packed is not None and index in links:
            name, flags = links[index]
            address = ip_interface((packed, prefix_bits))
            found.append(InterfaceAddress(name, address, flags, is_default=name == default))
    return found


def own_address(addresses: Iterable[InterfaceAddress]) -> str:
    """Return the address that most probably works for other machines; "" if there are only loopback addresses."""
    usable = [
        each
        for each in addresses
        if each.flags & IFF_UP and not (each.address.ip.is_loopback or each.address.ip.is_link_local)
    ]
    usable.sort(key=lambda each: (not each.is_default, each.address.version))
    return str(usable[0].address.ip) if usable else ""


def _dump(kind: int) -> Iterator[bytes]:
    """Yield the kernel's responses to a request for all objects of one kind."""
    if not hasattr(socket, "AF_NETLINK"):
        raise OSError("listing the network interfaces needs Linux")
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        kernel.send(_HEADER.pack(_HEADER.size + 1, kind, _REQUEST_DUMP, 1, 0) + b"\0")
        while True:
            received = kernel.recv(_RECEIVED_BYTES_MAX)
            while received:
                length, response, _, _, _ = _HEADER.unpack_from(received)
                if response == _DONE:
                    return
                if response == _ERROR:
                    raise OSError("cannot list the network interfaces")
                yield received[_HEADER.size : length]
                received = received[_aligned(length) :]


def _attributes(data: bytes) -> Iterator[tuple[int, bytes]]:
    while len(data) >= _ATTRIBUTE.size:
        length, kind = _ATTRIBUTE.unpack_from(data)
        yield kind, data[_ATTRIBUTE.size : length]
        data = data[max(_aligned(length), _ATTRIBUTE.size) :]


def _aligned(length: int) -> int:
    return (length + 3) & ~3


def _default_interface() -> str:
    """Return the interface of the default route with the lowest metric, preferably for IPv4."""
    columns = [line.split() for line in _lines(_ROUTES)[1:]]
    routes = [(int(line[6]), line[0]) for line in columns if len(line) > 7 and line[1] == line[7] == "00000000"]
    if not routes:
        columns = [line.split() for line in _lines(_IPV6_ROUTES)]
        routes = [
            (int(line[5], 16), line[9])
            for line in columns
            if len(line) > 9 and line[0] == "0" * 32 and line[1] == "00" and line[9] != "lo"
        ]
    return min(routes)[1] if routes else ""


def _lines(file: Path) -> list[str]:
    try:
        return file.read_text(encoding="ascii").splitlines()
    except (OSError, ValueError):
        return []
