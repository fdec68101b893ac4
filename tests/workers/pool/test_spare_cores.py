"""Whether workers take writes, for given processor times."""

import os

import pytest

from conclave.workers.pool.spare_cores import SpareCores, idle_seconds, used_seconds


def verdicts(*seconds):
    """Return the result after each second, given as the cores that the node used and those that were idle."""
    used_total = idle_total = 0
    spare, found = SpareCores(lambda: idle_total), []
    for now, (used, idle) in enumerate(seconds, start=1):
        used_total, idle_total = used_total + used, idle_total + idle
        spare.update(now, used_total)
        spare.update(now + 0.01, used_total)  # the poll of another worker
        found.append(spare.are_useful)
    return found


@pytest.mark.parametrize(
    ("used", "idle", "expected"), [(0.5, 7, False), (1.1, 0.3, False), (1.1, 0.8, True), (1.9, 0, True)]
)
def test_a_node_must_be_busy_and_able_to_have_more_cores(used, idle, expected):
    assert verdicts((used, idle), (used, idle))[-1] is expected


def test_a_load_near_the_threshold_does_not_change_the_result():
    near, above, below = (1, 0.7), (1, 1), (1, 0.5)

    assert verdicts(near, near, above, near, below, near) == [False, False, True, True, False, False]


def test_idle_time_counts_only_for_usable_cores(tmp_path, monkeypatch):
    monkeypatch.setattr("os.sched_getaffinity", lambda _: {1})
    (tmp_path / "stat").write_text("cpu  9 9 9 900 900 9\ncpu0 9 9 9 700 800 9\ncpu1 9 9 9 200 100 9\nctxt 5\n")

    assert idle_seconds(tmp_path / "stat") == 300 / os.sysconf("SC_CLK_TCK")
    assert idle_seconds(tmp_path / "hidden") == 0


def test_used_time_includes_other_processes_that_still_run():
    no_such_process = 1 << 22

    assert used_seconds([os.getpid(), no_such_process]) > 1.5 * used_seconds([])
