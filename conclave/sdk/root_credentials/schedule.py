"""The record beside a configuration: when its credential rotates, and where the current one comes from. Pure."""

from typing import Final

from msgspec import Struct

from conclave.sdk.engine.times import Times
from conclave.sdk.fields.timing import Timing

ROOT_SCHEDULES: Final = "root-schedules/"
"""The directory of the records, and the start of their tasks. The API path of the configuration follows."""
SWITCH_SECONDS: Final = 300
"""The time that a due rotation gets, because clouds accept a new secret late. Then it is overdue, and starts again."""


class RootSchedule(Struct, frozen=True, array_like=True):
    """The stored record. New fields go last, with defaults.

    Attributes:
        since_ns: the last rotation, or the start of the schedule.
        has_failed: whether an attempt has failed since then.
        is_generated: whether the current secret comes from a rotation.
        outgoing: the hash of the current secret, if a client wrote it and a rotation has begun.
        replaced: the hashes of earlier ones.
        is_written: whether a client wrote the current secret. After an upgrade or an import, its origin is unknown.
        moved_ns: when a write last named a new address together with a secret.
    """

    timing: Timing = Timing()
    is_disabled: bool = False
    since_ns: int = 0
    has_failed: bool = False
    is_generated: bool = False
    outgoing: str = ""
    replaced: tuple[str, ...] = ()
    is_written: bool = False
    moved_ns: int = 0

    @property
    def is_active(self) -> bool:
        """Whether rotations are scheduled."""
        return self.timing != Timing() and not self.is_disabled

    @property
    def is_untouched(self) -> bool:
        """Whether a client wrote the current secret, and no rotation has begun since."""
        return self.is_written and not self.outgoing

    def due_ns(self, times: Times) -> int:
        """Return when an active schedule is due, or was."""
        return self.timing.due_ns(times, self.since_ns)
