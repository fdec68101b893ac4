"""Measures workloads on several fleets, in alternating rounds.

A turn directly follows an equally long warm-up on the same connections, so it includes deferred work, such as flushes.
It lasts until its last operation has ended. Cold reads come before any warm-up, and use each token and secret once.
A wrong response of Conclave fails the run. A peer's is recorded, because OpenBao's standbys may serve stale data.
"""

import argparse
import asyncio
import os
import random
import shutil
import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, closing, contextmanager, nullcontext
from typing import Final, NamedTuple, Protocol

import uvloop
from msgspec import Struct

from bench.comparisons.running import positive, say
from bench.fleet.applications import Application, Fleet
from bench.fleet.client import Client, run_all
from bench.fleet.service_accounts import kubernetes_logins
from bench.fleet.workloads import COLD, KUBERNETES, WORKLOADS, Step, changing_rights
from bench.harness.clusters import PEERS
from bench.harness.load import LoadFailed
from bench.harness.processes import cpu_seconds_of
from bench.reporting import results

ROUTINGS: Final = ("all", "leader")
RESPONSE_SECONDS_MAX: Final = 60


class Turn(NamedTuple):
    """The figures of one turn. CPU times and bytes are for one operation."""

    rate: float
    p99_ms: float
    cpu_microseconds: float
    client_microseconds: float
    audit_bytes: float


class Series(Struct):
    """The turns of one workload on one fleet, with one routing. `error` is the last failure, if any."""

    workload: str
    fleet: str
    routing: str
    turns: list[Turn] = []
    error: str = ""

    @property
    def median(self) -> Turn:
        return Turn(*map(statistics.median, zip(*self.turns, strict=True)))

    @property
    def spread(self) -> float:
        """The range of the rates, as a share of their median."""
        rates = [each.rate for each in self.turns]
        return (max(rates) - min(rates)) / self.median.rate


class Fallible(Protocol):
    """Figures that a peer's error makes invalid."""

    error: str


def new_parser(module: str, description: str | None) -> argparse.ArgumentParser:
    """Return a parser with the arguments that `measure` reads."""
    parser = results.new_parser(module, description)
    add = parser.add_argument
    add("--apps", type=positive, default=500, help="applications (%(default)s)")
    add("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS), help="%(default)s")
    add("--routings", nargs="+", choices=ROUTINGS, default=list(ROUTINGS), help="nodes with clients %(default)s")
    add("--clients", type=positive, default=48, help="each has one request at a time (%(default)s)")
    add("--rounds", type=positive, default=3, help="of which the median counts (%(default)s)")
    add("--seconds", type=positive, default=2, help="length of a turn (%(default)s)")
    add("--warm-up", type=positive, default=20, help="reads for each application before the first round (%(default)s)")
    return parser


def parse(parser: argparse.ArgumentParser) -> argparse.Namespace:
    """Return the arguments of the command line."""
    arguments = parser.parse_args()
    if KUBERNETES in arguments.workloads and not shutil.which("kube-apiserver"):
        parser.error("kube-apiserver is not on the PATH; `make bench NAME=fleet` installs it")
    if COLD in arguments.workloads and arguments.apps < arguments.rounds:
        parser.error("cold reads need at least one application for each round")
    return arguments


def measure(fleets: Sequence[Fleet], arguments: argparse.Namespace) -> list[Series]:
    """Return a series for each workload, routing and fleet.

    Raises:
        LoadFailed: Conclave gave a wrong response.
    """
    measured = _measure_workload(COLD, fleets, arguments) if COLD in arguments.workloads else []
    warm = [each for each in arguments.workloads if each != COLD]
    for fleet in fleets if warm else ():
        warm_up(fleet, arguments.clients, arguments.warm_up * len(fleet.applications))
    for workload in warm:
        with kubernetes_logins(fleets) if workload == KUBERNETES else nullcontext():
            measured += _measure_workload(workload, fleets, arguments)
    return measured


def warm_up(fleet: Fleet, clients: int, reads: int) -> None:
    """Fill the caches. A fixed time would compare the steady state of a small fleet with the start of a large one."""
    series = Series("reads", fleet.variant.name, "all")
    while not series.error and 2 * sum(each.rate for each in series.turns) < reads:
        add_turn(series, fleet, clients, 1)


def _measure_workload(workload: str, fleets: Sequence[Fleet], arguments: argparse.Namespace) -> list[Series]:
    routings = ["leader"] if workload == COLD else arguments.routings  # Two would halve the short turns.
    order = [(Series(workload, each.variant.name, routing), each) for routing in routings for each in fleets]
    for number in range(arguments.rounds):
        for series, fleet in reversed(order) if number % 2 else order:
            if not series.error:
                os.sync()  # Otherwise this turn would wait for the audit log of the last one.
                share = fleet.applications[number :: arguments.rounds] if workload == COLD else fleet.applications
                add_turn(series, fleet._replace(applications=share), arguments.clients, arguments.seconds)
    for series, _ in order:
        turns = ", ".join(f"{each.rate:,.0f}/s at {each.cpu_microseconds:,.0f} µs" for each in series.turns)
        say(f"{workload}, {series.routing}: {series.fleet}: {series.error or turns}")
    return [series for series, _ in order]


def add_turn(series: Series, fleet: Fleet, clients: int, seconds: float) -> None:
    """Measure one more turn of a series, or record a peer's error."""
    fleet.load_state()
    with noting_errors(series, fleet, series.workload):
        series.turns.append(uvloop.run(_measure_turn(series, fleet, clients, seconds)))


@contextmanager
def noting_errors(figures: Fallible, fleet: Fleet, workload: str) -> Iterator[None]:
    """Keep a peer's wrong or missing response in `figures`.

    Raises:
        LoadFailed: the fleet is Conclave's.
    """
    try:
        yield
    except (LoadFailed, OSError) as error:
        figures.error = str(error) or repr(error)
        if fleet.variant.program not in PEERS:
            raise LoadFailed(f"{fleet.variant.name}, {workload}: {figures.error}") from error


async def _measure_turn(series: Series, fleet: Fleet, client_count: int, seconds: float) -> Turn:
    leader, step = fleet.cluster.leader(), WORKLOADS[series.workload].step
    nodes = [leader] if series.routing == "leader" else fleet.cluster.nodes
    async with asyncio.timeout(2 * seconds + RESPONSE_SECONDS_MAX), AsyncExitStack() as stack:
        ports = (nodes[number % len(nodes)].api_port for number in range(client_count))
        clients = [stack.enter_context(closing(Client(port))) for port in ports]
        if fleet.variant.has_changes:
            await stack.enter_async_context(changing_rights(fleet, leader.api_port))
        if series.workload == COLD:
            await asyncio.gather(*(each.request("GET", "sys/health", "") for each in clients))  # the handshakes
            callers = _each_token_once(fleet)
        else:
            await _run_load(step, clients, _random_tokens(fleet, seconds))
            callers = _random_tokens(fleet, seconds)
        before = _counters(fleet)
        latencies = await _run_load(step, clients, callers)
        after = _counters(fleet)
    elapsed, cpu, client_cpu, audit = ((now - then) / len(latencies) for then, now in zip(before, after, strict=True))
    return Turn(1 / elapsed, sorted(latencies)[len(latencies) * 99 // 100] * 1e3, cpu * 1e6, client_cpu * 1e6, audit)


def _random_tokens(fleet: Fleet, seconds: float) -> Iterator[tuple[Application, str]]:
    deadline = time.monotonic() + seconds
    while True:
        application = random.choice(fleet.applications)
        yield application, random.choice(application.tokens)
        if time.monotonic() >= deadline:
            return


def _each_token_once(fleet: Fleet) -> Iterator[tuple[Application, str]]:
    callers = [(each, token) for each in fleet.applications for token in each.tokens]
    return iter(random.sample(callers, len(callers)))


async def _run_load(step: Step, clients: Sequence[Client], callers: Iterator[tuple[Application, str]]) -> list[float]:
    """Let the clients take one step for each caller; return the seconds of each step."""
    latencies: list[float] = []

    async def repeat(client: Client) -> None:
        for application, token in callers:
            began = time.monotonic()
            await step(client, application, token)
            latencies.append(time.monotonic() - began)

    await run_all(map(repeat, clients))
    return latencies


def _counters(fleet: Fleet) -> tuple[float, float, float, float]:
    return time.monotonic(), sum(map(cpu_seconds_of, fleet.cluster.nodes)), time.process_time(), fleet.audit_bytes()
