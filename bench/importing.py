"""Measures `operator import` of kv-v2 secrets and tokens into three nodes, beside the same writes through the API.

The snapshots have the multiplied records of a real OpenBao (`tests/e2e/importing/multiplied.py`). Each figure comes from a
new cluster. An import's time is that of the whole command.
"""

import argparse
import contextlib
import json
import os
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.harness import load
from bench.harness.clusters import CONCLAVE, ONE_WORKER, Cluster, NotReady, temporary_cluster
from bench.harness.load import LoadOptions, Target
from bench.reporting import results
from bench.reporting.tables import Row, Table
from tests.e2e.importing.multiplied import SECRET, TOKEN, Original, secret_name, token_text

CONNECTIONS: Final = 64
LOAD_SECONDS_MAX: Final = 600
SAMPLE_SECONDS: Final = 0.02
"""Pause between two readings of the memory."""


class Imported(NamedTuple):
    seconds: float
    command_bytes: int
    leader_bytes: int


def _import(cluster: Cluster, snapshot: Path, shares: Path) -> Imported:
    leader = cluster.leader()
    assert leader.process is not None, "the node runs"
    environment = {**os.environ, "VAULT_ADDR": leader.address, "VAULT_TOKEN": cluster.token}
    words = [CONCLAVE.command[0], "operator", "import", f"-unseal-keys-file={shares}", str(snapshot)]
    command_bytes = leader_bytes = 0
    began = time.perf_counter()
    with subprocess.Popen(words, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as command:
        while command.poll() is None:
            command_bytes = max(command_bytes, _memory_bytes(command.pid, "VmHWM"))
            leader_bytes = max(leader_bytes, _memory_bytes(leader.process.pid, "RssAnon"))
            time.sleep(SAMPLE_SECONDS)  # Memory can only be sampled.
    if command.returncode:
        raise NotReady(f"the import failed with exit code {command.returncode}")
    return Imported(time.perf_counter() - began, command_bytes, leader_bytes)


def _memory_bytes(pid: int, name: str) -> int:
    """Return a figure of a process's status; 0 once it has exited."""
    with contextlib.suppress(OSError, IndexError):
        return int(Path(f"/proc/{pid}/status").read_text().partition(f"{name}:")[2].split()[0]) * 1024
    return 0


def _check(cluster: Cluster, count: int) -> None:
    """Check that everything has arrived, and that a standby serves the last secret and token."""
    counts = cluster.request("GET", "sys/import").json()["data"]["imported"]["report"]["counts"]
    if counts["kv_secrets"] != count or counts["tokens"] != count + 1:  # with the source's root token
        raise NotReady(f"the import has other counts: {counts}")
    standby = cluster.standbys()[0]
    cluster.request("GET", f"moved/data/{secret_name(count - 1)}", node=standby)
    cluster.request("GET", "auth/token/lookup-self", node=standby, token=token_text(count - 1))


def _api_seconds(cluster: Cluster, count: int) -> tuple[float, float]:
    """Return the time for the secrets and the same tokens, and for the secrets and new tokens."""
    cluster.request("POST", "sys/mounts/moved", {"type": "kv-v2"})
    secrets = Target("POST", "moved/data/app-{n}", json.dumps({"data": SECRET}), count=2 * count, is_sequential=True)
    new_tokens = Target("POST", "auth/token/create", json.dumps(TOKEN))
    with_text = json.dumps(TOKEN | {"id": "moved-token-{n}"})
    same_tokens = Target("POST", "auth/token/create", with_text, count=2 * count, first=10**12, is_sequential=True)
    common, same, new = (count / _rate(cluster, target, count) for target in (secrets, same_tokens, new_tokens))
    return common + same, common + new


def _rate(cluster: Cluster, target: Target, count: int) -> float:
    """Send this many writes, each of which is one log entry; return the writes per second."""
    leader = cluster.leader()

    def index() -> int:
        return int(leader.exchange("GET", "sys/leader").json()["raft_committed_index"])

    last_index, options = index() + count, LoadOptions(CONNECTIONS, LOAD_SECONDS_MAX)
    with load.running(leader.address, [target], options, token=cluster.token) as running:
        cluster.wait("the writes", lambda: index() >= last_index, LOAD_SECONDS_MAX)
        return running.end().rate


def _row(original: Original, snapshot: Path, count: int) -> Row:
    shares = original.write(snapshot, count)
    with temporary_cluster(ONE_WORKER) as cluster:
        seconds, command_bytes, leader_bytes = _import(cluster, snapshot, shares)
        _check(cluster, count)
    with temporary_cluster(ONE_WORKER) as cluster:
        api_seconds, new_seconds = _api_seconds(cluster, count)
    ratio = f"{api_seconds / seconds:.1f}"
    return count, seconds, api_seconds, ratio, new_seconds, command_bytes / 1e6, leader_bytes / 1e6


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory:
        original, snapshot = Original(Path(directory)), Path(directory) / "source.snap"
        counts = (arguments.count // 10, arguments.count)
        rows = [_row(original, snapshot, count) for count in counts]
    heads = (
        "secrets, and as many tokens",
        "import, s",
        "API, s",
        "ratio",
        "API with new tokens, s",
        "the command, MB",
        "the leader, MB",
    )
    return {"tables": [Table(heads, rows)]}


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.importing", __doc__)
    parser.add_argument("--count", type=int, default=100_000, help="secrets, and as many tokens (100000)")
    results.run("importing", parser.parse_args(), _measure, ONE_WORKER.workers)


if __name__ == "__main__":
    main()
