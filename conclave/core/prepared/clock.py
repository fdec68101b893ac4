"""Estimates the leader's time on a standby. Pure.

The leader accepts a prepared write only if the write's time is recent, and not in the future. So a standby prepares writes
with its own time plus a *shift*. The leader's response to each batch carries the leader's time, which was read between the
standby's sending and receiving. The standby checks its shift against that.

The shift is never positive. Only a clock that is ahead needs a correction, because the time of a node is never before that
of its last entry. Source: Cristian, "Probabilistic clock synchronization", 1989.
"""


def corrected_shift_ns(shift_ns: int, *, sent_ns: int, leader_ns: int, received_ns: int) -> int:
    """Return the shift after a response of the leader. `sent_ns` and `received_ns` are this node's times, without a shift.

    The old shift stays if it puts the leader's time between the two. Otherwise the new one is the lowest that would, so that
    it errs towards the past. If a batch is sent at 100, the leader reads 95, and the response arrives at 104, then any shift
    from -9 to -5 is possible, and a shift of 0 becomes -9.
    """
    is_possible = sent_ns + shift_ns <= leader_ns <= received_ns + shift_ns
    return shift_ns if is_possible else min(0, leader_ns - received_ns)
