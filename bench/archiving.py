"""Measures what an archive in SeaweedFS costs writes, and how fast they are replayed. Fails if a figure is beyond its limit.

Two clusters get their load at the same time, and one of them archives. In alternating rounds, the upload of a round's last
second would slow down the other cluster.

A replay is `snapshot fetch` and `snapshot verify`, which computes the final state. Each write creates a secret, and the
base is empty. A restore also stores that state on a new node.

Most of an archive's cost is SHA-256, so it depends on the processor.
"""

import argparse
import contextlib
import subprocess
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.harness import load
from bench.harness.clusters import CONCLAVE, Cluster, NotReady, temporary_cluster, temporary_clusters
from bench.harness.load import LoadOptions, Target
from bench.harness.preparing import WRITE_BODY, enable
from bench.observing.rounds import WARM_UP_ROUNDS, Ratio, Side, sample, table_of
from bench.reporting import results
from bench.reporting.tables import Table
from tests.e2e.backup.archives import CONFIG, wait_archived
from tests.support import harness
from tests.support.buckets import Bucket, s3_server

COST_MAX: Final = 0.05
SPEEDUP_MIN: Final = 20
GROWTH_MAX: Final = 12.5
"""Of the time for ten times the writes: linear, and a quarter for noise."""
MEGABYTES_MAX: Final = 300
FILL: Final = LoadOptions(connections=64, seconds=1800)
SAMPLE_SECONDS: Final = 0.01


class Usage(NamedTuple):
    """The duration of a command, and the peak memory of the largest process."""

    seconds: float
    megabytes: float


class Replayed(NamedTuple):
    """The figures of one size."""

    writes: int
    writing_seconds: float
    fetch: Usage
    verify: Usage
    restore: Usage

    @property
    def seconds(self) -> float:
        """The duration of the replay."""
        return self.fetch.seconds + self.verify.seconds


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.archiving", __doc__)
    parser.add_argument("--writes", type=int, default=1_000_000, help="to replay (1000000)")
    parser.add_argument(
        "--rounds", type=int, default=150, help="of a second, with each cluster as the archiving one (150)"
    )
    arguments = parser.parse_args()
    if arguments.writes < 1000 or arguments.rounds < 1:
        parser.error("--writes must be at least 1000, and --rounds at least 1")
    if missed := results.run("archiving", arguments, _measure, CONCLAVE.workers).figures["missed"]:
        raise SystemExit(f"beyond its limit: {'; '.join(missed)}")


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with s3_server("seaweedfs") as server, server.bucket() as bucket:
        bucket.address = server.address  # The front would take CPU time.
        rate, cpu = _costs(bucket, arguments.rounds)
        tenth, whole = _replays(bucket, arguments.writes)
    cost = max(1 - rate.median, cpu.median - 1)
    speedup, growth = whole.writing_seconds / whole.seconds, whole.seconds / tenth.seconds
    megabytes = max(each.megabytes for each in (whole.fetch, whole.verify, whole.restore))
    checks = [
        ("cost for writes, %", cost * 100, f"at most {COST_MAX * 100:.0f}", cost <= COST_MAX),
        ("time of writing ÷ replay", speedup, f"at least {SPEEDUP_MIN}", speedup >= SPEEDUP_MIN),
        ("time of the replay ÷ that of a tenth", growth, f"at most {GROWTH_MAX}", growth <= GROWTH_MAX),
        ("peak memory, MB", megabytes, f"below {MEGABYTES_MAX}", megabytes < MEGABYTES_MAX),
    ]
    heads = (f"{step}, {unit}" for step in ("fetch", "verify", "restore") for unit in ("s", "MB"))
    rows = [(each.writes, each.writing_seconds, *each.fetch, *each.verify, *each.restore) for each in (tenth, whole)]
    return {
        "tables": [
            table_of([rate, cpu], baseline="no archive", judged="archive"),
            Table(("writes", "writing, s", *heads), rows),
            Table(("figure", "measured", "limit"), [each[:3] for each in checks]),
        ],
        "missed": [name for name, _, _, holds in checks if not holds],
    }


def _costs(bucket: Bucket, rounds: int) -> tuple[Ratio, Ratio]:
    """The clusters change roles halfway, because two equal clusters differ by some percent."""
    writes, pairs = [Target("POST", "secret/data/s{n}", WRITE_BODY, count=1000)], []
    with temporary_clusters([CONCLAVE] * 2) as clusters, ThreadPoolExecutor(2) as threads:
        for cluster in clusters:
            enable(cluster)
        for off, on in (clusters, clusters[::-1]):
            on.request("POST", CONFIG, bucket.config(f"cost-{on.directory.name}"))
            _require_archived(on)
            sides = [Side(each, writes, each.leader()) for each in (off, on)]
            taken = [list(threads.map(partial(sample, seconds=1), sides)) for _ in range(WARM_UP_ROUNDS + rounds)]
            pairs += taken[WARM_UP_ROUNDS:]
            _require_archived(on)
            on.request("DELETE", CONFIG)
    (off_rates, off_cpu), (on_rates, on_cpu) = (zip(*side, strict=True) for side in zip(*pairs, strict=True))
    return Ratio("kv writes, requests/s", off_rates, on_rates), Ratio("kv writes, CPU, µs", off_cpu, on_cpu)


def _require_archived(cluster: Cluster) -> str:
    """Wait for the archive, and return its newest time."""
    status = wait_archived(cluster)
    if status["gaps"]:
        raise NotReady(f"the archive has not kept up: {status['gaps']}")
    return str(status["newest_time"])


def _replays(bucket: Bucket, count: int) -> list[Replayed]:
    with temporary_cluster(CONCLAVE) as cluster:
        enable(cluster)
        cluster.request("POST", CONFIG, bucket.config(interval="24h"))
        _require_archived(cluster)
        seconds, points = 0.0, []
        for first, last in ((0, count // 10), (count // 10, count)):
            seconds += _write(cluster, first, last)
            points.append((last, seconds, _require_archived(cluster)))
        cluster.stop()
        return [Replayed(last, seconds, *_replay(cluster, bucket, last, until)) for last, seconds, until in points]


def _write(cluster: Cluster, first: int, last: int) -> float:
    leader = cluster.leader()
    writes = Target("POST", "secret/data/s{n}", WRITE_BODY, first=first, count=2 * last, is_sequential=True)
    read_last = partial(leader.exchange, "GET", f"secret/data/s{last}", token=cluster.token)
    with load.running(leader.address, [writes], FILL, token=cluster.token) as writing:
        cluster.wait("the secrets", lambda: read_last().status == HTTPStatus.OK, FILL.seconds)
        return writing.end().seconds


def _replay(source: Cluster, bucket: Bucket, last: int, until: str) -> tuple[Usage, Usage, Usage]:
    file, variables = str(source.directory / f"{last}.snap"), harness.environment(source.directory, **bucket.variables)
    fetch = _snapshot(["fetch", f"-time={until}", bucket.url(), file], variables)
    verify = _snapshot(["verify", file], variables)
    with harness.Cluster(source.directory, [f"copy-{last}"]) as copy:
        (node,), copy.key, copy.token = copy.nodes, source.key, source.token
        node.start()
        restore = _snapshot(["restore", file], variables | {"VAULT_ADDR": node.address}, node.pids())
        copy.unseal(node)
        copy.get(node, f"secret/data/s{last}")
    return fetch, verify, restore


def _snapshot(words: Sequence[str], variables: Mapping[str, str], nodes: Sequence[int] = ()) -> Usage:
    """Run a command. The memory of a node is without its mapped state file, which the kernel can drop."""
    began, peak = time.perf_counter(), 0.0
    command = [*CONCLAVE.command, "operator", "raft", "snapshot", *words]
    with subprocess.Popen(command, env=variables, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            peak = max(peak, _megabytes(process.pid, "VmHWM"), *(_megabytes(pid, "RssAnon") for pid in nodes))
            time.sleep(SAMPLE_SECONDS)
    if process.returncode:
        raise NotReady(f"snapshot {words[0]} failed with exit code {process.returncode}")
    return Usage(time.perf_counter() - began, peak)


def _megabytes(pid: int, field: str) -> float:
    with contextlib.suppress(OSError, IndexError):  # It has exited.
        return int(Path(f"/proc/{pid}/status").read_text().partition(f"{field}:")[2].split()[0]) * 1024 / 1e6
    return 0


if __name__ == "__main__":
    main()
