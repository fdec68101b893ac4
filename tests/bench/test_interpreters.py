"""The table that compares installations."""

from bench.interpreters import table


def test_speeds_compare_each_round_with_that_of_the_first_installation() -> None:
    old = {"read": [40.0, 80.0, 60.0], "write": [100.0, 100.0, 100.0]}
    new = {"read": [10.0, 20.0, 60.0], "write": [100.0, 100.0, 900.0]}

    assert table(["old", "new"], [old, new]).splitlines() == [
        "| µs of CPU (speed) | read | write | mean speed |",
        "| --- | --- | --- | --- |",
        "| old | 60.0 (1.00) | 100.0 (1.00) | 1.00 |",
        "| new | 20.0 (4.00) | 100.0 (1.00) | 2.00 |",
    ]
