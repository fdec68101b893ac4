"""`make bench NAME=… ARGS=…`: run a benchmark by its name, with the programs that it needs.

A run without arguments is recorded in bench/results/. A run with arguments needs `--record` for that.
"""

import os
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from tests.support.programs import Missing, path_with


class Benchmark(NamedTuple):
    """Commands of `python -m`, and the programs that they expect on the PATH.

    Attributes:
        flags: the flag that takes the value of each variable of make.
    """

    summary: str
    commands: Sequence[str]
    programs: Sequence[str] = ("wrk",)
    flags: Mapping[str, str] = {}
    is_recorded: bool = True


_PEERS: Final = ("wrk", "vault")
_PROGRAMS_BY_ARGUMENT: Final = {"--peer": _PEERS, "kubernetes": ("kube-apiserver",)}
_SOME: Final = {"FIGURES": "--operations"}
_GROWTH: Final = (
    "bench --growth secrets=1000,10000,100000,1000000 connections=1,4,16,64,256,1024 nodes=1,3,5 "
    "values=100,1000,10000,65536 leases=100,10000,100000,1000000"
)
_ENGINES: Final = (
    "bench.logins",
    "bench.certificates",
    "bench.certificate_store --sizes 1000000",
    "bench.signatures --rounds 3",
    "bench.accounts --expiring 10000 --leases 1000000",
)
BENCHMARKS: Final = {
    "": Benchmark("each layer and each operation", ["bench", "bench --large"], is_recorded=False),
    "check": Benchmark("fails if a layer has become slower", ["bench.check"], (), is_recorded=False),
    "archiving": Benchmark(
        "fails if an archive slows down writes, or replays slowly", ["bench.archiving"], ("wrk", "weed")
    ),
    "replication": Benchmark(
        "fails if a secondary lags, or its promotion grows with the data", ["bench.replication"], ("wrk", "weed")
    ),
    "polling": Benchmark(
        "fails if an idle primary and its secondary ask their bucket too often, or react slowly",
        ["bench.polling"],
        ("weed",),
        is_recorded=False,
    ),
    "page": Benchmark(
        "all figures of the performance page and the README",
        ["bench.pages"],
        (*_PEERS, "kube-apiserver"),
        is_recorded=False,
    ),
    "latency": Benchmark(
        "the latency at quiet and ordinary rates, beside Vault and OpenBao", ["bench.fleet.latency"], ("vault",), _SOME
    ),
    "fleet": Benchmark(
        "500 applications with TLS and audit, beside Vault and OpenBao", ["bench.fleet"], ("vault", "kube-apiserver")
    ),
    "sweep": Benchmark(
        "the CPU time of about 40 operations, beside both; the ceilings of a cluster", ["bench.sweep"], ("vault",)
    ),
    "variants": Benchmark(
        "the fleet's CPU at other sizes, in namespaces, and while rights change", ["bench.fleet.variants"], ()
    ),
    "audit-search": Benchmark(
        "a search of 1 GB of audit logs, beside jq and beside the fleet",
        ["bench.fleet.audit_search"],
        ("jq",),
        is_recorded=False,
    ),
    "headline": Benchmark("single operations, beside both", ["bench.comparisons.headline"], _PEERS, _SOME),
    "distance": Benchmark(
        "the same with 1 ms between the nodes", ["bench.comparisons.distance"], (*_PEERS, "ip"), _SOME
    ),
    "peer": Benchmark("other requests and restarts, beside both", ["bench --peer", "bench --peer --large"], _PEERS),
    "stores": Benchmark("PostgreSQL and etcd, beside Vault; the start of new nodes", ["bench.stores"], _PEERS),
    "standby": Benchmark("each node's CPU for writes through a standby", ["bench.comparisons.standby"], flags=_SOME),
    "idle": Benchmark("a node's start, idle memory and idle CPU", ["bench.idle"], ()),
    "status": Benchmark("`status -cluster` with many leases, and idle CPU", ["bench.status"], ()),
    "failover": Benchmark("each way to lose the leader", ["bench.failover"], (), {"ROUNDS": "--rounds"}),
    "engines": Benchmark("logins, certificates, signatures and database credentials", _ENGINES),
    "confirming": Benchmark("reads with and without `confirm_reads`", ["bench.confirming"], is_recorded=False),
    "workers": Benchmark("1 to 16 workers", ["bench.workers"]),
    "growth": Benchmark("more secrets, connections, nodes, bytes and leases", [_GROWTH], flags={"GROWTH": "--growth"}),
    "bounds": Benchmark(
        "fails if a report's stall, a page's cost or a read's instructions grow",
        ["bench.bounds"],
        (),
        {"FIGURES": "--figures"},
    ),
    "revocations": Benchmark(
        "fails if revoking many leased certificates stalls the node", ["bench.revocations"], (), is_recorded=False
    ),
    "stress": Benchmark("large data sets; needs 20 minutes and 15 GB of disk", ["bench --stress"]),
    "barrier": Benchmark("the barrier beside bare AES-GCM, and each layer above it", ["bench.barrier"]),
    "namespaces": Benchmark("one namespace beside many", ["bench.namespaces"]),
    "access": Benchmark("`access who` with 5,000 and 50,000 entities", ["bench.access"], ()),
    "grants": Benchmark("fails if grants, Members or reads grow too fast with many grants", ["bench.grants"], ()),
    "dry-runs": Benchmark("the time and memory of the most expensive dry runs of a policy", ["bench.dry_runs"], ()),
    "search": Benchmark("search in 100,000 secrets", ["bench.search"]),
    "lists": Benchmark("pages of a large and a small folder", ["bench.comparisons.lists"]),
    "import": Benchmark("the import of 100,000 secrets and tokens", ["bench.importing"]),
    "agent": Benchmark("the agent's memory, beside OpenBao's", ["bench.agent"], ()),
    "commands": Benchmark("`run` beside `kv get`; the growth of `kv copy`", ["bench.comparisons.commands"], ()),
    "client": Benchmark("fails if conclave.pyz takes more CPU than `bao`", ["bench.comparisons.client"], ()),
    "signer": Benchmark("Kubernetes' token requests with the signer", ["bench.signer"], ("wrk", "kube-apiserver")),
    "operator": Benchmark(
        "Vault Secrets Operator with 1,000 Secrets",
        ["bench.comparisons.secrets_operator"],
        ("vault", "kube-apiserver", "haproxy"),
    ),
    "events": Benchmark("events, read times and the audit chain", ["bench.observing"], flags={"FIGURES": "--figures"}),
    "rotation": Benchmark(
        "fails if replacing all keys slows down the fleet, or grows too fast", ["bench.rotation"], ()
    ),
    "integrity": Benchmark("fails if the checks of the state slow down writes", ["bench.integrity"]),
}
ALIASES: Final = {"goals": "headline", "floors": "barrier"}
"""Names of released targets."""


def main(words: Sequence[str]) -> int:
    """Run the benchmark that the first word names; return the exit code."""
    name, *arguments = words if words and not words[0].startswith("-") else ["", *words]
    benchmark = BENCHMARKS.get(ALIASES.get(name, name))
    if benchmark is None:
        print("make bench NAME=… ARGS=…, with one of these names:")
        for known, each in BENCHMARKS.items():
            print(f"  {known or '(none)':12} {each.summary}", *(f"({variable})" for variable in each.flags))
        return 0 if name == "help" else 2
    commands = commands_of(benchmark, arguments, os.environ)
    if arguments and not name:  # The arguments choose what to measure.
        del commands[1:]
    if "--help" not in arguments:
        more = [program for word in arguments for program in _PROGRAMS_BY_ARGUMENT.get(word, ())]
        _provide([*benchmark.programs, *more], commands[0])
    for command in commands:
        if status := subprocess.call([sys.executable, "-m", *command]):
            return status
    return 0


def commands_of(benchmark: Benchmark, arguments: Sequence[str], environment: Mapping[str, str]) -> list[list[str]]:
    """Return the words after `python -m` of each command."""
    given = {name: environment[name].split() for name in benchmark.flags if environment.get(name)}
    words = [word for name, values in given.items() for word in (benchmark.flags[name], *values)]
    if benchmark.is_recorded and not arguments and "FIGURES" not in given:
        words.append("--record")
    return [[*shlex.split(command), *words, *arguments] for command in benchmark.commands]


def _provide(programs: Sequence[str], command: Sequence[str]) -> None:
    """Put the programs on the PATH, and install py-spy if the command draws a flame graph."""
    try:
        os.environ["PATH"] = path_with(*programs)
    except Missing as error:
        raise SystemExit(str(error)) from None
    if any(word.startswith("--flame") for word in command) and not Path(sys.executable).with_name("py-spy").exists():
        subprocess.run(["scripts/install", "", ".venv", "bench"], check=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
