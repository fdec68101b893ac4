"""A search of the fleet's audit log for one path: its time beside jq's, its memory, and the fleet's rate meanwhile.

The log is the fleet's own, repeated up to the chosen size. It becomes a rotated file of the leader.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from bench.comparisons.running import positive
from bench.fleet import rounds
from bench.fleet.applications import AUDIT_FILE, Fleet, Variant, temporary_fleets
from bench.harness.clusters import DEFAULT
from bench.reporting import results
from bench.reporting.tables import Row, Table
from tests.support.harness import conclave

PATH: Final = "secret/data/app-7/3"
RUNS: Final = 5
"""Of the search. It takes a second, so one stall of the disk would decide its ratio."""
JQ_FILTER: Final = f'select(.type == "response" and .request.path == "{PATH}") | .request.id'
_WITH_PEAK: Final = (
    "import resource, subprocess, sys; subprocess.run(sys.argv[1:], check=True); "
    "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss, file=sys.stderr)"
)
"""A small parent, because a process inherits its parent's peak of memory."""


def main() -> None:
    """Run the benchmark."""
    parser = rounds.new_parser("bench.fleet.audit_search", __doc__)
    parser.add_argument("--megabytes", type=positive, default=1000, help="size of the log (%(default)s)")
    parser.set_defaults(workloads=["reads"], routings=["all"])
    results.run("audit-search", rounds.parse(parser), _measure, DEFAULT.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with temporary_fleets([Variant("fleet", DEFAULT, arguments.apps)]) as (fleet,):
        fleet.cluster.request("GET", PATH)
        rounds.measure([fleet], arguments)
        rows = [*_beside_jq(_large_log(fleet, arguments.megabytes)), *_beside_fleet(fleet, arguments)]
    return {"tables": [Table(("figure", "value"), rows)]}


def _large_log(fleet: Fleet, megabytes: int) -> Path:
    current = fleet.cluster.directory / fleet.cluster.leader().name / AUDIT_FILE
    rotated = current.with_name(f"{AUDIT_FILE}.1")
    with current.open("rb") as source, rotated.open("wb") as target:
        while target.tell() < megabytes * 1e6:
            if not target.write(source.readline()):
                source.seek(0)
    os.sync()
    return rotated


def _beside_jq(log: Path) -> list[Row]:
    expected, jq_seconds, _ = _timed("jq", "-r", JQ_FILTER, str(log))
    search = conclave("audit", "search", "-format=json", f"-path={PATH}", str(log))
    runs = sorted((_timed(*search) for _ in range(RUNS)), key=lambda run: run[1])
    printed, seconds, megabytes = runs[RUNS // 2]
    found = {each["request_id"] for each in json.loads(printed)["requests"] if each["outcome"] != "unknown"}
    if not found or found != set(expected.split()):
        raise SystemExit("the search and jq disagree")
    return [
        ("jq, s", f"{jq_seconds:.2f}"),
        (f"audit search, median of {RUNS}, s", f"{seconds:.2f}"),
        ("its slowest run, s", f"{runs[-1][1]:.2f}"),
        ("times as fast as jq", f"{jq_seconds / seconds:.1f}"),
        ("peak memory, MB", megabytes),
    ]


def _timed(*command: str) -> tuple[str, float, float]:
    """Return a command's output, seconds and megabytes."""
    began = time.monotonic()
    done = subprocess.run([sys.executable, "-c", _WITH_PEAK, *command], capture_output=True, text=True, check=True)
    return done.stdout, time.monotonic() - began, int(done.stderr.split()[-1]) * 1024 / 1e6


def _beside_fleet(fleet: Fleet, arguments: argparse.Namespace) -> list[Row]:
    alone, beside = (rounds.Series("reads", fleet.variant.name, "all") for _ in range(2))
    seconds: list[float] = []
    for _ in range(arguments.rounds):
        rounds.add_turn(alone, fleet, arguments.clients, arguments.seconds)
        done = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            searches = pool.submit(_search_until, fleet, done)
            try:
                rounds.add_turn(beside, fleet, arguments.clients, arguments.seconds)
            finally:
                done.set()
            seconds += searches.result()
    return [
        ("fleet alone, reads/s", alone.median.rate),
        ("fleet during searches, reads/s", beside.median.rate),
        ("share of its rate", f"{beside.median.rate / alone.median.rate:.2f}"),
        ("a search through the API, partly under that load, s", f"{statistics.median(seconds):.2f}"),
    ]


def _search_until(fleet: Fleet, done: threading.Event) -> list[float]:
    leader, seconds = fleet.cluster.leader(), []
    while not done.is_set():
        began = time.monotonic()
        status, answer = leader.request("GET", f"sys/audit-search?path={PATH}", None, fleet.cluster.token, 60)
        if status != 200 or answer["data"]["incomplete"]:
            raise SystemExit(f"the search has failed: {status} {str(answer)[:500]}")
        seconds.append(time.monotonic() - began)
    return seconds


if __name__ == "__main__":
    main()
