"""Compares a page from a large folder with one from a small folder.

The pages start after random names, and are requested with a token that has a policy. The writer creates and deletes secrets
in both folders.
"""

import argparse
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, Final

from bench.harness import load, preparing
from bench.harness.clusters import Cluster, NotReady, temporary_cluster, with_workers
from bench.harness.load import LoadOptions, Target
from bench.observing.rounds import Plan, Ratio, Side, compare, table_of
from bench.reporting import results
from bench.reporting.tables import Table
from tests.support.harness import Node

SMALL: Final = 1000
PAGE: Final = 100
WRITERS: Final = 8
CHANGING: Final = 100
"""The names in each folder that the writer creates and deletes."""
WRITER_SECONDS_MAX: Final = 3600
POLICY: Final = 'path "secret/metadata/*" { capabilities = ["list"] }'


def _milliseconds(node: Node, method: str, path: str, token: str) -> float:
    began = time.perf_counter()
    response = node.exchange(method, path, token=token)
    if response.status >= 400:
        raise NotReady(f"{method} {path}: {response.status}")
    return (time.perf_counter() - began) * 1e3


def _first_page(cluster: Cluster, token: str, count: int) -> Table:
    """Measure the first page from the large folder, and how long it delays other requests."""
    node, delays = cluster.leader(), [0.0]
    with ThreadPoolExecutor(1) as thread:
        first = thread.submit(_milliseconds, node, "LIST", f"secret/metadata/large?limit={PAGE}", token)
        while not first.done():
            delays.append(_milliseconds(node, "GET", "secret/data/small/0", cluster.token))
    listed = node.exchange("LIST", "secret/metadata/large", token=token).json()["data"]["keys"]
    if listed != sorted(map(str, range(count))):
        raise NotReady(f"the folder lists {len(listed)} names instead of {count}, or not in order")
    return Table(
        (f"a folder of {count:,} names", "ms"),
        [("the first page, which reads all names", first.result()), ("the slowest read meanwhile", max(delays))],
    )


@contextmanager
def _writing(cluster: Cluster) -> Iterator[None]:
    targets = [
        Target(method, f"secret/{kind}/{folder}/{{n}}-new", body, count=CHANGING, first=PAGE)
        for folder in ("small", "large")
        for method, kind, body in (("POST", "data", preparing.WRITE_BODY), ("DELETE", "metadata", ""))
    ]
    options = LoadOptions(WRITERS, WRITER_SECONDS_MAX)
    with load.running(cluster.leader().address, targets, options, token=cluster.token) as running:
        yield
        running.end()


def _pages(name: str, cluster: Cluster, node: Node, token: str, plan: Plan) -> list[Ratio]:
    def side(folder: str) -> Side:
        path = f"secret/metadata/{folder}?list=true&limit={PAGE}&after={{n}}"
        return Side(cluster, [Target("GET", path, count=SMALL - 3 * PAGE, first=PAGE)], node, token)

    return compare(name, side("small"), side("large"), plan)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    plan = Plan(with_workers(arguments.workers), arguments.rounds, arguments.seconds)
    with temporary_cluster(plan.program) as cluster:
        preparing.enable(cluster)
        preparing.fill(cluster, "small", SMALL)
        preparing.fill(cluster, "large", arguments.count)
        cluster.request("PUT", "sys/policies/acl/lister", {"policy": POLICY})
        token = cluster.request("POST", "auth/token/create", {"policies": ["lister"]}).json()["auth"]["client_token"]
        first = _first_page(cluster, token, arguments.count)
        ratios = _pages("leader, at rest", cluster, cluster.leader(), token, plan)
        with _writing(cluster):
            ratios += _pages("leader, beside a writer", cluster, cluster.leader(), token, plan)
            ratios += _pages("standby, beside a writer", cluster, cluster.standbys()[0], token, plan)
    pages = table_of(ratios, baseline=f"from {SMALL:,} names", judged=f"from {arguments.count:,}")
    return {"tables": [pages, first]}


def main() -> None:
    """Run the benchmark."""
    workers = os.environ.get("VAULT_WORKERS", "1")
    parser = results.new_parser("bench.comparisons.lists", __doc__)
    parser.add_argument("--count", type=int, default=100_000, help="names in the large folder (100000)")
    parser.add_argument("--workers", default=workers, help=f"of each node ({workers})")
    parser.add_argument("--rounds", type=int, default=20, help="rounds, in which the two folders alternate (20)")
    parser.add_argument("--seconds", type=float, default=0.25, help="length of each folder's load in a round (0.25)")
    arguments = parser.parse_args()
    if arguments.count < SMALL or arguments.rounds < 1 or arguments.seconds < 0.1:
        parser.error(f"--count must be at least {SMALL}, --rounds at least 1, and --seconds at least 0.1")
    results.run("lists", arguments, _measure, arguments.workers)


if __name__ == "__main__":
    main()
