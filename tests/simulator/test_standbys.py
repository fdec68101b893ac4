"""Standbys that prepare writes: a few seeds; `python -m tests.simulator --standbys` plays more."""

from itertools import takewhile

import pytest

from tests.simulator.contests import CONTESTS
from tests.simulator.standby_mutations import MUTATIONS, SEEDS_MAX, judge
from tests.simulator.standbys import play

SITUATIONS = {"committed", "redo", "mixed batch", "same leader", "next leader"}


def test_prepared_writes_break_no_rule_in_any_situation():
    missing = set(SITUATIONS)

    for seed in takewhile(lambda _: missing, range(1, SEEDS_MAX + 1)):
        outcome = play(seed)
        assert not outcome.failure, outcome.line
        missing.difference_update(outcome.happened)

    assert not missing


def test_a_seed_with_standbys_can_be_replayed():
    assert play(1, play_seconds=0.3) == play(1, play_seconds=0.3)


@pytest.mark.parametrize("name", MUTATIONS)
def test_a_planted_fault_in_the_check_is_detected_within_a_few_seeds(name):
    _, symptom = judge(name)

    assert any(f"{contest.__name__}-" in symptom for contest in CONTESTS)
