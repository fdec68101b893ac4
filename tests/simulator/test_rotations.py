"""Faults at each step of a rotation: a few seeds; `python -m tests.simulator --rotations` plays more."""

import pytest

from tests.simulator.nodes.mutations import seeds_until_noticed
from tests.simulator.rotations.mutations import restore_forgets_the_rotation
from tests.simulator.rotations.play import play

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # A process can die at any moment.


@pytest.mark.parametrize("seed", [17, 38, 122])
def test_a_rotation_ends_and_loses_nothing(seed):
    outcome = play(seed)

    assert not outcome.failure, outcome.line


def test_a_seed_with_a_rotation_can_be_replayed():
    assert play(178) == play(178)


def test_a_restore_that_brings_old_keys_back_is_detected():
    _, found = seeds_until_noticed(restore_forgets_the_rotation, 66, 20, play)

    assert found
