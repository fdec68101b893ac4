"""Runs three nodes under a steady load, and fails if memory, descriptors or disk still grow in the second half.

It compares the last sixth of the run with the sixth before its middle. Memory counts by its median; descriptors by their
lower quartile, because subscribers come and go; the disk by its ninth decile, because the log shrinks by whole segments.
The log needs five minutes to fill, so a run takes at least twelve.
"""
# ruff: noqa: T201  (it reports to a terminal)

import argparse
import asyncio
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import uvloop

from conclave.server.process import raise_open_files_limit
from tests.e2e.soak.clients import idle_clients_mb
from tests.e2e.soak.usage import Usage, declare_audit, usage_of
from tests.e2e.soak.workload import Workload, set_up
from tests.support.harness import DEFAULT_WORKERS, Authority, Cluster

GROWTH_MAX = 0.05
UNAVAILABLE_SHARE_MAX = 0.01
IDLE_CLIENTS = 1000
IDLE_CLIENTS_MB_MAX = 100
SAMPLE_SECONDS = 1.3
"""Not a divisor of the load's intervals."""
SAMPLES_PER_LINE = 46


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=30)
    minutes = parser.parse_args().minutes
    raise_open_files_limit()
    with tempfile.TemporaryDirectory(prefix="conclave-soak-") as directory:
        cluster = Cluster(Path(directory), tls=Authority(Path(directory)), workers=DEFAULT_WORKERS)
        declare_audit(cluster)
        try:
            cluster.start()
            set_up(cluster)
            results = uvloop.run(_soak(cluster, minutes))
        finally:
            cluster.stop()
    for has_passed, text in results:
        print("ok    " if has_passed else "FAILED", text)
    return int(not all(has_passed for has_passed, _ in results))


async def _soak(cluster: Cluster, minutes: float) -> list[tuple[bool, str]]:
    counts: Counter[str] = Counter()
    first_term = _term(cluster)
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(Workload(node, cluster.token, counts).run()) for node in cluster.nodes]
        samples = await _sample(cluster, minutes)
        for task in tasks:
            task.cancel()
    added_mb = await idle_clients_mb(cluster.nodes[0], cluster.token, IDLE_CLIENTS)
    unavailable, elections = counts["unavailable"], _term(cluster) - first_term
    return [
        *(result for name, series in samples.items() for result in _growth(name, series)),
        (not counts["wrong"], f"{counts['requests']:,} requests, {counts['wrong']} wrong responses"),
        (unavailable <= UNAVAILABLE_SHARE_MAX * counts["requests"], f"{unavailable} got 503; {elections} elections"),
        (added_mb < IDLE_CLIENTS_MB_MAX, f"{IDLE_CLIENTS:,} idle clients that read 500 KB add {added_mb:.0f} MB"),
    ]


def _term(cluster: Cluster) -> int:
    gauges = cluster.leader().request("GET", "sys/metrics", token=cluster.token)[1]["Gauges"]
    return next(int(each["Value"]) for each in gauges if each["Name"].endswith("stats.term"))


async def _sample(cluster: Cluster, minutes: float) -> dict[str, list[Usage]]:
    samples: dict[str, list[Usage]] = {node.name: [] for node in cluster.nodes}
    began = time.monotonic()
    while (minute := (time.monotonic() - began) / 60) < minutes:
        await asyncio.sleep(SAMPLE_SECONDS)
        for node in cluster.nodes:
            samples[node.name].append(usage_of(node))
        if len(samples["a"]) % SAMPLES_PER_LINE == 0:
            levels = (_level(series[-SAMPLES_PER_LINE:]) for series in samples.values())
            columns = ("{:.1f} MB, {:.0f} descriptors, {:.1f} MB on disk".format(*each) for each in levels)
            print(f"{minute:3.0f} min", *columns, sep=" | ", flush=True)
    return samples


def _growth(name: str, series: list[Usage]) -> Iterator[tuple[bool, str]]:
    middle, sixth = len(series) // 2, len(series) // 6
    levels = _level(series[middle - sixth : middle]), _level(series[-sixth:])
    for field, before, after in zip(Usage._fields, *levels, strict=True):
        growth = after / before - 1
        yield growth < GROWTH_MAX, f"node {name}, {field}: {before:.1f} to {after:.1f} ({growth:+.1%})"


def _level(series: list[Usage]) -> Usage:
    memory, descriptors, disk = zip(*series, strict=True)
    return Usage(statistics.median(memory), statistics.quantiles(descriptors)[0], statistics.quantiles(disk, n=10)[-1])


if __name__ == "__main__":
    sys.exit(main())
