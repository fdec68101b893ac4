"""Measures how `access who` grows with the entities, and how long it stalls other clients, in CPU time of the node.

Every tenth entity has an AppRole and a live token. All can read one path, and one in a hundred another. The caller is an
administrator, whose policies are checked for each record. The node restarts before each question, because only the smaller
number of entities would fit into its caches.
"""

import argparse
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Any, Final

import msgspec

from bench.comparisons.running import say
from bench.harness.clusters import ONE_WORKER, Cluster, temporary_cluster
from bench.harness.processes import cpu_seconds_of
from bench.reporting import results
from bench.reporting.tables import Row, Table
from bench.search import WRITERS, Connection
from tests.support.harness import Node

TEAMS: Final = 100
PATHS: Final = {"1 %": "secret/team-7/db", "all": "secret/shared/db"}


def _prepare(cluster: Cluster) -> str:
    """Write the policies, and return the token of an administrator."""
    cluster.request("POST", "sys/mounts/secret", {"type": "kv-v2"})
    cluster.request("POST", "sys/auth/approle", {"type": "approle"})
    for name in ("shared", *(f"team-{number}" for number in range(TEAMS))):
        policy = f'path "secret/data/{name}/*" {{ capabilities = ["read"] }}'
        cluster.request("POST", f"sys/policies/acl/{name}", {"policy": policy})
    policy = 'path "*" { capabilities = ["read", "list", "update", "sudo"] }'
    cluster.request("POST", "sys/policies/acl/admin", {"policy": policy})
    created = cluster.request("POST", "auth/token/create", {"policies": ["admin"]})
    return str(msgspec.json.decode(created.body)["auth"]["client_token"])


def _fill(node: Node, token: str, numbers: range, writer: int) -> None:
    with closing(Connection(node, token)) as connection:
        for number in numbers[writer::WRITERS]:
            policies = ["shared", f"team-{number % TEAMS}"]
            if number % 10:
                connection.milliseconds("POST", "identity/entity", {"policies": policies})
                continue
            login = {"role_id": f"id-{number}"}
            role = {**login, "bind_secret_id": False, "token_bound_cidrs": ["127.0.0.0/8"], "token_policies": policies}
            connection.milliseconds("POST", f"auth/approle/role/app-{number}", role)
            connection.milliseconds("POST", "auth/approle/login", login)


def _ask(node: Node, token: str, path: str) -> tuple[float, float]:
    """Return the seconds of an answer, and the most milliseconds for which a request for the node's health waited."""
    with (
        closing(Connection(node, token)) as asker,
        closing(Connection(node, "")) as other,
        ThreadPoolExecutor(1) as thread,
    ):
        longest = 0.0
        began = before = cpu_seconds_of(node)
        answer = thread.submit(asker.milliseconds, "GET", f"sys/access/who?path={path}")
        while not answer.done():
            other.milliseconds("GET", "sys/health")
            now = cpu_seconds_of(node)
            longest, before = max(longest, now - before), now
        answer.result()
    return before - began, longest * 1e3


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    rows: list[Row] = []
    first: dict[str, float] = {}
    with temporary_cluster(ONE_WORKER, size=1) as cluster:
        token, node = _prepare(cluster), cluster.leader()
        for numbers in (range(arguments.count // 10), range(arguments.count // 10, arguments.count)):
            with ThreadPoolExecutor(WRITERS) as threads:
                list(threads.map(partial(_fill, node, cluster.token, numbers), range(WRITERS)))
            for share, path in PATHS.items():
                node.end(signal.SIGTERM)
                cluster.restart(node)
                cluster.wait("an active node", node.is_active)
                for record in ("identity/entity/id?list=true&limit=1", "auth/approle/role/app-0", "secret/config"):
                    cluster.request("GET", record)  # This imports the engines.
                seconds, longest_ms = _ask(node, token, path)
                say(f"{numbers.stop} entities, {share}: {seconds:.2f} s, {longest_ms:.0f} ms")
                rows.append((numbers.stop, share, seconds, seconds / first.setdefault(share, seconds), longest_ms))
    return {"tables": [Table(("entities", "holders", "CPU, s", "ratio", "longest step, ms"), rows)]}


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.access", __doc__)
    parser.add_argument("--count", type=int, default=50_000, help="entities; the first round has a tenth (50000)")
    results.run("access", parser.parse_args(), _measure, ONE_WORKER.workers)


if __name__ == "__main__":
    main()
