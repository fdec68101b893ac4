"""Arithmetic on *steps*: jumps forward of the majority's wall clock, which the cluster's time has not followed. Pure.

If all nodes are paused for an hour, as virtual machines can be, their wall clocks jump while the cluster's time stands still.
Tokens would live an hour too long. But the clocks may also be wrong, and the cluster's time can never go back. So the jump is
only recorded, as a step of one hour. A lifetime that began before the step then ends an hour earlier.

No stored lifetime changes. So a *correction*, which sets the wall clocks back, only has to remove the step. A step is
*unconfirmed* until an operator declares the clocks right with `sys/clock/reset`; `unconfirmed_ns` is the total length of
these steps, which are the newest ones. `conclave/core/state/clock.py` stores the steps.
"""

from typing import Final

type Steps = tuple[tuple[int, int], ...]
"""A pair `(at_ns, length_ns)` for each step, oldest first. `at_ns` is the cluster's time at which the step was recorded."""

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
    """Return the steps after the wall clock was set back by `by_ns`.

    If an unconfirmed step has about that length, the correction undoes that step, even if newer ones follow it. Otherwise it
    shortens the newest steps.
    """
    confirmed_count = len(shortened(steps, unconfirmed_ns))
    for index in reversed(range(confirmed_count, len(steps))):
        _, length_ns = steps[index]
        if abs(length_ns - by_ns) < STEP_NS_MIN:
            return (*shortened(steps[: index + 1], by_ns), *steps[index + 1 :])
    return shortened(steps, by_ns)


def uncorrected_ns(steps: Steps, unconfirmed_ns: int, elapsed_ns: int) -> int:
    """Return the part of `unconfirmed_ns` that the wall clock still includes when a node starts.

    The clock may have been corrected while the node was stopped. `elapsed_ns` is how far the wall clock is ahead of the log's
    time, apart from the difference that an operator has confirmed. If the clock still includes a step of an hour,
    `elapsed_ns` is at least an hour. If `elapsed_ns` is only a minute, the step was corrected.
    """
    for _, length_ns in reversed(steps):
        # A clock that is a little behind is no correction. So a step is removed only if more than half of it is missing.
        missing_ns = unconfirmed_ns - elapsed_ns
        if missing_ns <= length_ns // 2:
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
    """Return the newest part of the steps, with a total length of exactly `length_ns`.

    If the steps are too short, a step at time 0 makes up the difference. No lifetime began before it, so it shortens none.
    """
    total_ns = length_since_ns(steps, -1)  # -1 includes a step at time 0
    if total_ns < length_ns:
        return ((0, length_ns - total_ns), *steps)
    # `shortened` cuts from the end. In the reverse order, it cuts the oldest steps.
    newest_first = shortened(steps[::-1], total_ns - length_ns)
    return newest_first[::-1]


def resized(steps: Steps, by_ns: int, now_ns: int) -> Steps:
    """Return the steps with a new one, or without their newest part if `by_ns` is negative."""
    return extended(steps, now_ns, by_ns) if by_ns > 0 else shortened(steps, -by_ns)


def renewal_times(arrived_ns: int, renewed_ns: int, expires_ns: int, steps_ns: int) -> tuple[int, int]:
    """Return the expiry to store for a renewal, and the time from which steps shorten it.

    Usually only the steps after the renewal count. But a renewal may be capped by the maximum age, which all steps since the
    issue have brought closer. Such an expiry is stored without the effect of these steps, and they count from `arrived_ns`.
    So a correction still gives the time back.

    For example, a token is issued at 9:00 with a maximum age of 8 hours, and a step of an hour follows. A renewal is capped
    at 16:00. The result is (17:00, 9:00): the token ends at 16:00 while the step is recorded, and at 17:00 without it.

    Args:
        arrived_ns: when the token or lease was issued or imported.
        steps_ns: by how much steps have shortened `expires_ns` through the maximum age; 0 if they have not.
    """
    if steps_ns:
        return expires_ns + steps_ns, arrived_ns
    return expires_ns, renewed_ns
