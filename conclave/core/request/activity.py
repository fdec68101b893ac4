"""The clients of each month, for `sys/internal/counters/activity`. Counting is off until an operator enables it.

A *client* is an entity, or else all tokens of a namespace with the same policies (`sdk/auth/clients.py`). It is active in a
month if it gets or renews a token in that month. Those requests write anyway, so counting turns no read into a write.
Each new record also deletes a few records of a month that is past its retention.

The records are in the root namespace's *area* `activity`, a directory of the state (`core/state/view.py`): `config`, and
`months/<year>-<month>/<hash of the client's id>`.
Source: Vault's page "Client count".
"""

from datetime import UTC, datetime
from typing import Final

from msgspec import Struct

from conclave.core.routing.mounts import Mount
from conclave.core.state.clock import cautious_wall_ns
from conclave.core.state.view import StateView
from conclave.crypto.primitives import hash_text
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.auth.clients import client_id
from conclave.sdk.engine import Auth

AREA_ACTIVITY: Final = "activity"
MONTHS: Final = "months/"
RETENTION_MONTHS_DEFAULT: Final = 48
RETENTION_MONTHS_MAX: Final = 60
DELETED_PER_RECORD: Final = 16
_CONFIG: Final = "config"


class ActivityConfig(Struct, array_like=True, frozen=True):
    """The settings of counting. New fields go last, with defaults."""

    enabled: str = "default"  # or "enable", "disable"
    retention_months: int = RETENTION_MONTHS_DEFAULT  # before the current one

    @property
    def is_enabled(self) -> bool:
        """Whether clients are counted."""
        return self.enabled == "enable"


class Activity(Struct, array_like=True, frozen=True):
    """The first activity of a client in a month. New fields go last, with defaults."""

    client_id: str
    is_entity: bool
    namespace_id: str
    namespace_path: str
    mount_path: str
    mount_type: str


_DEFAULTS: Final = ActivityConfig()


def read_config(view: StateView) -> ActivityConfig:
    """Return the settings of the cluster."""
    return view.root.area(AREA_ACTIVITY).recall(_CONFIG, ActivityConfig) or _DEFAULTS


def write_config(view: StateView, config: ActivityConfig) -> None:
    """Replace the settings of the cluster."""
    view.root.area(AREA_ACTIVITY).put(_CONFIG, config)


def note_client(view: StateView, mount: Mount, auth: Auth) -> None:
    """Record that the client of a new or renewed token is active in this month."""
    config = read_config(view)
    if not config.is_enabled:
        return
    area = view.root.area(AREA_ACTIVITY)
    namespace = view.namespace
    month = month_of(view.wall_ns)
    client = client_id(auth.entity_id, namespace.path, auth.token_policies or ())
    path = f"{MONTHS}{month_name(month)}/{hash_text(client, 'activity')[:32]}"
    if area.exists(path):
        return
    area.put(path, Activity(client, bool(auth.entity_id), namespace.shown_id, namespace.path, mount.path, mount.type))
    oldest = area.list(MONTHS)[0]  # The names of months sort by time.
    # The cautious clock ignores jumps forward that no operator has accepted, so a wrong clock deletes nothing early.
    oldest_kept = month_name(month_of(cautious_wall_ns(view)) - config.retention_months)
    if oldest < oldest_kept:
        area.directory.walk_delete(MONTHS + oldest, limit=DELETED_PER_RECORD)


def month_of(time_ns: int) -> int:
    """Return the month of a time in UTC, counted from January of the year 0."""
    moment = datetime.fromtimestamp(time_ns // NANOSECONDS, UTC)
    return moment.year * 12 + moment.month - 1


def month_name(month: int) -> str:
    """Return a month as "2026-12"."""
    return f"{month // 12:04}-{month % 12 + 1:02}"
