"""An operation whose rounds are too far apart is measured again, and the steadiest attempt counts."""

from collections.abc import Iterator

from bench.suite.operations import Measured, until_steady


def measured(spread: float) -> list[Measured]:
    return [Measured("kv-v2 read", "conclave", 1000.0, spread, 1.0, 1.0, 1.0, 1.0, None, None)]


def play(runs: Iterator[list[Measured]]) -> list[Measured]:
    return until_steady("health", lambda: next(runs), lambda _text: None)


def test_rounds_that_are_close_count() -> None:
    assert play(iter([measured(400.0)])) == measured(400.0)


def test_rounds_that_are_far_apart_are_played_again() -> None:
    assert play(iter([measured(900.0), measured(100.0)])) == measured(100.0)


def test_of_attempts_that_all_are_far_apart_the_steadiest_counts() -> None:
    assert play(iter([measured(700.0), measured(900.0)])) == measured(700.0)
