"""How far the primary's cluster time is behind a secondary's. Pure.

If the primary's machines are paused for an hour, its cluster time falls an hour behind, while the secondary's runs on.
After a promotion, tokens would then expire an hour early. So the secondary *rewinds*: it sets its time back to the
primary's.

But a stopped primary, a slow wall clock, and a late *segment* (a batch of the primary's entries in the archive) all look like
such a pause. So a secondary rewinds only if two measures agree:

* The *lead* is the difference of the two clusters' recorded offsets. An *offset* is a cluster's time minus its wall clock. A
  pause lowers it, which that cluster records as a *step* in its record `ACCEPTED` (`core/state/clock.py`).
* The *age* of an entry is this cluster's time at the entry's arrival, minus the time in the entry. It includes the delay of
  the delivery, so the primary's time is behind by at most the least age.

After the pause above, the lead is an hour, and each entry is at least an hour old. A late segment only has old entries.
"""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from conclave.core.state.clock import (
    ACCEPTED,
    SLEWED_NS_MAX,
    UNDECIDED,
    adopt_offset,
    align_steps,
    recorded_ahead_ns,
    recorded_lead_ns,
    undecided_ns,
)
from conclave.core.state.local_records import RECEIVED_TIME_KEY, cluster_key, read_fixed, replication_key, store_fixed
from conclave.core.state.view import StateView
from conclave.formats.durations import NANOSECONDS
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.tree import value_in
from conclave.system.replication.records import read_progress, read_upstream

OFFSET_KEY: Final = replication_key("clock offset of the primary")
EARLY_EXPIRY: Final = (
    "the primary's cluster time is about {} seconds behind this cluster's, as after a pause of its machines. "
    "Until this cluster has taken that time, a promotion revokes tokens and leases up to that much too early; "
    "check this cluster's clocks, write to its sys/clock/reset, and see 'A clock is wrong' in the manual"
)


class _Received(Struct, frozen=True, array_like=True):
    """The record `OFFSET_KEY`. New fields go last, with defaults.

    Attributes:
        offset: the primary's record `ACCEPTED`.
        age_ns: the age of the primary's last entry.
        age_ns_min: how far the primary's time is behind at most: the least age so far, plus the primary's steps since then.
    """

    offset: bytes | None
    age_ns: int = 0
    age_ns_min: int = 0


def receive_time(view: StateView, barrier: Barrier, records: Mapping[bytes, bytes | None], time_ns: int) -> None:
    """Note a time that the primary has reached, and its offset if `records` include it.

    Args:
        records: encrypted records of the primary, by their storage keys. None is a deleted record.
    """
    # On a secondary, a batch token counts as created no later than this time (`core/seal/batch_keys.py`).
    store_fixed(view, RECEIVED_TIME_KEY, time_ns or None)
    old = read_fixed(view, OFFSET_KEY, _Received)
    key = cluster_key(barrier, ACCEPTED)
    if key in records:
        offset = records[key]
        if offset:
            offset = value_in(barrier.decrypt_record(key, offset))
    elif old is not None:
        offset = old.offset
    else:  # The primary's offset is still unknown.
        return
    age_ns = age_ns_min = max(0, view.now_ns - time_ns)
    if old is not None:
        # A new step of the primary puts its time further behind, so the earlier bound grows by that step.
        step_ns = max(0, recorded_ahead_ns(old.offset) - recorded_ahead_ns(offset))
        age_ns_min = min(age_ns, old.age_ns_min + step_ns)
    store_fixed(view, OFFSET_KEY, _Received(offset, age_ns, age_ns_min))
    # A step shortens the lifetimes that began before it. Those that began up to the primary's time come from the primary,
    # so `align_steps` moves this cluster's steps to the times of the primary's. `received_ns` is exclusive, hence the + 1.
    align_steps(view, offset, received_ns=max(view.now_ns, time_ns + 1), age_ns=age_ns_min)


def forget_earlier_ages(view: StateView) -> None:
    """Keep only the age of the last entry, because this cluster's time may have jumped forward since the earlier ones."""
    if received := read_fixed(view, OFFSET_KEY, _Received):
        store_fixed(view, OFFSET_KEY, _Received(received.offset, age_ns=received.age_ns, age_ns_min=received.age_ns))


def leave_primary(view: StateView) -> None:
    """Forget the primary's time and offset, at a promotion. First align this cluster's steps since the last segment."""
    store_fixed(view, RECEIVED_TIME_KEY, None)
    if received := read_fixed(view, OFFSET_KEY, _Received):
        received_ns = max(view.now_ns, read_progress(view).time_ns + 1)
        align_steps(view, received.offset, received_ns, age_ns=received.age_ns_min)
        store_fixed(view, OFFSET_KEY, None)


def rewind_ns(view: StateView) -> int:
    """Return how much time a rewind may take back.

    That is 0 if the ages do not confirm the lead, and for a difference up to `SLEWED_NS_MAX`, which adjusts itself.
    """
    if (received := read_fixed(view, OFFSET_KEY, _Received)) is None:
        return 0
    # `SLEWED_NS_MAX` is one minute. With a lead of 60 minutes, a least age of 61 gives 60 minutes, and one of 59.5 gives
    # 59.5. A least age of 5 minutes contradicts the lead, and gives 0.
    lead_ns = recorded_lead_ns(view, received.offset)
    back_ns = min(lead_ns, received.age_ns_min)
    if back_ns <= SLEWED_NS_MAX:
        return 0
    is_confirmed_by_age = lead_ns <= back_ns + SLEWED_NS_MAX
    return back_ns if is_confirmed_by_age else 0


def adopt_time(view: StateView, time_ns: int) -> bool:
    """Prepare a rewind to the primary's `time_ns` by taking the primary's offset; return whether a rewind is needed.

    It is needed if a cluster with that offset, which had stopped at `time_ns` and started now, would be far behind this one.
    """
    received = read_fixed(view, OFFSET_KEY, _Received)
    if received is None or not adopt_offset(view, received.offset, time_ns):
        return False
    store_fixed(view, OFFSET_KEY, _Received(received.offset))
    align_steps(view, received.offset, received_ns=time_ns + 1, age_ns=0)
    return True


def early_expiry_seconds(view: StateView) -> int:
    """Return how much too early tokens would expire after a promotion: `rewind_ns`, or more if the wall clocks show more."""
    progress = read_progress(view)
    if not progress.time_ns or read_upstream(view) is None:
        return 0
    # The last segment ends with a date of the primary's wall clock, `until_ns`, and with the primary's cluster time, which
    # was read at most ten seconds earlier (`MARK_NS` in `core/state/clock.py`). Adding this cluster's offset, `ahead_ns`,
    # converts the date to this cluster's time. It then shows how far the primary was behind, however late the segment
    # arrived. The date can be wrong, so it counts only up to the present.
    segment_end_ns = min(progress.until_ns + view.ahead_ns, view.now_ns)
    behind_ns = segment_end_ns - progress.time_ns
    if behind_ns <= SLEWED_NS_MAX:
        behind_ns = 0
    return max(rewind_ns(view), behind_ns) // NANOSECONDS


def expiry_warnings(view: StateView) -> list[str]:
    """Describe `early_expiry_seconds`. Clients without a token can read this."""
    seconds = early_expiry_seconds(view)
    return [EARLY_EXPIRY.format(seconds)] if seconds else []


def pause_warnings(view: StateView) -> list[str]:
    """Ask the operator whether a primary's step was a pause, if tokens are rejected early until that is decided.

    Clients without a token can read this.
    """
    return [UNDECIDED] if undecided_ns(view) else []
