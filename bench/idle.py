"""Compares the start and the idle memory of a node with those of another build, in alternating rounds.

    git worktree add ../earlier COMMIT && make -C ../earlier install
    .venv/bin/python -m bench.idle ../earlier/.venv/bin/conclave

Both have the same data at each start: none but the built-in mounts, or also the usual ones.
"""

import argparse
import statistics
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from bench.harness.nodes import CONCLAVE, PORTS_OF_A_NODE, Cluster, Program

BASE_PORT: Final = 23_850
IDLE_SECONDS: Final = 1.0
"""Time for the imports that follow the unsealing."""
MOUNTS: Final[Mapping[str, Mapping[str, str]]] = {
    "no mounts": {},
    "kv, transit, pki, approle": {
        "mounts/secret": "kv-v2",
        "mounts/transit": "transit",
        "mounts/pki": "pki",
        "auth/approle": "approle",
    },
}


def _restart(cluster: Cluster) -> dict[str, float]:
    node = cluster.nodes[0]
    began = time.monotonic()
    cluster.restart(node, unseal=False)
    listening = time.monotonic()
    cluster.unseal(node)
    cluster.wait("a read", lambda: node.request("GET", "sys/mounts", token=cluster.root_token).status == 200)
    serving = time.monotonic()
    time.sleep(IDLE_SECONDS)
    usage = node.usage()
    node.stop()
    return {
        "until it listens, ms": (listening - began) * 1e3,
        "until it serves, ms": (serving - began) * 1e3,
        "processor time, ms": usage.cpu_seconds * 1e3,
        "resident memory, MiB": usage.resident_bytes / 2**20,
    }


def _measure(programs: Sequence[Program], mounts: Mapping[str, str], rounds: int) -> list[list[dict[str, float]]]:
    """Return the figures of each program in each round."""
    with ExitStack() as stack:
        clusters = []
        for number, program in enumerate(programs):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="conclave-idle-")))
            cluster = Cluster(program, directory, base_port=BASE_PORT + number * PORTS_OF_A_NODE, size=1)
            clusters.append(stack.enter_context(cluster))
            for path, kind in mounts.items():
                cluster.request("POST", f"sys/{path}", {"type": kind})
            cluster.stop()
        figures: list[list[dict[str, float]]] = [[] for _ in clusters]
        order = list(zip(clusters, figures, strict=True))
        for _ in range(rounds):
            for cluster, found in order:
                found.append(_restart(cluster))
            order.reverse()
        return figures


def main() -> None:
    """Print medians, and the median and range of the rounds' ratios."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("earlier", type=Path, help="the other build's program `conclave`")
    parser.add_argument("--rounds", type=int, default=10, help="starts of each build (10)")
    arguments = parser.parse_args()
    programs = (Program("earlier", (str(arguments.earlier.resolve()), "server")), CONCLAVE)
    print("| mounts | figure | earlier | this build | ratio | range of ratios |\n|---|---|---|---|---|---|")
    for title, mounts in MOUNTS.items():
        earlier, current = _measure(programs, mounts, arguments.rounds)
        for name in current[0]:
            before, now = ([each[name] for each in rounds] for rounds in (earlier, current))
            ratios = [new / old for old, new in zip(before, now, strict=True)]
            medians = " | ".join(f"{statistics.median(each):.1f}" for each in (before, now))
            spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
            print(f"| {title} | {name} | {medians} | {statistics.median(ratios):.2f} | {spread} |")


if __name__ == "__main__":
    main()
