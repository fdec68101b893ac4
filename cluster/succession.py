"""Decides which member should lead, and when an unhealthy leader hands over. Pure; for Raft and for external stores.

Each member announces its *conditions*, the health checks that fail on it (`health.py`). A condition that is worse than a
warning is a *fault*. A member's `Rank` follows from its worst condition, and from whether it is sealed.

Leadership moves only to a member of a better rank, so it stays where it is if all members have the same condition. Ranks
affect only which node leads: safety never depends on them.
"""

import math
from typing import Final, NamedTuple

from conclave.cluster.health import Check, Severity
from conclave.cluster.transport.frames import Announce

PAUSE_SECONDS_MIN: Final = 2.0
"""The pause between two attempts to hand over in one term, because no write is accepted during an attempt."""
PAUSE_SECONDS_MAX: Final = 600.0
HEALTHY_SECONDS_MIN: Final = 10.0
"""If a node has led for this long without a fault, its next fault does not come from leading."""


class Rank(NamedTuple):
    """A member's fitness to lead. Ranks compare as tuples, and lower is better.

    A sealed member can repair a failed one, so it ranks better than a failed member that is unsealed.

    Attributes:
        has_failed: it has a condition of the worst severity, `FAILED`.
        may_be_sealed: it is sealed, or has not reported whether it is.
        severity: of its worst condition. `WARNING` is the best value: the member has only warnings, or no condition at all.
    """

    has_failed: bool
    may_be_sealed: bool
    severity: Severity


def rank_of(announce: Announce) -> Rank:
    """Return a member's rank. The lack of a leader does not count: an election ends it."""
    severities = (each.severity for each in announce.conditions if each.name != Check.LEADER_CONNECTION.label)
    worst = max(severities, default=Severity.WARNING)
    return Rank(has_failed=worst is Severity.FAILED, may_be_sealed=announce.is_sealed is not False, severity=worst)


class HandOver:
    """Spaces the attempts of one node to hand over. Times are seconds of the monotone clock.

    Some faults come from the load of leading: they end when the node hands over, and appear on the next leader. Leadership
    would then circle among the members. So a faulty node leads for a pause before its first attempt of a term. The pause
    starts at 0, and doubles with each term in which the node tries to hand over because of a fault: 2, 4, 8 seconds and
    so on. A failed or sealed node does not wait for this pause.
    """

    def __init__(self) -> None:
        self._pause_seconds = 0.0  # before the first attempt of a term
        self._tried_at = -math.inf  # the time of the last attempt
        self._tried_term = 0  # the term of the last attempt
        self._term = 0  # at the last call of `is_due`
        self._led_since = 0.0  # when `is_due` first saw that term

    def is_due(self, own: Rank, term: int, now: float) -> bool:
        """Tell whether this node should look for a successor now.

        Call it regularly while the node leads: it also notes when a term starts, and resets the pause of a healthy leader.
        """
        if term != self._term:
            self._term = term
            self._led_since = now
        has_fault = own.severity is not Severity.WARNING
        if not has_fault:
            if now - self._led_since >= HEALTHY_SECONDS_MIN:
                self._pause_seconds = 0.0
            return own.may_be_sealed
        if term == self._tried_term:
            return now - self._tried_at >= PAUSE_SECONDS_MIN
        return own.has_failed or own.may_be_sealed or now - self._led_since >= self._pause_seconds

    def tried(self, own: Rank, now: float) -> None:
        """Note an attempt, after `is_due`."""
        is_first_of_term = self._term != self._tried_term
        has_fault = own.severity is not Severity.WARNING
        if is_first_of_term and has_fault:
            self._pause_seconds = min(max(2 * self._pause_seconds, PAUSE_SECONDS_MIN), PAUSE_SECONDS_MAX)
        self._tried_term = self._term
        self._tried_at = now
