"""Three nodes of Conclave and three of Vault on one store. They get the same load, in alternating rounds."""

import contextlib
import statistics
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from bench.harness import load
from bench.harness.clusters import Cluster, Program
from bench.harness.load import LoadOptions, Target
from bench.harness.noise import SETTLE_SECONDS
from bench.harness.preparing import FEW, WRITE_BODY, enable, fill
from bench.reporting.tables import Row
from bench.stores.servers import StoreServer
from bench.suite.events import fail_over
from bench.suite.operations import WARM_UP_SECONDS

POLICY: Final = 'path "secret/data/*" { capabilities = ["read", "create", "update"] }'


class Operation(NamedTuple):
    """A load. With `is_spread`, each node gets an equal share of the connections; otherwise the leader gets all."""

    name: str
    target: Target
    connections: int
    is_spread: bool = False


_READ: Final = Target("GET", "secret/data/few/{n}", count=FEW)
OPERATIONS: Final = (
    Operation("48 readers at the leader", _READ, 48),
    Operation("48 readers, 16 at each node", _READ, 48, is_spread=True),
    Operation("64 writers at the leader", Target("PUT", "secret/data/written/{n}", WRITE_BODY, count=FEW), 64),
)


class Plan(NamedTuple):
    """The place and the length of a comparison."""

    seconds: int
    rounds: int
    failovers: int
    say: Callable[[str], None]


class Compared(NamedTuple):
    """Rows below `rate_heads` and `failover_heads`."""

    rates: list[Row]
    failovers: list[Row]


class Figures(NamedTuple):
    """The result of a round. CPU time is per request."""

    rate: float
    p99_ms: float  # of the slowest node
    nodes_microseconds: float
    store_microseconds: float


class _Contender(NamedTuple):
    cluster: Cluster
    token: str


def rate_heads(theirs: Program) -> tuple[str, ...]:
    """Return the heads of the table of rates."""
    return "store and load", "requests/s", theirs.name, "ratio", "p99, ms", "CPU of the nodes, µs", "of the store, µs"


def failover_heads(theirs: Program) -> tuple[str, ...]:
    """Return the heads of the table of failovers."""
    return "leader killed, until a write is accepted", "times", "median / worst, s", theirs.name


def compare(programs: tuple[Program, Program], store: StoreServer, directory: Path, plan: Plan) -> Compared:
    """Measure Conclave and its peer, in this order in each pair of figures."""
    with contextlib.ExitStack() as stack:
        clusters = [
            stack.enter_context(Cluster(program, directory / name, store=store.block(name)))
            for program, name in zip(programs, ("conclave", "vault"), strict=True)
        ]
        contenders = [_prepared(cluster) for cluster in clusters]
        rates = [_rate_row(operation, contenders, store, plan) for operation in OPERATIONS if plan.rounds]
        return Compared(rates, [_failover_row(clusters, store, plan)] if plan.failovers else [])


def _prepared(cluster: Cluster) -> _Contender:
    enable(cluster)
    fill(cluster, "few", FEW)
    cluster.request("PUT", "sys/policies/acl/bench", {"policy": POLICY})
    created = cluster.request("POST", "auth/token/create", {"policies": ["bench"], "ttl": "2h"})
    return _Contender(cluster, created.json()["auth"]["client_token"])


def _rate_row(operation: Operation, contenders: Sequence[_Contender], store: StoreServer, plan: Plan) -> Row:
    rounds: dict[_Contender, list[Figures]] = {each: [] for each in contenders}
    for each in contenders:
        _run_round(operation, each, store, WARM_UP_SECONDS)
    for number in range(plan.rounds):
        for each in reversed(contenders) if number % 2 else contenders:
            rounds[each].append(_run_round(operation, each, store, plan.seconds))
    name = f"{store.name}, {operation.name}"
    for each, taken in rounds.items():
        plan.say(f"{name}: {each.cluster.program.name} " + ", ".join(f"{one.rate:,.0f}/s" for one in taken))
    ours, theirs = (Figures(*map(statistics.median, zip(*taken, strict=True))) for taken in rounds.values())
    pairs = (f"{own:,.0f} / {peer:,.0f}" for own, peer in zip(ours[1:], theirs[1:], strict=True))
    return name, ours.rate, theirs.rate, f"{ours.rate / theirs.rate:.1f}", *pairs


def _run_round(operation: Operation, contender: _Contender, store: StoreServer, seconds: int) -> Figures:
    cluster, token = contender
    nodes = cluster.nodes if operation.is_spread else [cluster.leader()]
    options = LoadOptions(operation.connections // len(nodes), seconds)
    nodes_before, store_before = cluster.usage().cpu_seconds, store.cpu_seconds()
    with contextlib.ExitStack() as stack:
        started = [
            stack.enter_context(load.running(node.address, [operation.target], options, token=token)) for node in nodes
        ]
        loads = [each.wait(seconds + 60) for each in started]
    if operation.target.method != "GET":
        time.sleep(SETTLE_SECONDS)  # there is no signal for the end of the last flush
    requests = sum(each.requests for each in loads)
    return Figures(
        sum(each.rate for each in loads),
        max(each.p99_ms for each in loads),
        (cluster.usage().cpu_seconds - nodes_before) * 1e6 / requests,
        (store.cpu_seconds() - store_before) * 1e6 / requests,
    )


def _failover_row(clusters: Sequence[Cluster], store: StoreServer, plan: Plan) -> Row:
    gaps = fail_over(clusters, plan.failovers, plan.say)[: len(clusters)]
    return store.name, plan.failovers, *(f"{each.median_seconds:.2f} / {each.worst_seconds:.2f}" for each in gaps)
