"""Steps forward of the majority's wall clock, which the cluster's time has missed, as in a paused virtual machine. Pure.

A lifetime that began before a step ends earlier by its length. No stored lifetime changes, so a correction undoes that.
"""

from typing import Final, TypeAlias

Steps: TypeAlias = tuple[tuple[int, int], ...]
"""The cluster's time of each step and its length in nanoseconds, oldest first."""

STEP_NS_MIN: Final = 10**9
"""A smaller change of the wall clock is no step: lifetimes are whole seconds."""
STEPS_MAX: Final = 64
"""Beyond this number, the oldest step counts as part of the next one."""


def length_since_ns(steps: Steps, time_ns: int) -> int:
    """Return the length of all steps after a cluster's time."""
    return sum(length_ns for at_ns, length_ns in steps if at_ns > time_ns)


def length_since_date_ns(steps: Steps, date_ns: int, ahead_ns: int) -> int:
    """Return the length of all steps after the wall clock showed a date; `ahead_ns` is the present one."""
    total_ns = 0
    for at_ns, length_ns in reversed(steps):
        if date_ns + ahead_ns + total_ns < at_ns - length_ns // 2:  # The middle allows for an inexact offset.
            total_ns += length_ns
    return total_ns


def extended(steps: Steps, now_ns: int, length_ns: int) -> Steps:
    """Return the steps with a new one."""
    if len(steps) >= STEPS_MAX:
        (_, oldest_ns), (at_ns, next_ns), *rest = steps
        steps = ((at_ns, oldest_ns + next_ns), *rest)
    return (*steps, (now_ns, length_ns))


def shortened(steps: Steps, by_ns: int) -> Steps:
    """Return the steps without their newest `by_ns`."""
    kept = list(steps)
    while kept and by_ns > 0:
        at_ns, length_ns = kept.pop()
        if length_ns > by_ns:
            kept.append((at_ns, length_ns - by_ns))
        by_ns -= length_ns
    return tuple(kept)
