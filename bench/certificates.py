"""`python -m bench.certificates`: certificates per second on three nodes, beside OpenBao in the same run.

* **Rates**: `issue` with a new P-256 key, and `sign` for a given RSA-2048 key. Certificates are stored.
* **Reads**: the p99 of kv reads on the leader while 16 clients issue certificates, beside the same reads alone.

`bench/certificate_store.py` measures a mount with many certificates.
"""

import argparse
import json
import tempfile
import time
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.asymmetric import rsa
from msgspec import Struct

from bench import load
from bench.load import Target, Way
from bench.nodes import ALL_CORES, OPENBAO, Cluster, Program
from bench.preparing import enable
from tests.engines.pki.world import csr

BASE_PORT: Final = 24_600
CLIENTS: Final = 16
ISSUE: Final = "issue ec-p256"
SIGN: Final = "sign rsa-2048"
GOALS: Final = {ISSUE: 3, SIGN: 2}
"""Multiples of OpenBao's rate."""


class Figures(Struct):
    """The results of one program."""

    rates: dict[str, float] = {}
    cpu_microseconds: dict[str, float] = {}  # of all nodes together, per certificate
    quiet_p99_ms: float = 0.0
    busy_p99_ms: float = 0.0
    rate_beside_reads: float = 0.0


def measure(program: Program, issuer_type: str, way: Way) -> Figures:
    """Start a cluster, and measure it."""
    request = csr("CN=www.example.com", key=rsa.generate_private_key(65537, 2048))
    targets = {
        ISSUE: Target("POST", "pki/issue/ec", json.dumps({"common_name": "www.example.com"})),
        SIGN: Target("POST", "pki/sign/rsa", json.dumps({"csr": request})),
    }
    figures, reads = Figures(), [Target("GET", "secret/data/ready")]
    with (
        tempfile.TemporaryDirectory(prefix="conclave-bench-") as folder,
        Cluster(program, Path(folder), base_port=BASE_PORT) as cluster,
    ):
        _configure(cluster, issuer_type)
        address, token, reading = cluster.leader.address, cluster.root_token, Way(CLIENTS, way.seconds)
        figures.quiet_p99_ms = load.run(address, reads, reading, token=token).p99_ms
        for name, target in targets.items():
            before = cluster.usage().cpu_seconds
            result = load.run(address, [target], way, token=token)
            figures.rates[name] = result.rate
            figures.cpu_microseconds[name] = (cluster.usage().cpu_seconds - before) / result.requests * 1e6
        # The readers connect first, as they did for the quiet figure; otherwise their p99 includes the wait for accept.
        with load.running(address, reads, Way(CLIENTS, way.seconds + 10), token=token) as readers:
            time.sleep(0.05)
            figures.rate_beside_reads = load.run(address, [targets[ISSUE]], reading, token=token).rate
            figures.busy_p99_ms = readers.end().p99_ms
    return figures


def _configure(cluster: Cluster, issuer_type: str) -> None:
    enable(cluster)
    cluster.request("POST", "sys/mounts/pki", {"type": "pki"})
    cluster.request("POST", "pki/root/generate/internal", {"common_name": "Bench", "key_type": issuer_type})
    for key_type in ("ec", "rsa"):
        role = {"allowed_domains": "example.com", "allow_subdomains": True, "key_type": key_type, "ttl": "1h"}
        cluster.request("POST", f"pki/roles/{key_type}", role)


def main() -> None:
    """Measure both programs, and print the comparison."""
    parser = argparse.ArgumentParser(prog="python -m bench.certificates", description="Measure the pki engine.")
    parser.add_argument("--seconds", type=int, default=5, help="duration of each load (5)")
    parser.add_argument("--connections", type=int, default=64, help="clients for the rates (64)")
    parser.add_argument(
        "--issuer", choices=("ec", "rsa"), default="ec", help="the issuer's key: P-256 or RSA-2048 (ec)"
    )
    chosen = parser.parse_args()
    ours, theirs = (
        measure(each, chosen.issuer, Way(chosen.connections, chosen.seconds)) for each in (ALL_CORES, OPENBAO)
    )
    for name, goal in GOALS.items():
        print(
            f"{name}, {chosen.issuer} issuer: {ours.rates[name]:.0f} a second, OpenBao {theirs.rates[name]:.0f}: "
            f"{ours.rates[name] / theirs.rates[name]:.1f} times (goal: {goal}); "
            f"{ours.cpu_microseconds[name]:.0f} µs of processor time each, OpenBao {theirs.cpu_microseconds[name]:.0f}"
        )
    for program, each in ((ALL_CORES, ours), (OPENBAO, theirs)):
        print(
            f"{program.name}: p99 of reads {each.busy_p99_ms:.1f} ms while {CLIENTS} clients issue "
            f"{each.rate_beside_reads:.0f} a second, {each.quiet_p99_ms:.1f} ms alone: "
            f"{each.busy_p99_ms / each.quiet_p99_ms:.1f} times (goal: below 3)"
        )


if __name__ == "__main__":
    main()
