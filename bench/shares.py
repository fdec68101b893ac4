"""`python -m bench.shares`: the share of each package in the event loop of the node that gets the requests.

py-spy samples one of three nodes with a single worker. A library's time counts for the package that called it.
"""

import re
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Final

from bench.harness.clusters import CONCLAVE, Cluster, temporary_cluster
from bench.harness.preparing import Prepared, Setting, prepare
from bench.reporting.tables import Table
from bench.suite.operations import MAIN_OPERATIONS, Operation, measure

SECONDS: Final = 4
PARTS: Final = {
    "sockets": ("server/main.py", "cluster/transport/tls.py"),
    "HTTP": ("api/",),
    "core": ("core/", "sdk/", "system/", "formats/", "crypto/", "telemetry/"),
    "engine": ("engines/", "methods/"),
    "storage": ("storage/",),
    "Raft": ("cluster/",),
}
"""The first matching prefix counts. The event loop itself, with its reads from sockets, runs below `server/main.py`."""


def _part_of(stack: str) -> str:
    files = reversed(re.findall(r"\([^()]*/conclave/([^():]+):", stack))
    return next(part for file in files for part, prefixes in PARTS.items() if file.startswith(prefixes))


def _row(operation: Operation, cluster: Cluster, prepared: Prepared) -> tuple[str, ...]:
    node, file = cluster.standbys()[0] if operation.on_standby else cluster.leader(), cluster.directory / "stacks"
    assert node.process is not None, "the cluster runs"
    options = f"record --format raw --full-filenames --rate 250 --duration {SECONDS} --pid {node.process.pid}".split()
    with subprocess.Popen([Path(sys.executable).with_name("py-spy"), *options, "-o", file], stdout=subprocess.DEVNULL):
        measure(operation, [(cluster, prepared)], rounds=1, seconds=SECONDS, report=lambda _: None)
    samples: Counter[str] = Counter()
    for line in file.read_text().splitlines():
        stack, _, count = line.rpartition(" ")
        if "/conclave/server/main.py" in stack:  # the thread of the event loop
            samples[_part_of(stack)] += int(count)
    return operation.name, *(f"{samples[part] / samples.total():.0%}" for part in PARTS)


def main() -> None:
    """Print the table."""
    with temporary_cluster(CONCLAVE) as cluster:
        prepared = prepare(cluster, Setting.PLAIN)
        print(Table(("operation", *PARTS), [_row(each, cluster, prepared) for each in MAIN_OPERATIONS]).as_markdown())


if __name__ == "__main__":
    main()
