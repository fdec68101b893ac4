"""The latency at quiet and ordinary rates, on three nodes with TLS and an audit file, beside Vault and OpenBao.

read     a random token reads a random secret of its application, on an open connection to the leader
standby  the same at a standby
write    it writes a secret
login    a TLS handshake and an AppRole login
start    a new pod: TLS handshake, jwt login, mount lookup and three reads

Requests arrive at random, whether or not earlier ones have returned. Idle nodes are measured first.
With --record, the run also writes its tables on the performance page.
"""

import argparse
import asyncio
import gc
import json
import math
import os
import sys
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from random import Random
from typing import Any, Final, NamedTuple

import uvloop
from msgspec import Struct

from bench import pages
from bench.comparisons import running
from bench.fleet import arrivals, quiet, rounds
from bench.fleet.applications import Application, Fleet, Variant, temporary_fleets
from bench.fleet.arrivals import Timing
from bench.fleet.client import Client, for_each, run_all
from bench.fleet.workloads import WORKLOADS, Step, log_in, read, write
from bench.harness.clusters import DEFAULT, PEERS
from bench.reporting import results
from bench.reporting.peers import TITLES
from bench.reporting.tables import Row, Table, shown

QUIET_RATE: Final = 20
CONNECTIONS: Final = 8
"""Open before a turn, and used in turn. More are opened while all are busy."""
IDLE_SECONDS: Final = 6
WARM_UP_READS: Final = 20
"""Of each application."""


class Operation(NamedTuple):
    """`ordinary_rate` is per second, and well below the highest rate of the peers on two cores."""

    title: str
    step: Step
    ordinary_rate: int
    is_at_standby: bool = False


async def _connect_and_log_in(client: Client, application: Application, _token: str) -> None:
    with closing(client):
        await log_in("approle", client, application)


OPERATIONS: Final = {
    "read": Operation("kv read", read, 200),
    "standby": Operation("kv read at a standby", read, 200, is_at_standby=True),
    "write": Operation("kv write", write, 200),
    "login": Operation("AppRole login, new connection", _connect_and_log_in, 100),
    "start": Operation("pod start", WORKLOADS["starts"].step, 50),
}


class Sample(Struct):
    """The timings of all rounds of one operation, at one rate, on one fleet. `error` is a peer's failure, if any."""

    title: str
    rate: int
    fleet: str
    timings: list[Timing] = []
    error: str = ""


def main() -> int:
    """Run the benchmark, and return the exit code."""
    parser = results.new_parser("bench.fleet.latency", __doc__)
    add, positive = parser.add_argument, running.positive
    add("--operations", nargs="+", choices=OPERATIONS, default=list(OPERATIONS), help="(all)")
    add("--rates", nargs="+", type=positive, help=f"per second ({QUIET_RATE}, and an ordinary rate of each operation)")
    add("--apps", type=positive, default=50, help="applications (%(default)s)")
    add("--rounds", type=positive, default=3, help="whose requests count together (%(default)s)")
    add("--milliseconds", type=positive, default=1700, help="mean length of a turn at each rate (%(default)s)")
    add("--seed", type=int, default=1, help="of the arrivals (%(default)s)")
    running.add_earlier(parser, "instead of the peers")
    arguments = running.parse(parser)
    if not arguments.earlier:
        running.require_peers(parser)
    results.run("latency", arguments, _measure, DEFAULT.workers)
    return pages.publish("latency") if arguments.record else 0


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    programs = [DEFAULT, *(running.earlier(arguments, DEFAULT.workers) or PEERS)]
    with temporary_fleets([Variant(TITLES.get(it.name, it.name), it, arguments.apps) for it in programs]) as fleets:
        for fleet in fleets:
            create_approles(fleet)
        idle = quiet.idle(fleets, IDLE_SECONDS)
        for fleet in fleets:
            rounds.warm_up(fleet, CONNECTIONS, WARM_UP_READS * arguments.apps)
        gc.freeze()  # A full collection would stall the clients.
        samples = [each for name in arguments.operations for each in measure(OPERATIONS[name], fleets, arguments)]
    errors = [f"{each.fleet}, {each.title}: {each.error}" for each in samples if each.error]
    return {"tables": [latencies(samples), idle, client_delays(samples)], "errors": errors}


def create_approles(fleet: Fleet) -> None:
    """Give each application an AppRole. It logs in once, because the first login creates an entity."""

    async def create(client: Client, application: Application) -> None:
        path, as_root = f"auth/approle/role/{application.name}", application.headers(fleet.cluster.token)
        await client.post(path, as_root, application.token_fields() | {"role_id": application.name})
        secret_id = (await client.post(f"{path}/secret-id", as_root, {}))["data"]["secret_id"]
        application.logins["approle"] = json.dumps({"role_id": application.name, "secret_id": secret_id})
        await log_in("approle", client, application)

    fleet.cluster.request("POST", "sys/auth/approle", {"type": "approle"})
    uvloop.run(for_each(fleet.applications, create, fleet.cluster.leader().api_port))


def measure(operation: Operation, fleets: Sequence[Fleet], arguments: argparse.Namespace) -> list[Sample]:
    """Return a sample for each rate and fleet. In a round, all fleets get the same arrivals.

    Raises:
        LoadFailed: Conclave gave a wrong response.
    """
    rates = sorted(set(arguments.rates or (QUIET_RATE, operation.ordinary_rate)))
    order = [(fleet, [Sample(operation.title, rate, fleet.variant.name) for rate in rates]) for fleet in fleets]
    for number in range(arguments.rounds):
        for fleet, samples in reversed(order) if number % 2 else order:
            os.sync()  # Otherwise this turn would wait for the audit log of the last one.
            fleet.load_state()
            # The highest rate comes first, so that its deferred work delays this fleet, and not the next one.
            for sample in (each for each in reversed(samples) if not each.error):
                random = Random(f"{arguments.seed} {number} {sample.title} {sample.rate}")
                moments = arrivals.poisson(sample.rate, math.ceil(sample.rate * arguments.milliseconds / 1e3), random)
                with rounds.noting_errors(sample, fleet, operation.title):
                    sample.timings += arrivals.run(_take_turn(operation, fleet, moments, random))
    running.say(f"{operation.title}: measured")
    return [sample for _, samples in order for sample in samples]


async def _take_turn(operation: Operation, fleet: Fleet, moments: Sequence[float], random: Random) -> list[Timing]:
    port = (fleet.cluster.standbys()[0] if operation.is_at_standby else fleet.cluster.leader()).api_port
    idle: deque[Client] = deque()

    async def send() -> None:
        client = idle.popleft() if idle else stack.enter_context(closing(Client(port)))
        application = random.choice(fleet.applications)
        await operation.step(client, application, random.choice(application.tokens))
        idle.append(client)

    with ExitStack() as stack:
        async with asyncio.timeout(moments[-1] + rounds.RESPONSE_SECONDS_MAX):
            await run_all(send() for _ in range(CONNECTIONS))
            return await arrivals.start_at(moments, send)


def latencies(samples: Sequence[Sample]) -> Table:
    """Return each fleet's p50 and p99, and the lowest p50 of the others as a multiple of the first fleet's."""
    rows: list[Row] = []
    for case, group in _by_case(samples).items():
        times = [None if each.error else _percentiles(it.end_ms for it in each.timings) for each in group]
        ours, *others = times
        best = min((each[0] for each in others if each), default=None)
        rows.append((*case, *map(_cell, times), f"{best / ours[0]:.1f}" if best and ours else None))
    names = dict.fromkeys(each.fleet for each in samples)
    return Table(("p50 / p99, ms", "per second", *names, "ratio"), rows)


def client_delays(samples: Sequence[Sample]) -> Table:
    """Return how late the operations started. The latencies include these delays."""
    rows: list[Row] = [
        (*case, *(_cell(None if each.error else _percentiles(it.start_ms for it in each.timings)) for each in group))
        for case, group in _by_case(samples).items()
    ]
    names = dict.fromkeys(each.fleet for each in samples)
    return Table(("the client's delay: p50 / p99, ms", "per second", *names), rows)


def _by_case(samples: Sequence[Sample]) -> dict[tuple[str, int], list[Sample]]:
    found: dict[tuple[str, int], list[Sample]] = {}
    for each in samples:
        found.setdefault((each.title, each.rate), []).append(each)
    return found


def _percentiles(times: Iterable[float]) -> tuple[float, float]:
    """Return the p50 and the p99, by the nearest rank."""
    ordered = sorted(times)
    p50, p99 = (ordered[math.ceil(len(ordered) * percent / 100) - 1] for percent in (50, 99))
    return p50, p99


def _cell(percentiles: tuple[float, float] | None) -> str:
    return " / ".join(map(shown, percentiles)) if percentiles else "errors"


if __name__ == "__main__":
    sys.exit(main())
