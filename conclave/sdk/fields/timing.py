"""When a credential is rotated: that of a static role, or a mount's own. Pure.

Rotations follow either a *period*, counted from the last rotation, or a cron *schedule*. A schedule may have a *window*: how
long after a scheduled time the rotation may still happen. A window of 0 has no end.
"""

from typing import Final

from msgspec import Struct

from conclave.sdk.engine.times import Times
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields import cron
from conclave.sdk.formats import NANOSECONDS

PERIOD_SECONDS_MIN: Final = 5
WINDOW_SECONDS_MIN: Final = 3600


class Timing(Struct, frozen=True, array_like=True):
    """Vault's `rotation_period`, or its `rotation_schedule` with `rotation_window`. Results are in the cluster's time."""

    period_seconds: int = 0
    schedule: str = ""
    window_seconds: int = 0

    def changed(self, period: int | None, schedule: str | None, window: int | None) -> Timing:
        """Apply the fields of a write. None keeps a value, and 0 or "" clears it. Period and schedule replace each other.

        Raises:
            InvalidRequest: they are invalid.
        """
        if period and schedule:
            raise InvalidRequest(
                "mutually exclusive fields rotation_period and rotation_schedule were both specified; only one of them "
                "can be provided"
            )
        if period and period < PERIOD_SECONDS_MIN:
            raise InvalidRequest(f"rotation_period must be {PERIOD_SECONDS_MIN} seconds or more")
        if schedule:
            cron.next_ns(schedule, after_ns=0)  # only to raise for a schedule that is invalid, or never matches
        elif schedule is None and not period:
            schedule = self.schedule
        if schedule:
            if window and window < WINDOW_SECONDS_MIN:
                raise InvalidRequest(f"rotation_window must be {WINDOW_SECONDS_MIN} seconds or more")
            return Timing(schedule=schedule, window_seconds=self.window_seconds if window is None else window)
        period = self.period_seconds if period is None else period
        if window:
            reason = "with use of rotation_period" if period else "without rotation_schedule"
            raise InvalidRequest(f"rotation_window is invalid {reason}")
        return Timing(period_seconds=period)

    def due_ns(self, times: Times, since_ns: int) -> int:
        """Return when the rotation after the one at `since_ns` is due."""
        if self.schedule:  # A schedule names dates, so it is evaluated by the wall clock.
            since_date_ns = times.to_wall(since_ns, as_of_ns=times.now_ns)
            return times.from_wall(cron.next_ns(self.schedule, since_date_ns))
        return since_ns + self.period_seconds * NANOSECONDS

    def next_ns(self, times: Times, since_ns: int) -> int:
        """Return `due_ns`; if its window has already closed, the start of the first window that has not."""
        if self.window_seconds:
            # Skip the scheduled times that are more than a window ago. The 1 keeps one whose window closes just now.
            since_ns = max(since_ns, times.now_ns - self.window_seconds * NANOSECONDS - 1)
        return self.due_ns(times, since_ns)
