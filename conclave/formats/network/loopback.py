"""Whether a connection stays on this machine, so that it needs no TLS. Pure."""

from collections.abc import Iterable
from ipaddress import ip_address


def are_local(hosts: Iterable[str | None]) -> bool:
    """Tell whether all hosts are loopback addresses, or paths of Unix sockets.

    None means that no host is configured, so that a database's driver uses its default, which is local. Of all names, only
    "localhost" counts. Others are not resolved, because a DNS server could then turn TLS off with a loopback address.
    """
    return all(map(_is_local, hosts))


def _is_local(host: str | None) -> bool:
    if host is None or host.startswith("/") or host.lower() == "localhost":
        return True
    try:
        address = ip_address(host)
    except ValueError:
        return False
    return address.is_loopback or address.is_unspecified  # A connection to 0.0.0.0 or :: goes to this machine.
