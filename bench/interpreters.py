"""Compares installations of Conclave, such as one per version of Python, by a node's processor time per request.

Each installation runs a cluster of one node, with its data on disk. They alternate for each request in each round.

    make install PYTHON=python3.15 VENV=build/3.15
    .venv/bin/python -m bench.interpreters .venv build/3.15
"""

import argparse
import base64
import contextlib
import json
import statistics
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from bench.harness import load, preparing
from bench.harness.clusters import Cluster, Program
from bench.harness.load import LoadOptions, Target

CONNECTIONS: Final = 64
SECRETS: Final = 100
_PLAINTEXT: Final = base64.b64encode(preparing.VALUE.encode()).decode()
REQUESTS: Final = {
    "kv read": Target("GET", "secret/data/read/{n}", count=SECRETS),
    "transit encrypt": Target("POST", "transit/encrypt/bench", json.dumps({"plaintext": _PLAINTEXT})),
    "kv write": Target("POST", "secret/data/written/{n}", preparing.WRITE_BODY, count=SECRETS),
    "token creation": Target("POST", "auth/token/create", json.dumps({"ttl": "1h"})),
}

Rounds = Mapping[str, Sequence[float]]
"""For each request, the microseconds of processor time in each round."""


def _prepare(cluster: Cluster) -> str:
    """Create mounts and secrets; return a token with a policy for the requests."""
    preparing.enable(cluster)
    cluster.request("POST", "sys/mounts/transit", {"type": "transit"})
    cluster.request("POST", "transit/keys/bench", {})
    for number in range(SECRETS):
        cluster.request("POST", f"secret/data/read/{number}", preparing.WRITE_BODY.encode())
    rules = {each.path.format(n="*"): {"capabilities": ["create", "read", "update"]} for each in REQUESTS.values()}
    cluster.request("PUT", "sys/policies/acl/bench", {"policy": json.dumps({"path": rules})})
    return str(cluster.request("POST", "auth/token/create", {"policies": ["bench"]}).json()["auth"]["client_token"])


def _measure(clusters: Sequence[Cluster], rounds: int, seconds: int) -> Sequence[Rounds]:
    results: list[dict[str, list[float]]] = [{name: [] for name in REQUESTS} for _ in clusters]
    order = [(cluster, _prepare(cluster), result) for cluster, result in zip(clusters, results, strict=True)]
    # Reads come first, so that they do not pay for flushing earlier writes.
    for name, target in REQUESTS.items():
        for _ in range(rounds):
            for cluster, token, result in order:
                before = cluster.usage().cpu_seconds
                done = load.run(cluster.leader().address, [target], LoadOptions(CONNECTIONS, seconds), token=token)
                result[name].append((cluster.usage().cpu_seconds - before) / done.requests * 1e6)
            order.append(order.pop(0))
    return results


def table(names: Sequence[str], results: Sequence[Rounds]) -> str:
    """Return a Markdown table of median times, and of speeds relative to the first installation in the same round."""
    first = results[0]
    rows = [["µs of CPU (speed)", *first, "mean speed"], ["---"] * (len(first) + 2)]
    for name, result in zip(names, results, strict=True):
        speeds = {
            request: statistics.median(base / own for base, own in zip(first[request], times, strict=True))
            for request, times in result.items()
        }
        cells = [f"{statistics.median(result[request]):.1f} ({speed:.2f})" for request, speed in speeds.items()]
        rows.append([name, *cells, f"{statistics.geometric_mean(speeds.values()):.2f}"])
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def _program(environment: str) -> Program:
    command = Path(environment, "bin", "conclave").absolute()
    if not command.exists():
        raise argparse.ArgumentTypeError(f"{command} is missing; run: make install PYTHON=… VENV={environment}")
    return Program(environment, (str(command),))


def main() -> None:
    """Measure, and print a table."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.interpreters", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("programs", nargs="+", type=_program, metavar="VENV", help="an environment with Conclave")
    parser.add_argument("--seconds", type=int, default=1, help="duration of each load (1)")
    parser.add_argument("--rounds", type=int, default=3, help="rounds (3)")
    chosen = parser.parse_args()
    if min(chosen.seconds, chosen.rounds) < 1:
        parser.error("--seconds and --rounds must be at least 1")
    with tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory, contextlib.ExitStack() as stack:
        clusters = [
            Cluster(program, Path(directory, str(number)), size=1) for number, program in enumerate(chosen.programs)
        ]
        results = _measure([stack.enter_context(cluster) for cluster in clusters], chosen.rounds, chosen.seconds)
    print(table([program.name for program in chosen.programs], results))


if __name__ == "__main__":
    main()
