"""Whole nodes on an external store: a few seeds; `python -m tests.simulator --stores` plays more."""

from itertools import takewhile

import pytest

from tests.simulator.stores.mutations import judge
from tests.simulator.stores.play import play

SEEDS_MAX = 30
SITUATIONS = {
    "crash",
    "freeze",
    "cut",
    "cut off",
    "failed before",
    "failed after",
    "late effect",
    "lost write",
    "swap",
    "abandon",
    "snapshot",
}


def test_nodes_on_a_store_keep_their_promises_in_every_situation():
    missing = set(SITUATIONS)

    for seed in takewhile(lambda _: missing, range(1, SEEDS_MAX + 1)):
        outcome = play(seed)
        assert not outcome.failure, outcome.line
        missing.difference_update(outcome.happened)

    assert not missing


def test_a_seed_on_a_store_can_be_replayed():
    assert play(3) == play(3)


@pytest.mark.parametrize(
    "name", ["no_fence", "no_wait_for_the_lease", "applies_beyond_committed", "read_without_the_leader"]
)
def test_a_planted_fault_in_the_replica_is_detected(name):
    count, _ = judge(name)

    assert count is not None
