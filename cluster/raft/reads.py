"""Reads that wait for the leader's confirmation (dissertation, section 6.4).

The leader numbers its rounds of heartbeats; the numbers increase within a term. A read that arrives after round n was sent is
confirmed when a quorum has acknowledged round n + 1 or a later one. So one round confirms all reads before it, and a number
chosen by a caller never counts as a confirmation (the cause of stale reads in etcd until 2026). The same numbers determine
how long a read lease is valid.
"""

from collections import deque

from conclave.cluster.raft.messages import Message
lazy from conclave.cluster.raft.tracker import Tracker


class Reads:
    """The reads that a leader has to serve, and the acknowledged heartbeats, in one term."""

    __slots__ = ("_acknowledged", "_postponed", "_waiting")

    def __init__(self) -> None:
        self._waiting: deque[tuple[int, int, Message]] = deque()
        self._postponed: list[Message] = []
        self._acknowledged: dict[int, int] = {}

    def reset(self) -> None:
        """Forget everything; callers retry."""
        self._waiting.clear()
        self._postponed.clear()
        self._acknowledged.clear()

    def postpone(self, request: Message) -> None:
        """Keep a read that arrived before the first commit of the term."""
        self._postponed.append(request)

    def take_postponed(self) -> list[Message]:
        """Return and remove the postponed reads."""
        postponed, self._postponed = self._postponed, []
        return postponed

    def add(self, request: Message, index: int, needed_sequence: int) -> bool:
        """Queue a read of `index`; return whether to start its round (no earlier read waits for it)."""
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
        """Return the confirmed reads with their indexes, in order of arrival."""
        released = []
        while self._waiting and self._waiting[0][0] <= confirmed_sequence:
            _, index, request = self._waiting.popleft()
            released.append((index, request))
        return released
