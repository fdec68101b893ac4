"""The record beside a configuration: when its credential rotates, and where the current one comes from. Pure.

A mount logs in to its external system with a secret from its configuration. A client *writes* the first secret, and a
rotation replaces it by a *generated* one. A tool such as Terraform may later write the first secret again, which would lock
the mount out. So the record keeps hashes of the written secrets that rotations have replaced.

`credential.py` has the rules.
"""

from typing import Any, Final

from msgspec import Struct, structs

from conclave.sdk.engine.storage import Storage
from conclave.sdk.engine.times import Times
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.root_rotation import schedule_fields
from conclave.sdk.fields.timing import Timing
from conclave.sdk.formats import rfc3339

ROOT_SCHEDULES: Final = "root-schedules/"
"""The directory of the records, and the start of their tasks. The API path of the configuration follows."""
REPLACED_MAX: Final = 16
"""Limit of the hashes in `RootSchedule.replaced`. Comparing a written secret with one takes 50 ms, in a thread."""
PERIOD_SECONDS_MAX: Final = 100 * 365 * 86_400
"""Limit of the rotation period, so that the time of the next rotation can be stored."""
SWITCH_SECONDS: Final = 300
"""How long a scheduled rotation may take to switch to its new secret, which a cloud accepts only after a delay. After this
time, the rotation is overdue, and starts again."""


class RootSchedule(Struct, frozen=True, array_like=True):
    """The stored record. New fields go last, with defaults.

    Attributes:
        since_ns: the last rotation, or the start of the schedule.
        has_failed: whether an attempt has failed since then.
        is_generated: whether the current secret comes from a rotation.
        outgoing: the hash of the current secret, if a client wrote it and a rotation has begun.
        replaced: the hashes of the written secrets that rotations have replaced, oldest first.
        is_written: whether a client wrote the current secret. That includes the state DISPLACED of `credential.py`, in which
            logins also try the former secret.
        moved_ns: when a write last named a new address together with a secret. Older passwords may be another server's.
        rotated_ns: the last rotation; 0 if there was none, or if an older version has written the record.
    """

    timing: Timing = Timing()
    is_disabled: bool = False
    since_ns: int = 0
    has_failed: bool = False
    is_generated: bool = False
    outgoing: str = ""
    replaced: tuple[str, ...] = ()
    # This is not the opposite of `is_generated`. Both are False for a secret from an upgrade or an import, which is then
    # treated as the only copy.
    is_written: bool = False
    moved_ns: int = 0
    rotated_ns: int = 0

    @property
    def last_rotation_ns(self) -> int:
        """When a rotation last replaced the secret; 0: never."""
        if self.rotated_ns:
            return self.rotated_ns
        # A record of an older version has no `rotated_ns`. If it shows signs of a rotation, `since_ns` stands in.
        has_rotated = self.is_generated or bool(self.replaced)
        return self.since_ns if has_rotated else 0

    @property
    def is_active(self) -> bool:
        """Whether rotations are scheduled."""
        return self.timing != Timing() and not self.is_disabled

    def due_ns(self, times: Times) -> int:
        """Return when an active schedule is due, or was."""
        return self.timing.due_ns(times, self.since_ns)

    def timing_after(self, sent: Struct) -> Timing:
        """Return the timing with the fields of a write, or raise `InvalidRequest`."""
        fields = schedule_fields(sent)
        if fields.rotation_policy:
            raise InvalidRequest("rotation_policy is not supported: a failed rotation is retried with growing pauses")
        timing = self.timing.changed(fields.rotation_period, fields.rotation_schedule, fields.rotation_window)
        if timing.period_seconds > PERIOD_SECONDS_MAX:
            raise InvalidRequest("rotation_period must be 100 years or less")
        return timing

    def rotated(self, now_ns: int) -> RootSchedule:
        """Return the record after a rotation."""
        hashes = tuple(filter(None, (*self.replaced, self.outgoing)))
        # Keep `REPLACED_MAX` hashes: the first, because tools write that secret again and again, and the latest others.
        first, others = hashes[:1], hashes[1:]
        kept = first + others[-(REPLACED_MAX - 1) :]
        return RootSchedule(
            timing=self.timing,
            is_disabled=self.is_disabled,
            since_ns=now_ns,
            is_generated=True,
            replaced=kept,
            moved_ns=self.moved_ns,
            rotated_ns=now_ns,
        )

    def with_settings_of(self, other: RootSchedule) -> RootSchedule:
        """Return a record with this one's history of secrets, and with what `other` says about its configuration."""
        return structs.replace(self, timing=other.timing, is_disabled=other.is_disabled, moved_ns=other.moved_ns)

    def described(self, times: Times) -> dict[str, Any]:
        """Return the fields that a read shows."""
        shown: dict[str, Any] = {
            "rotation_period": self.timing.period_seconds,
            "rotation_schedule": self.timing.schedule,
            "rotation_window": self.timing.window_seconds,
        }
        if self.is_active:
            shown["next_vault_rotation"] = rfc3339(times.to_wall(self.timing.next_ns(times, self.since_ns)))
        return shown


def schedule_in(storage: Storage, path: str) -> RootSchedule:
    """Return the record of the configuration at an API path."""
    return storage.get(ROOT_SCHEDULES + path, RootSchedule) or RootSchedule()
