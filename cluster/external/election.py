"""Decides when a node on an external store may claim leadership. Pure.

The *head* is the store's record of the leader and of the end of the log (`records.py`). The leader replaces it with each
write. A *claim* is a compare-and-swap of the head, so one node wins, and the old leader can write nothing more. But the old
leader could still serve reads, on the read lease that began when it *sent* its last write. So a node claims only a head that
it has known for longer than that lease lasts.

A *renewable* head stays the same while its leader renews the lease, so its age proves nothing, and no other node claims it.
A node that no longer hears from the leader *challenges* it: the node replaces the head by one that is not renewable. Renewals
fail from then on, and the rule above applies. A leader that is alive responds with a new head.

`timing.py` explains the durations.
"""

import math
from typing import Final

from conclave.cluster.external.records import Head
from conclave.cluster.external.timing import StoreTiming

DEFERRAL_SILENCES: Final = 3
"""How long a node that defers to others leaves a head unclaimed, in units of `silence_seconds`.

That is enough for the preferred node to notice that it cannot write to the store, and to announce that.
"""


class Election:
    """One node's view of the leader. Times are seconds of its monotone clock."""

    def __init__(self, raft_id: int, timing: StoreTiming) -> None:
        self._raft_id = raft_id
        self._timing = timing
        self._head: Head | None = None
        self._seen_at = 0.0  # when this node first saw `_head`
        self.alive_at = 0.0  # the leader's last sign of life
        self._lost_peer = 0  # the last leader whose connection broke
        self._lost_at = -math.inf  # when that connection broke
        self._not_before = 0.0  # the earliest time for a claim; see `hold_off`

    def observe(self, head: Head, now: float) -> None:
        """Note a head that has arrived."""
        if head != self._head:
            # A new head is a sign of life of the leader, unless it only results from a follower's challenge.
            if self._head is None or not self._head.is_renewable or head != self._head.challenged():
                self.alive_at = now
            self._head = head
            self._seen_at = now

    def leader_heard(self, now: float) -> None:
        """Note a sign of life of the leader, such as its report of a renewal."""
        self.alive_at = now

    def forget(self) -> None:
        """Start to wait again: the store has failed, which is no fault of the leader."""
        self._head = None

    def leader_lost(self, leader: int, now: float) -> None:
        """Note a broken connection. A leader that is alive writes often now, because it has lost a peer."""
        self._lost_peer = leader
        self._lost_at = now

    def hold_off(self, until: float) -> None:
        """Leave the next term to other nodes for a while."""
        self._not_before = max(self._not_before, until)

    def holds_off(self, now: float) -> bool:
        """Tell whether the next term is left to other nodes."""
        return now < self._not_before

    def suspects(self, head: Head, now: float) -> bool:
        """Tell whether the connection to the head's leader has just broken."""
        return self._lost_peer == head.leader and now - self._lost_at < self._timing.silence_seconds

    def should_challenge(self, head: Head, now: float) -> bool:
        """Tell whether another node's renewals of this head are overdue."""
        if not head.is_renewable or head.leader == self._raft_id:
            return False
        return self.suspects(head, now) or now - self.alive_at >= self._timing.idle_heartbeat_seconds

    def may_claim(self, head: Head, now: float, *, defers: bool = False) -> bool:
        """Tell whether this node may replace this head by that of its own term. If it `defers`, others go first."""
        if head != self._head or self.holds_off(now):
            return False
        if head.is_renewable and head.leader != self._raft_id:  # It must be challenged first.
            return False
        if defers:
            return now - self._seen_at >= DEFERRAL_SILENCES * self._timing.silence_seconds
        # If the leader has resigned (0), or was this node, no other node has a read lease.
        if head.leader in (0, self._raft_id):
            return True
        # After a broken connection, a leader that is alive writes often. So one lease without a new head is enough.
        if self.suspects(head, now) and now - max(self._seen_at, self._lost_at) >= self._timing.lease_seconds:
            return True
        # Otherwise the leader must have been silent for long. The head must also be older than the read lease, and than
        # the time that an idle leader needs to notice a challenge.
        is_unchanged = now - self._seen_at >= max(self._timing.lease_seconds, self._timing.idle_heartbeat_seconds)
        return is_unchanged and now - self.alive_at >= self._timing.silence_seconds
