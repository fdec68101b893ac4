"""Address ranges that restrict the use of a token, role or secret id. Pure; IPv4 and IPv6.

A range is stored as it was written, so that a program that reads it back sees no change: `10.1.2.3/8` does not become
`10.0.0.0/8`. For checks, a list is parsed once, into sorted ranges without overlaps, and searched by bisection.

A *mapped* address is an IPv4 address in the form of IPv6, such as `::ffff:10.0.0.1`. It counts as the IPv4 address.
"""

import ipaddress
from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from conclave.caching import Memo
from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest

type Interface = ipaddress.IPv4Interface | ipaddress.IPv6Interface
type Address = ipaddress.IPv4Address | ipaddress.IPv6Address
type _Ranges = tuple[list[int], list[int]]  # the first address of each range, and the last one of each; both ascending

CIDRS_MAX: Final = 1024
"""Limit of ranges per list: more than the largest published address lists of cloud services."""
_MAPPED_PREFIX_LENGTH: Final = 96
"""The bits before the IPv4 part of a mapped address: `::ffff:10.0.0.0/104` is `10.0.0.0/8`."""


def normal_address(text: str) -> str:
    """Return an address in its shortest form, a mapped one as IPv4. A text that is no address is only put in lower case."""
    try:
        address = ipaddress.ip_address(clean_value(text))
    except ValueError:
        return text.lower()
    return str(getattr(address, "ipv4_mapped", None) or address)


def check_cidrs(texts: Sequence[str], *, keeps_length: bool = False) -> list[str]:
    """Return address ranges in their stored form.

    Args:
        texts: addresses ("127.0.0.1") and ranges ("10.0.0.0/8").
        keeps_length: whether `/32` is kept after a single address, as for secret ids but not for tokens.

    Raises:
        InvalidRequest: an entry is neither an address nor a range, or there are too many.
    """
    if len(texts) > CIDRS_MAX:
        raise InvalidRequest(f"a list has at most {CIDRS_MAX} address ranges")
    checked: list[str] = []
    for text in texts:
        try:
            interface = _interface(clean_value(text))
        except ValueError:
            raise InvalidRequest(f'error parsing address "{text}": Unable to convert to a CIDR address') from None
        is_single = interface.network.prefixlen == interface.max_prefixlen
        if keeps_length:
            checked.append(clean_value(text))
        elif is_single:
            checked.append(str(interface.ip))
        else:
            checked.append(str(interface))
    return checked


def contains(cidrs: Sequence[str], address: str) -> bool:
    """Whether an address is in one of the ranges; True if there are none."""
    if not cidrs:
        return True
    try:
        ip = _unmapped(ipaddress.ip_address(address))
    except ValueError:
        return False
    return _includes(_RANGES[tuple(cidrs)][ip.version], int(ip), int(ip))


def are_within(inner: Sequence[str], outer: Sequence[str]) -> bool:
    """Whether each inner range is contained in the outer ones; True if there are no outer ones."""
    if not outer:
        return True
    allowed = _RANGES[tuple(outer)]
    return all(
        _includes(allowed[version], first, last)
        for version, (firsts, lasts) in _RANGES[tuple(inner)].items()
        for first, last in zip(firsts, lasts, strict=True)
    )


def _includes(ranges: _Ranges, first: int, last: int) -> bool:
    firsts, lasts = ranges
    place = bisect_right(firsts, first) - 1  # the last range that starts at or before `first`
    return place >= 0 and last <= lasts[place]


def _ranges(cidrs: tuple[str, ...]) -> dict[int, _Ranges]:
    """Return the addresses of a list by IP version, as ranges that neither overlap nor touch."""
    merged: dict[int, _Ranges] = {4: ([], []), 6: ([], [])}
    networks = (_interface(cidr).network for cidr in cidrs)
    spans = ((network.version, int(network[0]), int(network[-1])) for network in networks)
    for version, first, last in sorted(spans):
        firsts, lasts = merged[version]
        if lasts and first <= lasts[-1] + 1:
            lasts[-1] = max(lasts[-1], last)
        else:
            firsts.append(first)
            lasts.append(last)
    return merged


# `_RANGES[cidrs]` is the cached result of `_ranges`. Its size is an estimate in bytes, for the cache budget.
_RANGES: Final = Memo(_ranges, size_of=lambda cidrs, _: 700 + 170 * len(cidrs))


def _interface(text: str) -> Interface:
    """Return an address with its range; IPv4-mapped IPv6 becomes IPv4.

    Raises:
        ValueError: the text is neither an address nor a range.
    """
    interface = ipaddress.ip_interface(text)
    ip = interface.ip
    length = interface.network.prefixlen
    if isinstance(ip, ipaddress.IPv6Address) and ip.ipv4_mapped is not None and length >= _MAPPED_PREFIX_LENGTH:
        return ipaddress.IPv4Interface((ip.ipv4_mapped, length - _MAPPED_PREFIX_LENGTH))
    return interface


def _unmapped(ip: Address) -> Address:
    mapped = ip.ipv4_mapped if isinstance(ip, ipaddress.IPv6Address) else None
    return ip if mapped is None else mapped
