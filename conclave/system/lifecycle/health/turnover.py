"""Faults that no single moment shows: frequent elections, and members that an external store has forgotten. Pure.

A cluster that keeps changing leaders can look healthy at each moment. So a node remembers when it was elected.

An external store lists only the nodes that are present, so a crashed node drops out of the list just as one that has shut
down. So the active node remembers the members that it has seen, and reports those that fell silent before they vanished.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

from conclave.cluster.health import Check
from conclave.cluster.replica import Peer
from conclave.status.judging import GRACE_SECONDS
from conclave.status.problems import Problem

ELECTIONS_MIN: Final = 3
"""It is a fault if one process wins this many elections within `ELECTIONS_SECONDS`.

A rolling restart stays below this, because each restart resets the count.
"""
ELECTIONS_SECONDS: Final = 900
MISSING_SECONDS_MAX: Final = 3600
"""A store has no command that removes a member, so a crashed one is reported only for this long."""


class Turnover:
    """The memory of one node. Times are seconds of the monotone clock."""

    def __init__(self) -> None:
        self._elected = deque[float](maxlen=ELECTIONS_MIN)  # the times of this node's last elections, oldest first
        # The listed and the vanished members by id, each with the time of its last contact.
        self.seen: dict[str, tuple[Peer, float]] = {}
        self._listed: set[str] = set()  # the ids in the store's last list
        self._last_arrival = 0.0  # when a new member last appeared
        self._term = 0  # the last one in which this node led

    def elected(self, term: int, now: float) -> None:
        """Note that this node leads. Succeeding itself, as after an outage of the store, is no change of leaders."""
        succeeds_itself = term <= self._term + 1  # No term lies between, in which another node could have led.
        if not succeeds_itself:
            self._elected.append(now)
        self._term = term

    def observe(self, peers: Sequence[Peer], now: float) -> None:
        """Note the members that the store lists now.

        A member that is no longer listed is forgotten, and thus not reported, in three cases:

        * It kept up until it left, so it has shut down in order.
        * A new member has appeared since its last contact, and counts as its replacement.
        * Its last contact is more than `MISSING_SECONDS_MAX` ago.
        """
        self._listed = {peer.node_id for peer in peers}
        has_new_member = bool(self.seen and self._listed - self.seen.keys())
        if has_new_member:
            self._last_arrival = now
        forget_before = max(self._last_arrival, now - MISSING_SECONDS_MAX)
        self.seen = {
            name: (peer, contact_at)
            for name, (peer, contact_at) in self.seen.items()
            if not peer.keeps_up and contact_at >= forget_before
        }
        for peer in peers:
            self.seen[peer.node_id] = peer, now - (peer.last_contact_seconds or 0)

    def problems(self, now: float) -> Iterator[Problem]:
        if len(self._elected) == ELECTIONS_MIN and now - self._elected[0] < ELECTIONS_SECONDS:
            cause = f"The leader was elected {ELECTIONS_MIN} times within {ELECTIONS_SECONDS // 60} minutes."
            yield Problem(Check.ELECTIONS.label, "The cluster keeps changing leaders", cause)
        for name in sorted(self.seen.keys() - self._listed):
            peer, contact_at = self.seen[name]
            title = f"Node {name} is unreachable"
            cause = "It has vanished without shutting down. Start it, or another node. This report ends after an hour."
            can_wait = now - contact_at < GRACE_SECONDS  # It may only be restarting.
            yield Problem(
                Check.UNREACHABLE.label, title, cause, nodes=(name,), address=peer.api_address, can_wait=can_wait
            )
