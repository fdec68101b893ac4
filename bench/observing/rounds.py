"""Compares the same load with a capability off and on, in many short rounds.

A machine's speed drifts by more than the differences in question. So each round measures both sides within a second, in
alternating order, and the result is the median of the rounds' ratios.
"""

import math
import statistics
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from bench.harness import load
from bench.harness.clusters import Cluster, Program
from bench.harness.load import LoadOptions, NoResponse, Target
from bench.harness.processes import cpu_seconds_of
from bench.reporting.tables import Row, Table
from tests.support.harness import Node

CONNECTIONS: Final = 32
WARM_UP_ROUNDS: Final = 2
STALL_SECONDS_MAX: Final = 4.0
_Z_95: Final = 1.96


class Plan(NamedTuple):
    """The settings of a run."""

    program: Program
    rounds: int
    seconds: float


class Side(NamedTuple):
    """One side of a comparison. Both sides may use one cluster.

    Attributes:
        node: gets the requests; by default the leader.
        token: by default the root token.
        switch: called when the side's turn begins. A repeated call could start work, such as a flush, within a measurement.
    """

    cluster: Cluster
    targets: Sequence[Target]
    node: Node | None = None
    token: str = ""
    switch: Callable[[], object] = lambda: None


class Ratio(NamedTuple):
    """A figure of each round, for the baseline and for what is judged."""

    name: str
    baseline: Sequence[float]
    judged: Sequence[float]

    @property
    def ratios(self) -> list[float]:
        """The ratio of each round, in ascending order."""
        return sorted(judged / baseline for baseline, judged in zip(self.baseline, self.judged, strict=True))

    @property
    def median(self) -> float:
        """The median ratio."""
        return statistics.median(self.ratios)

    @property
    def interval(self) -> tuple[float, float]:
        """The median's 95 % confidence interval, from the ranks of the ratios."""
        ratios = self.ratios
        outside = max(0, math.floor((len(ratios) - _Z_95 * math.sqrt(len(ratios))) / 2))
        return ratios[outside], ratios[-1 - outside]


def table_of(ratios: Sequence[Ratio], *, baseline: str = "baseline", judged: str = "measured") -> Table:
    """Return a table with a row for each ratio, and these heads for its two sides."""
    heads = ("figure", baseline, judged, "ratio", "95 % interval", "range of the rounds")
    return Table(heads, [_row(each) for each in ratios])


def _row(ratio: Ratio) -> Row:
    return (
        ratio.name,
        statistics.median(ratio.baseline),
        statistics.median(ratio.judged),
        f"{ratio.median:.3f}",
        "{:.3f} to {:.3f}".format(*ratio.interval),
        f"{ratio.ratios[0]:.2f} to {ratio.ratios[-1]:.2f}",
    )


class Sample(NamedTuple):
    """Requests per second, and the CPU time of all nodes for each."""

    rate: float
    cpu_microseconds: float


def compare(name: str, off: Side, on: Side, plan: Plan) -> list[Ratio]:
    """Return the requests per second, and the CPU time for each request."""
    without: list[Sample] = []
    beside: list[Sample] = []
    current: Side | None = None
    for number in range(WARM_UP_ROUNDS + plan.rounds):
        turns = ((off, without), (on, beside))
        for side, samples in reversed(turns) if number % 2 else turns:
            if side is not current:
                current = side
                side.switch()
            samples.append(sample(side, plan.seconds))
    (off_rates, off_cpu), (on_rates, on_cpu) = (zip(*each[WARM_UP_ROUNDS:], strict=True) for each in (without, beside))
    return [
        Ratio(f"{name}, requests/s", off_rates, on_rates),
        Ratio(f"{name}, CPU, µs", off_cpu, on_cpu),
    ]


def sample(side: Side, seconds: float) -> Sample:
    """Measure one side; again and for longer if a stall of the machine has swallowed the whole measurement."""
    try:
        return _measured(side, seconds)
    except NoResponse:
        if seconds >= STALL_SECONDS_MAX:
            raise
    return sample(side, 2 * seconds)


def _measured(side: Side, seconds: float) -> Sample:
    address = (side.node or side.cluster.leader()).address
    options = LoadOptions(CONNECTIONS, math.ceil(seconds) + 1)
    before = _cpu_seconds(side.cluster)
    with load.running(address, side.targets, options, token=side.token or side.cluster.token) as running:
        time.sleep(seconds)  # wrk's own duration is in whole seconds
        done = running.end()
    return Sample(done.rate, (_cpu_seconds(side.cluster) - before) / done.requests * 1e6)


def _cpu_seconds(cluster: Cluster) -> float:
    return sum(cpu_seconds_of(node) for node in cluster.nodes if node.is_running)
