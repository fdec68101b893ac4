"""When a node tries to repair its state. Times come from the given clock.

A *finding* is a report that this node's state is corrupt: the message of `Check.STATE` in its health. The repair is a *copy*:
the node replaces its state by that of another member (`cluster/node/repair.py`), or by that of its external store. The caller
polls `is_due`, makes the copy, and then calls `copy_ended`.
"""

import logging
from collections.abc import Callable
from typing import Final

from conclave.cluster.health import Check, Health
from conclave.formats.backoff import backoff_seconds

log = logging.getLogger(__name__)

DELAY_SECONDS: Final = 1.0
"""The delay between a finding and the first copy.

In this time, a corrupt leader hands over, and other members with the same finding announce it.
"""
DELAY_SECONDS_MAX: Final = 300.0
"""The delay doubles after each copy, up to this. Otherwise a failing disk or a damaged source would cause constant copies."""
RECURRENCE_SECONDS: Final = 3600.0
"""Damage that is found this long after the last copy is new damage."""


class RepairSchedule:
    """Follows `Check.STATE` of one node.

    Attributes:
        copy_count: the copies since the damage was new, including failed ones.
        is_needed: whether there is a finding.
    """

    def __init__(self, health: Health, clock: Callable[[], float]) -> None:
        self.copy_count = 0
        self.is_needed = bool(health.message(Check.STATE))
        self._health = health
        self._clock = clock
        self._due_at = self._copied_at = clock()  # A finding at the start has no delay: unsealing waits for the repair.
        health.subscribe(self._health_changed)

    @property
    def is_due(self) -> bool:
        """Whether to copy a state now."""
        return self.is_needed and self._clock() >= self._due_at

    def copy_ended(self) -> None:
        """Count a copy, whether it has succeeded or not."""
        self.copy_count += 1
        self._copied_at = self._clock()
        next_copy_number = self.copy_count + 1  # The first has waited `DELAY_SECONDS`, so the second waits twice that.
        self._due_at = self._copied_at + backoff_seconds(next_copy_number, DELAY_SECONDS, DELAY_SECONDS_MAX, jitter=0)

    def _health_changed(self) -> None:
        was_needed, self.is_needed = self.is_needed, bool(self._health.message(Check.STATE))
        is_new_finding = self.is_needed and not was_needed
        if not is_new_finding:
            return
        now = self._clock()
        if now - self._copied_at > RECURRENCE_SECONDS:
            self.copy_count = 0
        self._due_at = max(self._due_at, now + DELAY_SECONDS)
        if self.copy_count:
            log.error(
                "the state is corrupt again; check the disk", extra={"repair_in_seconds": round(self._due_at - now)}
            )
