"""`python -m bench.goals`: compare the last results with the goals for Conclave beside OpenBao.

For a missed goal, a second table shows the time that a request may take, beside the time that it takes. A goal is a factor by
which Conclave is to be better: more requests a second, or less time, processor or disk a request. A ceiling is the most that
a figure of Conclave alone may be.
"""

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec import Struct

from bench.harness.stress_report import Check, held_to
from bench.reporting.plots import by_dimension
from bench.reporting.report import Table, read_results, said
from bench.suite.floors import SIZES, Floor
from bench.suite.growth import FEWEST_BESIDE

RATE: Final = "rate"
FIGURES: Final = {
    RATE: "requests/s",
    "cpu_microseconds": "CPU of all nodes a request",
    "p50_ms": "p50",
    "p99_ms": "p99",
    "written_bytes": "bytes written a request",
}


class Goal(Struct, frozen=True):
    """How many times better one figure of an operation is to be."""

    operation: str
    figure: str
    factor: float


GOALS: Final = (
    Goal("kv-v2 read, leader", RATE, 4),
    Goal("kv-v2 read, leader", "cpu_microseconds", 7),
    Goal("kv-v2 read, standby", RATE, 3),
    Goal("kv-v2 read, leader, root token", RATE, 4),
    Goal("kv-v2 read, standby, root token", RATE, 3),
    Goal("token lookup-self", RATE, 3),
    Goal("kv-v2 write, 1 connection", "p50_ms", 2.5),
    Goal("kv-v2 write, 16 connections", RATE, 4),
    Goal("kv-v2 write, 16 connections", "cpu_microseconds", 6),
    Goal("kv-v2 write, 64 connections", RATE, 5),
    Goal("kv-v2 write, 64 connections", "cpu_microseconds", 6),
    Goal("kv-v2 write, 64 connections", "written_bytes", 3),
    Goal("kv-v2 write through a standby", RATE, 4),
    Goal("token create", RATE, 10),
    Goal("approle login", RATE, 10),
    Goal("transit encrypt", RATE, 3),
    Goal("kv-v2 read beside 64 writers", "p99_ms", 2),
    Goal("kv-v2 read beside snapshots", "p99_ms", 2),
)


class Judged(Struct, frozen=True):
    """A goal, and how many times better the figure is."""

    goal: Goal
    ours: float
    theirs: float

    @property
    def factor(self) -> float:
        """How many times better ours is."""
        return self.ours / self.theirs if self.goal.figure == RATE else self.theirs / self.ours

    @property
    def is_met(self) -> bool:
        """Whether that is enough."""
        return self.factor >= self.goal.factor


def judge(ours: Mapping[str, Mapping[str, Any]], theirs: Mapping[str, Mapping[str, Any]]) -> Iterable[Judged]:
    """Hold what was measured, by the operations' names, to the goals; what was not measured is left out."""
    for goal in GOALS:
        own, other = (each.get(goal.operation, {}).get(goal.figure) for each in (ours, theirs))
        if own and other:
            yield Judged(goal, own, other)


IDLE_MEGABYTES_MAX: Final = 60.0
GROWN_READ_MAX: Final = 1.3
FEW_SECRETS: Final = 1_000
MANY_SECRETS: Final = 1_000_000


def hold(idle: Sequence[Mapping[str, Any]], secrets: Mapping[int, Mapping[str, float]]) -> Iterable[Check]:
    """Hold figures to their ceilings; what was not measured is left out.

    Args:
        idle: what nodes use that are asked nothing, by `program`.
        secrets: the figures of growth by the number of secrets.
    """
    for each in idle:
        if each["program"] == "conclave":
            megabytes = each["resident_bytes"] / 1e6
            yield held_to("a node that is asked nothing", "memory", megabytes, IDLE_MEGABYTES_MAX, "MB")
    grown = secrets.get(MANY_SECRETS, {})
    if min(secrets, default=0) == FEW_SECRETS and FEWEST_BESIDE in grown:
        what, beside = f"kv-v2 read, {MANY_SECRETS:,} secrets", f"p50 beside {FEW_SECRETS:,}"
        yield held_to(what, beside, grown["read p50, ms"] / grown[FEWEST_BESIDE], GROWN_READ_MAX, "times")


def compared(results: Mapping[str, Any], growth: Mapping[str, Any], floors: Mapping[str, Any]) -> str:
    """Return the goals with what was measured, as tables for a terminal."""
    ours = {each["name"]: each for each in results["operations"] if each["program"] == "conclave"}
    peers = {each["name"]: each for each in results["operations"] if each["program"] != "conclave"}
    judged = list(judge(ours, peers))
    secrets = by_dimension(growth.get("growth", ())).get("secrets", [])
    held = hold(results.get("idle", ()), {each["size"]: each["figures"] for each in secrets})
    rows = [
        (
            each.goal.operation,
            FIGURES[each.goal.figure],
            f"{each.goal.factor:g} times better",
            f"{each.factor:.1f} times",
            said(is_met=each.is_met),
        )
        for each in judged
    ]
    rows += [
        (
            each.item,
            each.what,
            f"at most {each.bound:g} {each.unit}",
            f"{each.value:.3g} {each.unit}",
            said(is_met=each.is_held),
        )
        for each in held
    ]
    found = Table(("operation", "figure", "wanted", "measured", "met"), rows).as_text()
    budgets = _budgets(msgspec.convert(floors.get("floors", []), list[Floor]), judged)
    return f"{found}\n{budgets}"


def _budgets(floors: Sequence[Floor], judged: Sequence[Judged]) -> str:
    """Return the time that a request may take where a goal is missed, beside the time that it takes."""
    of = {(floor.operation, floor.what): floor for floor in floors}
    rows = []
    for each in judged:
        budget = _BUDGETS.get(each.goal.figure)
        stages = [of.get((each.goal.operation, what)) for what in SIZES.values()]
        if each.is_met or budget is None or not any(stages):
            continue
        takes = ("-" if stage is None else f"{budget.taken(stage):,.0f}" for stage in stages)
        rows.append((each.goal.operation, budget.what, f"{budget.left(each):,.0f}", *takes))
    if not rows:
        return ""
    heads = ("missed", "of", "at most, µs", "one node takes, µs", "three nodes, µs")
    return "\n" + Table(heads, rows).as_text() + "\n"


class _Budget(Struct, frozen=True):
    """How a missed figure is expressed in microseconds of a request.

    Attributes:
        what: whose time it is: that of the node's event loop, of all processors, or of a waiting client.
        left: the time that a request may take.
        taken: the time that it took at one stage.
    """

    what: str
    left: Callable[[Judged], float]
    taken: Callable[[Floor], float]


def _all_cpu(floor: Floor) -> float:
    return floor.asked_cpu_microseconds + floor.other_cpu_microseconds


_BUDGETS: Final = {
    RATE: _Budget(
        "the node asked",
        lambda each: 1e6 / (each.goal.factor * each.theirs),
        lambda floor: floor.asked_cpu_microseconds,
    ),
    "cpu_microseconds": _Budget("all nodes", lambda each: each.theirs / each.goal.factor, _all_cpu),
    # Of one connection only: its rate is one after the other.
    "p50_ms": _Budget("the wait", lambda each: each.theirs * 1e3 / each.goal.factor, lambda floor: 1e6 / floor.rate),
}


def main() -> None:
    """Print the comparison."""
    sys.stdout.write(compared(*(read_results(name) for name in ("peer", "growth", "floors"))))


if __name__ == "__main__":
    main()
