"""The README's figures are those of the recorded results."""

from pathlib import Path

from bench.pages import kv_ratios
from bench.reporting.results import recorded

README = " ".join((Path(__file__).parents[2] / "README.md").read_text(encoding="utf-8").split())


def test_the_ratios_to_openbao_are_those_of_the_kv_requests_at_the_leader() -> None:
    low, high = kv_ratios(recorded()["peer"].figures, "conclave")

    assert f"{low:.2g} to {high:.2g} times" in README


def test_the_failover_times_are_the_longest_p99_and_the_median_after_a_crash() -> None:
    (table,) = recorded()["failover"].figures["tables"]
    medians = {fault: p50 for fault, _, p50, _ in table["rows"]}

    assert round(max(p99 for *_, p99 in table["rows"]) / 1e3) == 1
    assert f"about a second at most; {medians['killed'] / 1e3:.1f} s after a crash" in README
