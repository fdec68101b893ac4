"""Steps forward of the majority's wall clock, which the cluster's time has missed, as in a paused virtual machine. Pure.

A lifetime that began before a step ends earlier by its length. No stored lifetime changes, so a correction undoes that.
"""

from typing import Final

type Steps = tuple[tuple[int, int], ...]
"""The cluster's time of each step and its length in nanoseconds, oldest first."""

STEP_NS_MIN: Final = 10**9
"""A smaller change of the wall clock is no step: lifetimes are whole seconds."""
STEPS_MAX: Final = 64
"""Beyond this number, the oldest step counts as part of the next one."""


def length_since_ns(steps: Steps, time_ns: int) -> int:
    """Return the length of all steps after a cluster's time."""
    return sum(length_ns for at_ns, length_ns in steps if at_ns > time_ns)


def extended(steps: Steps, now_ns: int, length_ns: int) -> Steps:
    """Return the steps with a new one."""
    if len(steps) >= STEPS_MAX:
        (_, oldest_ns), (at_ns, next_ns), *rest = steps
        steps = ((at_ns, oldest_ns + next_ns), *rest)
    return (*steps, (now_ns, length_ns))


def corrected(steps: Steps, by_ns: int, unconfirmed_ns: int) -> Steps:
    """Return the steps without an unconfirmed one of about this length, or else without their newest part."""
    for index in reversed(range(len(shortened(steps, unconfirmed_ns)), len(steps))):
        if abs(steps[index][1] - by_ns) < STEP_NS_MIN:
            return (*shortened(steps[: index + 1], by_ns), *steps[index + 1 :])
    return shortened(steps, by_ns)


def uncorrected_ns(steps: Steps, unconfirmed_ns: int, elapsed_ns: int) -> int:
    """Return the part of `unconfirmed_ns` that a wall clock still has at a start, `elapsed_ns` after the log's time."""
    for _, length_ns in reversed(steps):
        if unconfirmed_ns - elapsed_ns <= length_ns // 2:  # A clock that is a little behind is no correction.
            break
        unconfirmed_ns = max(0, unconfirmed_ns - length_ns)
    return unconfirmed_ns


def shortened(steps: Steps, by_ns: int) -> Steps:
    """Return the steps without their newest `by_ns`."""
    kept = list(steps)
    while kept and by_ns > 0:
        at_ns, length_ns = kept.pop()
        if length_ns > by_ns:
            kept.append((at_ns, length_ns - by_ns))
        by_ns -= length_ns
    return tuple(kept)


def newest(steps: Steps, length_ns: int) -> Steps:
    """Return the newest part of the steps. If they are too short, it begins with one that shortens no lifetime."""
    surplus_ns = length_since_ns(steps, -1) - length_ns
    return shortened(steps[::-1], surplus_ns)[::-1] if surplus_ns >= 0 else ((0, -surplus_ns), *steps)


def resized(steps: Steps, by_ns: int, now_ns: int) -> Steps:
    """Return the steps with a new one, or without their newest part if `by_ns` is negative."""
    return extended(steps, now_ns, by_ns) if by_ns > 0 else shortened(steps, -by_ns)


def renewal_times(arrived_ns: int, renewed_ns: int, expires_ns: int, steps_ns: int) -> tuple[int, int]:
    """Return the expiry to store for a renewal, and the time from which steps shorten it.

    `steps_ns` have shortened it through its maximum age. It is stored without them, so that a correction undoes them.
    """
    return expires_ns + steps_ns, arrived_ns if steps_ns else renewed_ns
