"""The guard against slower layers: what it compares, and what it lets pass."""

from itertools import chain, repeat

import pytest

from bench import check
from bench.check import _compare, slower
from bench.harness.figures import Figure


def test_only_what_is_slower_by_more_than_the_tolerance_is_named() -> None:
    baseline = {"tree: get": 1.0, "tree: put": 2.0, "http: parse": 3.0}

    assert slower({"tree: get": 1.3, "tree: put": 3.2, "http: parse": 1.0}, baseline) == {"tree: put": 1.6}


def test_what_waits_for_a_disk_may_vary_more() -> None:
    baseline = {"log: append": 1.0, "commit: three nodes": 1.0}

    assert slower({"log: append": 1.9, "commit: three nodes": 2.5}, baseline) == {"commit: three nodes": 2.5}


def test_a_figure_without_a_baseline_is_no_failure() -> None:
    assert slower({"new": 9.0}, {"a": 1.0}) == {}


def test_the_exit_code_tells_of_a_slower_layer(capsys: pytest.CaptureFixture[str]) -> None:
    baseline = {"barrier: seal": 1.0}

    assert _compare({"barrier: seal": 1.1}, baseline) == 0
    assert _compare({"barrier: seal": 2.0}, baseline) == 1

    assert "2.0 times as slow" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("yardsticks", "times", "ratio"),
    [
        pytest.param([1, 2, 1], [2], 2, id="a slow yardstick hides no regression"),
        pytest.param([1], [2, 2, 2, 2, 1], 1, id="noise in the first rounds is no regression"),
        pytest.param([2], [2], 1, id="a slow machine is no regression"),
    ],
)
def test_noise_does_not_change_a_ratio(monkeypatch, yardsticks, times, ratio):
    yardsticks, times = (chain(values, repeat(values[-1])) for values in (yardsticks, times))
    monkeypatch.setattr(check, "yardstick_microseconds", lambda: next(yardsticks))
    monkeypatch.setattr(check, "LAYERS", {"tree": lambda: [Figure("tree", "get", 0, 0, next(times))]})

    assert check.measure({"tree: get": 1.0}) == {"tree: get": ratio}
