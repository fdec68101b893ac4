"""The client address behind a proxy: `X-Forwarded-For`, accepted from authorized proxies only. Pure.

Each proxy appends the address of its own client to the list. So the last entry comes from the nearest proxy, and is the only
one that this proxy guarantees; `hop_skips` goes further back, past the operator's own proxies. With the header
`203.0.113.7, 10.0.0.1`, the client is 10.0.0.1 if `hop_skips` is 0, and 203.0.113.7 if it is 1.

Source: Vault's documentation of the listener, `x_forwarded_for_…`.
"""

from collections.abc import Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from sys import getsizeof

from msgspec import Struct

from conclave.api.protocol.proxy_protocol import plain_address
from conclave.caching import Memo
from conclave.sdk.errors import InvalidRequest

type Address = tuple[str, int]
"""An address and a port."""


class Networks:
    """Addresses and networks, with a test for membership."""

    def __init__(self, texts: Sequence[str]) -> None:
        self._networks: list[IPv4Network | IPv6Network] = [ip_network(text, strict=False) for text in texts]
        # `holds(address)` is `_holds` with a cache of its results.
        self.holds = Memo(self._holds, size_of=lambda text, _: getsizeof(text)).__getitem__

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Networks) and other._networks == self._networks

    def __hash__(self) -> int:
        return hash(tuple(self._networks))

    def __reduce__(self) -> tuple[type, tuple[list[str]]]:
        return Networks, (list(map(str, self._networks)),)  # workers get a pickled copy, without the cache

    def __repr__(self) -> str:
        return f"Networks({', '.join(map(str, self._networks))})"

    def _holds(self, text: str) -> bool:
        """Tell whether an address is in one of the networks; False for an invalid one."""
        try:
            address = ip_address(text)
        except ValueError:
            return False
        return any(address in network for network in self._networks)


class ForwardedFor(Struct, frozen=True):
    """The rules of one listener.

    Attributes:
        authorized: the proxies whose header is accepted.
        hop_skips: the number of entries to skip at the end of the list.
        rejects_not_present: whether a request without the header is rejected. Otherwise, the connection's address counts.
        rejects_not_authorized: the same for a header from a sender that is not authorized.
    """

    authorized: Networks
    hop_skips: int = 0
    rejects_not_present: bool = True
    rejects_not_authorized: bool = True

    def client_of(self, connection: Address, values: Sequence[bytes]) -> Address:
        """Return the client's address.

        Args:
            connection: the address at the other end of the connection.
            values: of every X-Forwarded-For header, in their order.

        Raises:
            InvalidRequest: the header is missing, malformed or from an unauthorized sender.
        """
        sender, port = connection
        if not any(value.strip() for value in values):
            if self.rejects_not_present:
                raise InvalidRequest("missing x-forwarded-for header and configured to reject when not present")
            return connection
        if not self.authorized.holds(sender):
            if self.rejects_not_authorized:
                raise InvalidRequest(
                    "client address not authorized for x-forwarded-for and configured to reject connection"
                )
            return connection
        hops = b",".join(values).split(b",")
        if self.hop_skips >= len(hops):
            raise InvalidRequest(
                "malformed x-forwarded-for configuration or request, "
                f"hops to skip ({self.hop_skips}) would skip before earliest chain link (chain length {len(hops)})"
            )
        named = hops[-1 - self.hop_skips].strip().decode("latin-1")
        return _without_port(named), port


def _without_port(named: str) -> str:
    """Return a proxy's entry in canonical form; some proxies add a port, and brackets around IPv6.

    Raises:
        InvalidRequest: it is not an address, so no token could be bound to it.
    """
    host = named
    if named.startswith("["):
        host = named[1:].partition("]")[0]
    elif named.count(":") == 1:
        host = named.partition(":")[0]
    try:
        return plain_address(ip_address(host))
    except ValueError:
        raise InvalidRequest("malformed x-forwarded-for header: it contains no address") from None
