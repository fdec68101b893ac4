"""Measures the most expensive dry runs of a policy. Each must be answered or rejected within a second and 100 MB.

The time is the node's CPU time, and the memory is the growth of its peak. The node restarts before each dry run.
"""

import argparse
import re
import signal
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from bench.harness.clusters import ONE_WORKER, Cluster, temporary_cluster
from bench.harness.processes import cpu_seconds_of
from bench.reporting import results
from bench.reporting.tables import Row, Table
from bench.search import Connection
from tests.support.harness import Node

SECONDS_MAX: Final = 1.0
MEGABYTES_MAX: Final = 100
HOLDERS: Final = 200


class Case(NamedTuple):
    """A stored policy and its new text."""

    stored: str
    new: str
    has_many_holders: bool = False


def _rules(paths: Iterable[str], capability: str = "read") -> str:
    return "".join(f'path "{path}" {{\n  capabilities = ["{capability}"]\n}}\n' for path in paths)


def _lines(count: int, mark: str) -> str:
    """Return comments that repeat just too rarely for `difflib` to ignore them, between others that differ."""
    return "".join(f"# {number % 120}\n" if number % 2 else f"# {mark}{number}\n" for number in range(count))


def _wildcards(count: int) -> list[str]:
    return ["/".join("+" if number >> bit & 1 else "a" for bit in range(12)) + "/*" for number in range(count)]


_OWN: Final = "secret/data/{{identity.entity.name}}"
_COLUMNS: Final = _rules(f"x/+/b{number}/*" for number in range(1000))
CASES: Final = {
    "a rule of 16,000 segments": Case("#", _rules(["z/+" + "/a" * 16_000, "b/*"])),
    "a rule of 40,000 segments": Case("#", _rules(["z/+" + "/a" * 40_000, "b/*"])),
    "a rule of 400,000 segments": Case("#", _rules(["z/+" + "/a" * 400_000, "b/*"])),
    "a segment of 800 kB": Case("#", _rules(["z/+" + "/a" * 29, "b" * 800_000 + "*"])),
    "a difference of 4,000 lines": Case(_lines(4000, "a"), _lines(4000, "b")),
    "a difference of 10,000 lines": Case(_lines(10_000, "a"), _lines(10_000, "b")),
    "1,000 rules times 1,000": Case(_COLUMNS, _COLUMNS + _rules((f"x/a{it}/*" for it in range(1000)), "deny")),
    "2,000 rules with 12 wildcards": Case("#", _rules(_wildcards(2000))),
    "20,000 new rules": Case("#", _rules(f"{number}/*" for number in range(20_000))),
    "many holders, 12,000 templates": Case(
        "#", _rules(f"{{{{identity.entity.id}}}}/{it}/*" for it in range(12_000)), has_many_holders=True
    ),
    "many holders, 500 templates": Case("#", _rules(f"{_OWN}/{it}/*" for it in range(500)), has_many_holders=True),
    "many holders, a usual change": Case(_rules([f"{_OWN}/*"]), _rules([f"{_OWN}/a/*"]), has_many_holders=True),
    "500 usual new rules": Case("#", _rules(f"secret/data/app-{number}/*" for number in range(500))),
}


def _peak_megabytes(node: Node) -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{node.pids()[0]}/status").read_text())[0]) / 1e3


def _try(cluster: Cluster, node: Node, case: Case) -> tuple[float, float, str]:
    name = "many" if case.has_many_holders else "one"
    cluster.request("POST", f"sys/policies/acl/{name}", {"policy": case.stored})
    node.end(signal.SIGTERM)
    cluster.restart(node)
    cluster.wait("an active node", node.is_active)
    cluster.request("POST", "sys/policies/dry-run", {"name": "none", "policy": _rules(["a"])})  # for the imports
    seconds, megabytes = cpu_seconds_of(node), _peak_megabytes(node)
    response = cluster.request("POST", "sys/policies/dry-run", {"name": name, "policy": case.new})
    seconds, megabytes = cpu_seconds_of(node) - seconds, _peak_megabytes(node) - megabytes
    answer = msgspec.json.decode(response.body)["data"]
    is_partial = any("not checked" in each for each in answer["incomplete"])
    return seconds, megabytes, f"{len(answer['changes'])} changes{', others not checked' * is_partial}"


def _measure(_arguments: argparse.Namespace) -> dict[str, Any]:
    with temporary_cluster(ONE_WORKER, size=1) as cluster:
        node = cluster.leader()
        cluster.request("POST", "sys/mounts/secret", {"type": "kv-v2"})
        with closing(Connection(node, cluster.token)) as connection:
            for policy in ("one", *["many"] * HOLDERS):
                connection.milliseconds("POST", "identity/entity", {"policies": [policy]})
        found = {title: _try(cluster, node, case) for title, case in CASES.items()}
    rows: list[Row] = [(title, *figures) for title, figures in found.items()]
    failed = [title for title, (seconds, peak, _) in found.items() if seconds > SECONDS_MAX or peak > MEGABYTES_MAX]
    return {"tables": [Table(("dry run", "CPU, s", "memory, MB", "answer"), rows)], "failed": failed}


def main() -> None:
    """Run the benchmark, and fail if a dry run exceeds a limit."""
    arguments = results.new_parser("bench.dry_runs", __doc__).parse_args()
    if failed := results.run("dry-runs", arguments, _measure, ONE_WORKER.workers).figures["failed"]:
        raise SystemExit(f"more than {SECONDS_MAX} s or {MEGABYTES_MAX} MB: {'; '.join(failed)}")


if __name__ == "__main__":
    main()
