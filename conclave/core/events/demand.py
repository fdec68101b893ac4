"""Who wants events, and the settings of the event log. `log.py` defines that log, its *rows* and its *cursors*.

Writes record events only while there is *demand* for them. It has two sources:

* Subscribers want events until some time, which is rarely renewed.
* Each webhook has a *hold*, which keeps the rows from the webhook's cursor on, until the hold is released.

This module starts the recording. `trimming.py` deletes old rows, and stops the recording when the demand has ended.

An ordinary write reads only the switch `RECORDING_KEY`, and not the demand or the settings. So a renewal does not conflict
with the writes that workers prepare.
"""

from typing import Final

from msgspec import Struct, structs

from conclave.core.events.emitting import START, is_recording
from conclave.core.events.log import Cursor, EventLog
from conclave.core.state.view import AREA_EVENTS, StateView
from conclave.sdk.errors import InvalidRequest
from conclave.storage.state.event_rows import RECORDING_KEY

RETENTION_SECONDS_MIN: Final = 1
RETENTION_SECONDS_MAX: Final = 30 * 24 * 3600
SIZE_BYTES_MIN: Final = 64 << 10
SIZE_BYTES_MAX: Final = 1 << 30
HOLDS_MAX: Final = 1024
"""Of all namespaces together. They share one record, which the leader reads once a second."""
_SETTINGS: Final = "settings"
_DEMAND: Final = "demand"


class LogSettings(Struct, frozen=True, array_like=True):
    """How much the log keeps. New fields go last, with defaults.

    Attributes:
        retention_seconds: how long events are kept, and how long the recording outlasts the demand.
        size_bytes_max: older events are deleted beyond this size, even if they are held or within the retention time.
    """

    retention_seconds: int = 3600
    size_bytes_max: int = 32 << 20


class Demand(Struct, frozen=True, array_like=True):
    """Who wants events. New fields go last, with defaults.

    Attributes:
        until_ns: subscribers want them until this time.
        holds: the time of the oldest row to keep, by the namespace's id and the holder's name.
    """

    until_ns: int = 0
    holds: dict[tuple[str, str], int] = {}


def log_settings(view: StateView) -> LogSettings:
    return view.root.area(AREA_EVENTS).recall(_SETTINGS, LogSettings) or LogSettings()


def configure_log(view: StateView, settings: LogSettings) -> None:
    """Store the settings, or raise `InvalidRequest`."""
    if not RETENTION_SECONDS_MIN <= settings.retention_seconds <= RETENTION_SECONDS_MAX:
        raise InvalidRequest("retention must be between 1 second and 30 days")
    if not SIZE_BYTES_MIN <= settings.size_bytes_max <= SIZE_BYTES_MAX:
        raise InvalidRequest(f"max_bytes must be between {SIZE_BYTES_MIN} and {SIZE_BYTES_MAX}")
    view.root.area(AREA_EVENTS).put(_SETTINGS, settings)


def demand_of(view: StateView) -> Demand:
    return view.root.area(AREA_EVENTS).recall(_DEMAND, Demand) or Demand()


def wanted_until_ns(view: StateView) -> int:
    """Return the time until which subscribers have asked for events; 0 while nothing is recorded."""
    return demand_of(view).until_ns if is_recording(view) else 0


def want_events(view: StateView, until_ns: int) -> None:
    """Record events from this step on, until at least the retention time after `until_ns`.

    After the commit, the log has a row, so `EventLog.head` gives a new subscriber a cursor.
    """
    start_recording(view)
    demand = demand_of(view)
    if until_ns > demand.until_ns:
        _store(view, structs.replace(demand, until_ns=until_ns))


def hold_events(view: StateView, holder: str, cursor: Cursor | None) -> None:
    """Record events, and keep a cursor valid while the size of the log permits. A later call moves the hold.

    Args:
        view: of the holder's namespace. The hold ends with that namespace.
        holder: a name that is unique in the namespace: the id of a webhook.
        cursor: None keeps the whole log; see `EventLog.first`.

    Raises:
        InvalidRequest: there are too many holds.
    """
    start_recording(view)
    demand = demand_of(view)
    oldest_kept_ns = 0 if cursor is None else cursor.time_ns
    holds = demand.holds | {(view.namespace.id, holder): oldest_kept_ns}
    if len(holds) > HOLDS_MAX:
        raise InvalidRequest(f"a cluster has at most {HOLDS_MAX} webhooks")
    if holds != demand.holds:
        _store(view, structs.replace(demand, holds=holds))


def release_holds(view: StateView, holders: set[tuple[str, str]]) -> None:
    """End holds of any namespace. Each of `holders` is a namespace's id and a holder's name."""
    demand = demand_of(view)
    holds = {holder: time_ns for holder, time_ns in demand.holds.items() if holder not in holders}
    if holds != demand.holds:
        # The demand has lasted until now, so the recording continues for the retention time after the last hold.
        _store(view, Demand(until_ns=max(demand.until_ns, view.now_ns), holds=holds))


def start_recording(view: StateView) -> None:
    """Record events from this step on, and give an empty log its first row. Without demand, the leader stops it again."""
    transaction = view.transaction
    # The log can be empty while recording is on, because a restore drops all rows. If this step has events already, those
    # become the first row. The switch has no content: only its presence counts.
    if not is_recording(view) or (EventLog(view).first() is None and not transaction.events):
        transaction.put(RECORDING_KEY, view.barrier.encrypt_record(RECORDING_KEY, b""))
        transaction.add_event(START)


def _store(view: StateView, demand: Demand) -> None:
    view.root.area(AREA_EVENTS).put(_DEMAND, demand)
