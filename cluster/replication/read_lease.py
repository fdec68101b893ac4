"""The leader's read lease: the time in which no other node can be elected, so reads need no quorum.

After a heartbeat, a node helps no other node to be elected for a time L (leader stickiness; `read_lease_ticks`).
So when a quorum has acknowledged heartbeat n, no other node can win until L has passed since n was *sent*, however late
the responses arrive. The read lease is shorter than L, because the clocks of two machines may run at different rates.

The driver (`driver.py`) decides whether the read lease may be used: a transfer of leadership or unapplied entries forbid it.
Source: Ongaro's dissertation, section 6.4.1, with L instead of the election timeout.
"""

from collections import deque
from typing import Final

SENT_MAX: Final = 256
"""Number of unacknowledged heartbeats that are remembered; CheckQuorum ends leadership long before this many."""


class ReadLease:
    """The heartbeats of one leader, and the resulting read lease. All times are seconds of one monotone clock.

    Attributes:
        until: the expiry of the read lease; 0.0: none.
    """

    __slots__ = ("_duration_seconds", "_sent", "_sequence", "until")

    def __init__(self, duration_seconds: float) -> None:
        self.until = 0.0
        self._duration_seconds = duration_seconds
        # Raft numbers its heartbeats. This has the number and the time of each unacknowledged one, the oldest first.
        self._sent: deque[tuple[int, float]] = deque(maxlen=SENT_MAX)
        self._sequence = 0  # the highest number that was recorded or voided

    def reset(self) -> None:
        """Forget everything: this node no longer leads, or leads a new term."""
        self.until = 0.0
        self._sent.clear()
        self._sequence = 0

    def void(self, sequence: int) -> None:
        """Ignore heartbeats up to `sequence`, because the quorum has changed."""
        self.until = 0.0
        self._sent.clear()
        self._sequence = sequence

    def sent(self, sequence: int, now: float) -> None:
        """Record a heartbeat before it is sent; repeating one changes nothing."""
        if sequence > self._sequence:
            self._sequence = sequence
            self._sent.append((sequence, now))

    def confirmed(self, sequence: int) -> None:
        """Record that a quorum has acknowledged heartbeat `sequence`."""
        sent = self._sent
        while sent and sent[0][0] <= sequence:
            _, sent_seconds = sent.popleft()
            self.until = sent_seconds + self._duration_seconds
