"""Keeps the event log within its retention time and its size limit, and stops recording events when nobody wants them.

The event log stores recent events for subscribers. A *row* has the events of one entry of the consensus log, and a *cursor*
is a subscriber's position, which is valid while its row exists (`log.py`). The leader deletes the oldest rows in
bounded steps.

A row is deleted when its successor is older than the retention time, so the cursor of the newest event never expires.
A *hold* (`demand.py`) keeps the rows that a webhook still needs beyond the retention time, but not beyond the size limit.

A row's key contains its time (`time_of`) and the total size of all rows up to its end (`end_of`), so both limits are binary
searches among the keys. Only keys are read: a corrupt row does not stop the trimming, and a new leader needs no state of the
old one.
"""

from bisect import bisect_left
from typing import Final

from conclave.core.events.demand import demand_of, log_settings, release_holds, start_recording
from conclave.core.events.emitting import is_recording
from conclave.core.state.view import StateView
from conclave.formats.durations import NANOSECONDS
from conclave.storage.state.event_rows import EVENT_TABLE, RECORDING_KEY, end_of, row_key, time_of

TRIMMED_MAX: Final = 2048
"""Rows that one step deletes."""
PAUSE_NS: Final = NANOSECONDS
"""Between two rounds. The log can exceed its size by the events of this time."""


class Trimming:
    """Times the rounds of one leader. A *round* takes steps until no more rows need to be deleted."""

    def __init__(self) -> None:
        self._due_ns: int | None = None  # None while nothing is recorded

    def next_ns(self, now_ns: int) -> int | None:
        """Return when to wake up for the next step; never at once, or the caller would spin while steps cannot run."""
        return None if self._due_ns is None else max(self._due_ns, now_ns + PAUSE_NS // 10)

    def step(self, root: StateView, limit: int) -> int:
        """Delete at most `limit` rows; return 1 if the step has changed anything."""
        if not is_recording(root):
            self._due_ns = None
            return 0
        if self._due_ns is not None and root.now_ns < self._due_ns:
            return 0
        self._due_ns = root.now_ns + PAUSE_NS
        deleted = trim(root, limit)
        if deleted == limit:  # More rows may be left, so the round continues.
            self._due_ns = root.now_ns
        return int(root.transaction.has_changes)


def trim(root: StateView, limit: int) -> int:
    """Delete at most `limit` rows that are no longer needed, and return their number."""
    _release_deleted_namespaces(root)
    transaction = root.transaction
    demand = demand_of(root)
    old_ns = root.now_ns - log_settings(root).retention_seconds * NANOSECONDS
    keys = transaction.keys(EVENT_TABLE, limit=limit + 1)  # with the successor of the last row that may be deleted
    # Subscribers want events until `demand.until_ns`, and the recording outlasts that by the retention time.
    is_unwanted = not demand.holds and demand.until_ns < old_ns
    if is_unwanted:  # Delete all rows, and stop the recording.
        count = min(len(keys), limit)
        if count == len(keys):  # in the same step as the last rows, so that a later recording starts with an empty log
            transaction.delete(RECORDING_KEY)
    elif keys:
        # Each hold is the time of the oldest row that it keeps. Without holds, `old_ns` adds no further limit.
        held_ns = min(demand.holds.values(), default=old_ns)
        count = max(_outdated(keys, old_ns, held_ns), _excess(root, keys))
    else:  # Events are wanted, but a restore has dropped all rows. So the log needs a new first row.
        start_recording(root)
        return 0
    for key in keys[:count]:
        transaction.delete(key)
    return count


def _release_deleted_namespaces(root: StateView) -> None:
    holds = demand_of(root).holds
    namespaces = root.namespaces
    holding_ids = {namespace_id for namespace_id, _ in holds if namespace_id}  # The root namespace has the empty id.
    deleted = {namespace_id for namespace_id in holding_ids if namespaces.get(namespace_id) is None}
    if deleted:
        release_holds(root, {(namespace_id, name) for namespace_id, name in holds if namespace_id in deleted})


def _outdated(keys: list[bytes], old_ns: int, held_ns: int) -> int:
    """Return how many of the first rows have a successor before `old_ns`, and precede the row at `held_ns`."""
    old_count = bisect_left(keys, old_ns, key=time_of)
    unheld_count = bisect_left(keys, row_key(max(held_ns, 0)))
    # The newest old row stays, because it has no old successor. For rows at the times 1, 2, 3 and 9, with `old_ns` at 5, the
    # result is 2; with a hold at 2, it is 1. Without old rows it is -1, but `trim` takes the maximum with `_excess`, which is
    # at least 0.
    return min(old_count - 1, unheld_count)


def _excess(root: StateView, keys: list[bytes]) -> int:
    """Return how many of the first rows are followed by more bytes than the size limit; never all of them."""
    last = root.transaction.last_key(EVENT_TABLE)
    assert last is not None, "the log has rows"
    kept_from_bytes = end_of(last) - log_settings(root).size_bytes_max
    return min(bisect_left(keys, kept_from_bytes, key=end_of), len(keys) - 1)
