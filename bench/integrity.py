"""Measures what the scrubber and the comparison of digests cost writes, while both run. Fails above 3 %.

One cluster of three nodes serves both sides: the checks are switched off and on between short rounds.
"""

import argparse
import json
import re
import sys
import time
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from msgspec import structs

from bench.harness import load
from bench.harness.checking_node import COMPARES, SCRUBS, SWITCH
from bench.harness.clusters import Cluster, Program, temporary_cluster
from bench.harness.load import LoadOptions, Target
from bench.harness.processes import cpu_seconds_of
from bench.observing.rounds import Plan, Side, compare, table_of
from bench.reporting import results
from bench.reporting.tables import Table

COST_MAX: Final = 0.03
ROUND_SECONDS: Final = 0.25
FILL_SECONDS_MAX: Final = 300
IDLE_SECONDS: Final = 6.0
SETTLE_SECONDS: Final = 2.0
"""Time for the last flush."""
CHECKING_NODE: Final = Program("conclave", (sys.executable, "-m", "bench.harness.checking_node"))


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.integrity", __doc__)
    parser.add_argument("--secrets", type=int, default=100_000, help="(100000)")
    parser.add_argument("--rounds", type=int, default=220, help="rounds, in which the two sides alternate (220)")
    arguments = parser.parse_args()
    if min(arguments.secrets, arguments.rounds) < 1:
        parser.error("--secrets and --rounds must be at least 1")
    if not results.run("integrity", arguments, _measure, CHECKING_NODE.workers).figures["is_within_limit"]:
        raise SystemExit(f"the checks cost more than {COST_MAX:.0%}")


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    plan = Plan(CHECKING_NODE, arguments.rounds, ROUND_SECONDS)
    writes = Target("POST", "secret/data/s{n}", json.dumps({"data": {"password": "x" * 32}}), count=arguments.secrets)
    with temporary_cluster(plan.program) as cluster:
        _fill(cluster, writes)
        off, on = (Side(cluster, [writes], switch=partial(_switch, cluster, is_on=each)) for each in (False, True))
        ratios = compare(f"kv writes to {arguments.secrets:,} secrets", off, on, plan)
        time.sleep(SETTLE_SECONDS)
        idle = ("CPU of a node without requests, % of a core", _idle_percent(off), _idle_percent(on))
        logs = cluster.logs()
    if re.search("state is corrupt|states differ", logs) or SCRUBS not in logs or COMPARES not in logs:
        raise SystemExit("a check has raised an alarm, or has not run")
    steps = [(f"{each}, all nodes", None, logs.count(each)) for each in (SCRUBS, COMPARES)]
    return {
        "tables": [
            table_of(ratios, baseline="checks off", judged="checks on"),
            Table(("figure", "checks off", "checks on"), [idle, *steps]),
        ],
        "is_within_limit": ratios[0].median >= 1 - COST_MAX,
    }


def _fill(cluster: Cluster, writes: Target) -> None:
    cluster.request("POST", "sys/mounts/secret", {"type": "kv-v2"})
    cluster.request("POST", "secret/config", {"max_versions": 1})  # The state keeps its size.
    leader, token, last = cluster.leader(), cluster.token, f"secret/data/s{writes.first + writes.count - 1}"
    with load.running(
        leader.address, [structs.replace(writes, is_sequential=True)], LoadOptions(64, FILL_SECONDS_MAX), token=token
    ) as filling:
        cluster.wait(
            "the secrets", lambda: leader.exchange("GET", last, token=token).status == HTTPStatus.OK, FILL_SECONDS_MAX
        )
        filling.end()


def _switch(cluster: Cluster, *, is_on: bool) -> None:
    if is_on:
        (cluster.directory / SWITCH).touch()
    else:
        (cluster.directory / SWITCH).unlink(missing_ok=True)


def _idle_percent(side: Side) -> str:
    side.switch()
    before = cpu_seconds_of(side.cluster.leader())
    time.sleep(IDLE_SECONDS)
    return f"{(cpu_seconds_of(side.cluster.leader()) - before) / IDLE_SECONDS * 100:.1f}"


if __name__ == "__main__":
    main()
