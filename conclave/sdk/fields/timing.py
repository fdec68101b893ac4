"""When a credential is rotated: that of a static role, or a mount's own. Pure."""

from typing import Final

from msgspec import Struct

from conclave.sdk.engine.times import Times
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.formats import NANOSECONDS
lazy from conclave.sdk.fields import cron

PERIOD_SECONDS_MIN: Final = 5
WINDOW_SECONDS_MIN: Final = 3600


class Timing(Struct, frozen=True, array_like=True):
    """Vault's `rotation_period`, or its `rotation_schedule` with `rotation_window`. Results are in the cluster's time."""

    period_seconds: int = 0
    schedule: str = ""
    window_seconds: int = 0

    def changed(self, period: int | None, schedule: str | None, window: int | None) -> Timing:
        """Apply the fields of a write. None keeps a value, an empty one clears it, and each kind replaces the other.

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
            cron.next_ns(schedule, 0)
        elif schedule is None and not period:
            schedule = self.schedule
        if schedule:
            if window and window < WINDOW_SECONDS_MIN:
                raise InvalidRequest(f"rotation_window must be {WINDOW_SECONDS_MIN} seconds or more")
            return Timing(0, schedule, self.window_seconds if window is None else window)
        period = self.period_seconds if period is None else period
        if window:
            reason = "with use of rotation_period" if period else "without rotation_schedule"
            raise InvalidRequest(f"rotation_window is invalid {reason}")
        return Timing(period)

    def due_ns(self, times: Times, since_ns: int) -> int:
        """Return when the rotation after the one at `since_ns` is due."""
        if self.schedule:
            return times.from_wall(cron.next_ns(self.schedule, times.to_wall(since_ns, times.now_ns)))
        return since_ns + self.period_seconds * NANOSECONDS

    def next_ns(self, times: Times, since_ns: int) -> int:
        """Return `due_ns`, or the start of the next window if that one was missed."""
        if self.window_seconds:
            since_ns = max(since_ns, times.now_ns - self.window_seconds * NANOSECONDS - 1)
        return self.due_ns(times, since_ns)
