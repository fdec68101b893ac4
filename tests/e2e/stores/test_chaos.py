"""Chaos runs on a store notice a leader that is not fenced, and pass with one that is (docs/internals/faults.md)."""

import pytest

from tests.e2e.processes.stores.members import STORES
from tests.e2e.processes.stores.run import running_on

pytestmark = pytest.mark.suite("stores")
DEPOSITIONS_MAX = 8
"""On a busy machine the held write can time out first. Then the term ends, with or without a fence."""


@pytest.mark.parametrize("store", STORES)
def test_a_leader_that_is_not_fenced_shows_in_the_history(store, tmp_path):
    with running_on(store, tmp_path, seed=1, plant="fencing") as run:
        verdict = run.judged(lambda: [run.depose() for _ in range(DEPOSITIONS_MAX)])

    assert any("were both acknowledged as version" in each for each in verdict.complaints), verdict.complaints
    assert any(each.startswith("NotLinearizable") for each in verdict.complaints), verdict.complaints


@pytest.mark.parametrize("store", STORES)
def test_a_deposed_leader_and_a_standby_behind_the_log_do_no_harm(store, tmp_path):
    with running_on(store, tmp_path, seed=1, workers=2) as run:
        verdict = run.judged(lambda: (run.depose(), run.fall_behind()))

    assert verdict.complaints == []
