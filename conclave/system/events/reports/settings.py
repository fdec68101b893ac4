"""The settings of reports, which apply to the whole cluster: the record `reports` in the area `settings`.

A *report* lists *findings*: objects that need attention, such as an expired secret or an unused role. To know what is unused,
the nodes must *record* reads: each notes them in memory, and sends its notes to the leader at intervals (`recording.py`).
"""

from enum import StrEnum
from typing import Final

from msgspec import Struct

from conclave.core.state.view import AREA_SETTINGS, StateView

DAY_SECONDS: Final = 86_400
_RECORD: Final = "reports"


class Kind(StrEnum):
    """A kind of finding. The findings of one object have this order."""

    EXPIRED_SECRET = "expired-secret"  # noqa: S105  (here and below: a name, not a password)
    EXPIRING_SECRET = "expiring-secret"  # noqa: S105
    OVERDUE_SECRET = "overdue-secret"  # noqa: S105
    UNUSED_SECRET = "unused-secret"  # noqa: S105
    EXPIRING_CERTIFICATE = "expiring-certificate"
    UNUSED_ROLE = "unused-role"
    ROOT_TOKEN = "root-token"  # noqa: S105
    INCOMPATIBLE = "incompatible"
    UNSAFE = "unsafe"


UNUSED_KINDS: Final = frozenset({Kind.UNUSED_SECRET, Kind.UNUSED_ROLE})
"""These kinds can be found only while reads are recorded."""


class ReportSettings(Struct, array_like=True, frozen=True):
    """The stored settings. New fields go last, with defaults."""

    recording_since_ns: int = 0  # when the recording of reads was switched on; 0: it is off
    resolution_seconds: int = 3600  # A use this soon after the stored one causes no write.
    flush_interval_seconds: int = 60  # how often a node sends its notes to the leader
    metrics_interval_seconds: int = 0  # how often the findings are counted for metrics; 0: never
    unused_for_seconds: int = 90 * DAY_SECONDS  # An object without a use for this long is unused.
    expires_within_seconds: int = 30 * DAY_SECONDS  # An object that expires this soon is expiring.

    def knowable(self, kinds: frozenset[Kind]) -> frozenset[Kind]:
        """Return those of some kinds that can be found with these settings."""
        return kinds if self.recording_since_ns else kinds - UNUSED_KINDS


def read_settings(view: StateView) -> ReportSettings:
    return view.root.area(AREA_SETTINGS).get(_RECORD, ReportSettings) or ReportSettings()


def write_settings(view: StateView, settings: ReportSettings) -> None:
    view.root.area(AREA_SETTINGS).put(_RECORD, settings)
