"""The bad days of clusters and their bucket: a few seeds; `python -m tests.simulator --disasters` plays more."""

import pytest

from tests.simulator.disasters.mutations import MUTATIONS, SEEDS_MAX
from tests.simulator.disasters.play import play
from tests.simulator.nodes.mutations import seeds_until_noticed

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # A process can die at any moment.


@pytest.mark.parametrize("seed", [*range(1, 7), 561, 720, 1262, 1761])
def test_clusters_survive_their_bad_days(seed):
    outcome = play(seed)

    assert not outcome.failure, outcome.line
    assert outcome.writes > 0


def test_a_seed_of_disasters_can_be_replayed():
    assert play(2) == play(2)


@pytest.mark.parametrize(
    ("name", "seed"), [("newer_claim_replaced", 2), ("gaps_not_shown", 5), ("old_disks_served", 3)]
)
def test_a_planted_fault_in_the_claim_or_the_status_is_detected(name, seed):
    """A change of the node's timing gives each seed another history. Then one of the next seeds detects the fault."""
    count, _ = seeds_until_noticed(MUTATIONS[name], seed, SEEDS_MAX, play)

    assert count is not None
