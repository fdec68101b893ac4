"""`run` beside `kv get`, and `kv copy` of a large tree beside a small one. It fails if either ratio is too high.

Times are those of whole commands, against one Raft node. The commands of a table take turns, and each figure is a median.
"""

import argparse
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from bench.harness.clusters import CONCLAVE, ONE_WORKER, Cluster, NotReady, temporary_cluster
from bench.reporting import results
from bench.reporting.tables import Row, Table

RUN_RATIO_MAX: Final = 1.5
GROWTH_MAX: Final = 1.25
"""Of the time for each secret; 1 is linear, and the rest allows for noise."""
COPY_ROUNDS: Final = 3
SECRET: Final = {"data": {f"KEY_{number}": f"value-{number}" * 4 for number in range(8)}}
STARTS: Final = ("kv get from/app", "run -path=from/app -- true", "run -mask -watch -path=from/app -- true")


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.comparisons.commands", __doc__)
    parser.add_argument("--rounds", type=int, default=31, help="starts of each short command (31)")
    parser.add_argument("--count", type=int, default=10_000, help="secrets of the large tree (10000)")
    figures = results.run("commands", parser.parse_args(), _measure, ONE_WORKER.workers).figures
    if figures["run_ratio"] > RUN_RATIO_MAX or figures["copy_growth"] > GROWTH_MAX:
        raise SystemExit(
            f"too slow: the limits of the ratios are {RUN_RATIO_MAX} for run, and {GROWTH_MAX} for kv copy"
        )


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    counts = (arguments.count // 10, arguments.count)
    with temporary_cluster(ONE_WORKER, size=1) as cluster:
        for mount in ("from", "to"):
            cluster.request("POST", f"sys/mounts/{mount}", {"type": "kv-v2"})
        cluster.request("POST", "from/data/app", SECRET)
        starts = _medians([[_seconds(cluster, line) for line in STARTS] for _ in range(arguments.rounds)])
        with ThreadPoolExecutor(8) as pool:
            paths = (f"from/data/{count}/{number}" for count in counts for number in range(count))
            list(pool.map(lambda path: cluster.request("POST", path, SECRET), paths))
        copies = _medians([[_copy_seconds(cluster, count, turn) for count in counts] for turn in range(COPY_ROUNDS)])
    each = [seconds / count for seconds, count in zip(copies, counts, strict=True)]
    start_rows: list[Row] = [
        (f"`{line}`", starts[i] * 1000, f"{starts[i] / starts[0]:.2f}") for i, line in enumerate(STARTS)
    ]
    copy_rows: list[Row] = [
        (count, copies[i], each[i] * 1000, f"{each[i] / each[0]:.2f}") for i, count in enumerate(counts)
    ]
    tables = [
        Table(("command", "ms", "ratio"), start_rows),
        Table(("secrets", "`kv copy`, s", "each secret, ms", "ratio"), copy_rows),
    ]
    return {"tables": tables, "run_ratio": starts[1] / starts[0], "copy_growth": each[1] / each[0]}


def _copy_seconds(cluster: Cluster, count: int, turn: int) -> float:
    seconds = _seconds(cluster, f"kv copy -recursive from/{count} to/{turn}/{count}")
    if len(cluster.request("GET", f"to/metadata/{turn}/{count}?list=true").json()["data"]["keys"]) != count:
        raise NotReady("the copy is incomplete")
    return seconds


def _seconds(cluster: Cluster, line: str) -> float:
    with tempfile.TemporaryDirectory() as home:
        environment = {"HOME": home, "VAULT_ADDR": cluster.leader().address, "VAULT_TOKEN": cluster.token}
        began = time.perf_counter()
        subprocess.run(
            [CONCLAVE.command[0], *line.split()], env=environment, input=b"", capture_output=True, check=True
        )
        return time.perf_counter() - began


def _medians(rounds: list[list[float]]) -> list[float]:
    return [statistics.median(column) for column in zip(*rounds, strict=True)]


if __name__ == "__main__":
    main()
