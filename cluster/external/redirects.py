"""Decides when a standby redirects its clients to the leader, because it has no connection for forwarding. Pure.

On an external store, a standby learns from the store who leads, and sees the leader's signs of life there. So it can know of
a live leader whose cluster port it cannot reach. It redirects only if all of these hold:

* The leader has shown a sign of life well after the connection went missing, and has not been silent for long since. So a
  failover redirects nobody to a dead node.
* The leader's API address is authenticated for the newest term that this node has seen (`Roster.api_address`).
* That address is not this node's own, as it is if all nodes advertise one load balancer.
"""

from collections.abc import Callable
from typing import Final

from conclave.cluster.external.timing import StoreTiming

REDIRECTS: Final = (
    "this node has no connection to the leader, and redirects clients to the leader's api_addr; check that each node's "
    "cluster_addr names its own cluster port, and that the other nodes can reach it"
)
_NO_TARGET: Final = (0, "")


class Redirects:
    """One node's view of a leader without a connection. Times are seconds of the monotone clock.

    Args:
        address_of: gets a leader's Raft id and a term. It returns the leader's API address, or an empty string if that
            address is not authenticated for the term.
    """

    def __init__(self, timing: StoreTiming, address_of: Callable[[int, int], str]) -> None:
        self._timing = timing
        self._address_of = address_of
        self._missing_since: float | None = None  # None while there is a connection
        self._newest_term = 0
        self._term_since = 0.0
        # The Raft id and the API address of the leader that was last found in this term. They are remembered because
        # `address_of` can lose the address again: nodes with the same cluster address overwrite each other's registration,
        # the record in which a node publishes its addresses in the store.
        self._target = _NO_TARGET

    def observe(self, now: float, term: int, *, is_connected: bool) -> None:
        """Note the current term, and the state of the connection."""
        if term > self._newest_term:
            self._newest_term = term
            self._term_since = now
            self._target = _NO_TARGET
        if is_connected:
            self._missing_since = None
        elif self._missing_since is None:
            self._missing_since = now

    def has_had_time_to_connect(self, now: float) -> bool:
        """Tell whether the term is so old that a redirect counts as a fault. Right after a slow failover, it does not."""
        return now - self._term_since >= self._timing.round_seconds

    def address(self, now: float, leader: int, alive_at: float, own_address: str) -> str:
        """Return where clients go, given the leader's last sign of life; empty if they are not redirected."""
        if self._missing_since is None:
            return ""
        has_outlived_connection = alive_at >= self._missing_since + self._timing.round_seconds
        is_silent = now - alive_at >= self._timing.silence_seconds
        if not has_outlived_connection or is_silent:
            return ""
        if found := self._address_of(leader, self._newest_term):
            self._target = (leader, found)
        known_leader, address = self._target
        return address if known_leader == leader and address != own_address else ""
