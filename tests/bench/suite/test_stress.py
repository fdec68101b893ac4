"""Helpers of the stress benchmarks: limits, and files that are corrupted without a copy."""

import io

import pytest

from bench.harness.stress_report import limited, unlimited
from bench.suite.stress_cluster import _Corrupt

CONTENT = bytes(range(100))


@pytest.mark.parametrize(("value", "is_within_limit"), [(1.9, True), (2.0, True), (2.1, False)])
def test_a_bound_is_the_most_that_a_figure_may_be(value: float, is_within_limit: bool) -> None:
    check = limited("open", "open", value, 2.0, "s")

    assert check.is_within_limit is is_within_limit
    assert ("EXCEEDED" in str(check)) is not is_within_limit


def test_a_figure_without_a_bound_is_only_told() -> None:
    assert unlimited("open", "size", 1e9, "MB").is_within_limit


@pytest.mark.parametrize("count", [1, 7, 100, 1000])
@pytest.mark.parametrize("position", [0, 50, 99])
def test_one_byte_is_changed_and_no_other(position: int, count: int) -> None:
    corrupt = _Corrupt(io.BytesIO(CONTENT), position, flip=4)

    content = b"".join(iter(lambda: corrupt.read(count), b""))

    assert [place for place in range(100) if content[place] != CONTENT[place]] == [position]
    assert content[position] == CONTENT[position] ^ 4


@pytest.mark.parametrize("count", [1, 7, 100, 1000])
def test_a_file_is_cut_at_its_position(count: int) -> None:
    corrupt = _Corrupt(io.BytesIO(CONTENT), 60, flip=0)

    assert b"".join(iter(lambda: corrupt.read(count), b"")) == CONTENT[:60]
