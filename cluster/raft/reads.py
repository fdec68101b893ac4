"""Reads that wait for the leader's confirmation (dissertation, section 6.4).

A leader may have been replaced without knowing it, and would then serve stale data. So it notes its commit index when a read
arrives, and responds with that index only after a quorum has acknowledged a later heartbeat.

The leader numbers its rounds of heartbeats. That number is the *sequence*, and it increases within a term. A read that
arrives after round n was sent is confirmed when a quorum has acknowledged round n + 1 or a later one. So one round confirms
all reads before it. The same numbers determine how long a read lease is valid.

Only the leader's own numbers count as a confirmation, never an id that the caller of a read has chosen. Such ids were the
cause of stale reads in etcd until 2026.
"""

from collections import deque

from conclave.cluster.raft.messages import Message
lazy from conclave.cluster.raft.tracker import Tracker


class Reads:
    """The reads that a leader has to serve, and the acknowledged heartbeats, in one term."""

    __slots__ = ("_acknowledged", "_postponed", "_waiting")

    def __init__(self) -> None:
        # Each item is (the sequence that confirms the read, its commit index, its request), in order of arrival.
        self._waiting: deque[tuple[int, int, Message]] = deque()
        self._postponed: list[Message] = []
        self._acknowledged: dict[int, int] = {}  # the highest sequence that each peer has acknowledged, by its id

    def reset(self) -> None:
        """Forget everything; callers retry."""
        self._waiting.clear()
        self._postponed.clear()
        self._acknowledged.clear()

    def postpone(self, request: Message) -> None:
        """Keep a read that arrived before the first commit of the term.

        Until that commit, the leader's commit index may lack entries that an earlier leader has committed.
        """
        self._postponed.append(request)

    def take_postponed(self) -> list[Message]:
        """Return and remove the postponed reads."""
        postponed, self._postponed = self._postponed, []
        return postponed

    def add(self, request: Message, index: int, needed_sequence: int) -> bool:
        """Queue a read at the commit index `index`, until the round `needed_sequence` is confirmed.

        Return True if it is the first read that waits for this round. The caller must then send the round.
        """
        is_first = not self._waiting or self._waiting[-1][0] < needed_sequence
        self._waiting.append((needed_sequence, index, request))
        return is_first

    @property
    def is_waiting(self) -> bool:
        """Whether any read waits for a confirmation."""
        return bool(self._waiting)

    def acknowledge(self, peer: int, sequence: int) -> None:
        """Record that a peer has acknowledged a round."""
        if sequence > self._acknowledged.get(peer, 0):
            self._acknowledged[peer] = sequence

    def confirmed(self, tracker: Tracker, own_id: int, own_sequence: int) -> int:
        """Return the newest round that a quorum has acknowledged; this node acknowledges its own."""
        return min(tracker.joint_index({**self._acknowledged, own_id: own_sequence}), own_sequence)

    def release(self, confirmed_sequence: int) -> list[tuple[int, Message]]:
        """Remove the confirmed reads, and return them with their commit indexes, in order of arrival."""
        released = []
        while self._waiting and self._waiting[0][0] <= confirmed_sequence:
            _, index, request = self._waiting.popleft()
            released.append((index, request))
        return released
