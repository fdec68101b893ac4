"""A primary and a secondary cluster: a few seeds; `python -m tests.simulator --clusters` plays more."""

import pytest

from tests.simulator.clusters.mutations import MUTATIONS, SEEDS_MAX
from tests.simulator.clusters.play import play
from tests.simulator.nodes.mutations import seeds_until_noticed

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # A process can die at any moment.


@pytest.mark.parametrize("seed", [3, 4, 24])
def test_two_clusters_keep_their_promises(seed):
    outcome = play(seed)

    assert not outcome.failure, outcome.line
    assert outcome.writes > 0


def test_a_seed_with_two_clusters_can_be_replayed():
    assert play(1, play_seconds=3) == play(1, play_seconds=3)


@pytest.mark.parametrize(
    ("name", "seed", "symptom"),
    [
        ("time_not_steered_at_an_election", 10, "s ahead"),
        ("stall_not_noticed", 4, "stood still during a promotion"),
    ],
)
def test_a_fault_that_only_real_processes_had_shown_is_detected(name, seed, symptom):
    """A change of the node's timing gives each seed another history. Then one of the next seeds detects the fault."""
    _, found = seeds_until_noticed(MUTATIONS[name], seed, SEEDS_MAX, play)

    assert symptom in found
