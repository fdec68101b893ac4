"""The rules for unhealthy members. `test_replica.py` has whole nodes."""

import pytest

from conclave.cluster.health import Check, Condition, Health, LeaderWatch, Severity
from conclave.cluster.succession import HEALTHY_SECONDS_MIN, PAUSE_SECONDS_MAX, HandOver, rank_of
from conclave.cluster.transport.frames import Announce


def rank(*checks, is_sealed=False):
    conditions = tuple(Condition.of(check, "why") for check in checks)
    return rank_of(Announce("n", "", "", "", "", is_sealed, 0, 0, 0, conditions=conditions))


def waited(hand_over, own, term):
    """Lead a term with a fault from its start; return the seconds until the hand-over."""
    now = next(now for now in range(term * 1000, term * 1000 + 999) if hand_over.is_due(own, term, now))
    hand_over.tried(own, now)
    return now % 1000


def test_members_rank_by_their_worst_condition():
    assert rank() == rank(Check.SNAPSHOTS) == rank(Check.LEADER_CONNECTION)
    assert (
        rank() < rank(Check.DATA_DISK) < rank(Check.DATA_DISK, Check.AUDIT) < rank(is_sealed=True) < rank(Check.CLOCK)
    )


def test_a_fault_that_returns_with_each_term_moves_leadership_ever_more_rarely():
    hand_over = HandOver()

    pauses = [waited(hand_over, rank(Check.AUDIT), term) for term in range(1, 13)]

    assert (pauses[:4], pauses[-1]) == ([0, 2, 4, 8], PAUSE_SECONDS_MAX)
    assert waited(hand_over, rank(Check.STATE), 13) == 0


def test_a_healthy_term_ends_the_pauses():
    hand_over = HandOver()
    waited(hand_over, rank(Check.AUDIT), 1)

    assert not any(hand_over.is_due(rank(), 2, now) for now in (2000, 2000 + HEALTHY_SECONDS_MIN))
    assert waited(hand_over, rank(Check.AUDIT), 3) == 0


def test_the_worst_condition_is_the_fault_and_a_warning_is_none():
    health, faults = Health(), []
    health.subscribe(lambda: faults.append(health.fault))

    for check in [Check.SNAPSHOTS, Check.DATA_DISK, Check.DATA_DISK, Check.STATE, Check.AUDIT]:
        health.report(check, check.label)
    health.report(Check.STATE, "")

    assert faults == ["", "data_disk", "state", "state", "audit"]
    assert list(dict.fromkeys(check.severity for check in Check)) == sorted(Severity, reverse=True)
    assert list(Check) == sorted(Check, key=lambda check: -check.severity)


@pytest.mark.parametrize(("missing_at", "is_reported"), [((100,), False), ((1, 5), False), ((1, 7), True)])
def test_only_a_lasting_lack_of_a_leader_is_a_condition(missing_at, is_reported):
    health = Health()
    watch = LeaderWatch(health, 5)
    watch.observe(0, is_connected=True)

    for now in missing_at:
        watch.observe(now, is_connected=False)

    assert bool(health.fault) is is_reported
