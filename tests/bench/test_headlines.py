"""The README's figures are those of the recorded results."""

from pathlib import Path

from bench.reporting.requests_page import headline
from bench.reporting.results import recorded

README = " ".join((Path(__file__).parents[2] / "README.md").read_text(encoding="utf-8").split())


def test_the_ratios_to_the_peers_are_the_recorded_ones() -> None:
    assert headline(recorded()["headline"].figures) in README


def test_the_failover_times_are_the_worst_and_the_median_after_a_crash() -> None:
    (table,) = recorded()["failover"].figures["tables"]
    medians = {fault: p50 for fault, _, p50, _ in table["rows"]}

    assert round(max(worst for *_, worst in table["rows"]) / 1e3) == 1
    assert f"about a second at most; {medians['killed'] / 1e3:.1f} s after a crash" in README
