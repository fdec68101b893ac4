"""Estimates the leader's time on a standby. Pure.

The leader accepts a write only if its time is recent, and not in the future. Each verdict carries a reading of the leader's
clock, which lies between sending and receiving. Only a clock that is ahead needs a correction: the time of a node
is never before that of its last entry. Source: Cristian, "Probabilistic clock synchronization", 1989.
"""


def corrected_shift_ns(shift_ns: int, *, sent_ns: int, leader_ns: int, received_ns: int) -> int:
    """Return what to add to this node's time. An estimate stays while it is possible; otherwise it errs towards the past."""
    is_possible = sent_ns + shift_ns <= leader_ns <= received_ns + shift_ns
    return shift_ns if is_possible else min(0, leader_ns - received_ns)
