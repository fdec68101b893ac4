"""`python -m bench.certificates`: certificates per second on three nodes, beside OpenBao in alternating rounds.

* **Rates**: `issue` with a new P-256 key, and `sign` for a given RSA-2048 key. Certificates are stored.
* **Reads**: the p99 of kv reads on the leader while 16 clients issue certificates, beside the same reads alone.

`bench/certificate_store.py` measures a mount with many certificates.
"""

import argparse
import json
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric import rsa

from bench import load
from bench.load import Target, Way
from bench.nodes import ALL_CORES, BESIDE_PORTS_LATER, OPENBAO, Cluster
from bench.operations import SETTLE_SECONDS
from bench.preparing import enable
from tests.engines.pki.world import csr

BASE_PORT: Final = 24_600
ROUNDS: Final = 3
CLIENTS: Final = 16
ISSUE: Final = "issue ec-p256"
SIGN: Final = "sign rsa-2048"
GOALS: Final = {ISSUE: 3, SIGN: 2}
"""Multiples of OpenBao's rate."""


class Figures(NamedTuple):
    """The results of one program; processor time is that of all nodes for one certificate."""

    issue_rate: float
    issue_microseconds: float
    sign_rate: float
    sign_microseconds: float
    quiet_p99_ms: float
    busy_p99_ms: float
    rate_beside_reads: float


def measure(cluster: Cluster, way: Way) -> Figures:
    """Measure one round."""
    request = csr("CN=www.example.com", key=rsa.generate_private_key(65537, 2048))
    issue = Target("POST", "pki/issue/ec", json.dumps({"common_name": "www.example.com"}))
    sign = Target("POST", "pki/sign/rsa", json.dumps({"csr": request}))
    reads = [Target("GET", "secret/data/ready")]
    address, token, reading = cluster.leader.address, cluster.root_token, Way(CLIENTS, way.seconds)
    quiet_p99_ms = load.run(address, reads, reading, token=token).p99_ms
    paces = (*_pace(cluster, issue, way), *_pace(cluster, sign, way))
    # The readers connect first, as they did for the quiet figure; otherwise their p99 includes the wait for accept.
    with load.running(address, reads, Way(CLIENTS, way.seconds + 10), token=token) as readers:
        time.sleep(0.05)
        rate_beside_reads = load.run(address, [issue], reading, token=token).rate
        busy_p99_ms = readers.end().p99_ms
    time.sleep(SETTLE_SECONDS)  # the last flush must not disturb the other program
    return Figures(*paces, quiet_p99_ms, busy_p99_ms, rate_beside_reads)


def _pace(cluster: Cluster, target: Target, way: Way) -> tuple[float, float]:
    before = cluster.usage().cpu_seconds
    result = load.run(cluster.leader.address, [target], way, token=cluster.root_token)
    return result.rate, (cluster.usage().cpu_seconds - before) / result.requests * 1e6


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
    parser.add_argument("--seconds", type=int, default=3, help="duration of each load (3)")
    parser.add_argument("--connections", type=int, default=64, help="clients for the rates (64)")
    parser.add_argument(
        "--issuer", choices=("ec", "rsa"), default="ec", help="the issuer's key: P-256 or RSA-2048 (ec)"
    )
    chosen = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="conclave-bench-") as folder,
        Cluster(ALL_CORES, Path(folder, "own"), base_port=BASE_PORT) as own,
        Cluster(OPENBAO, Path(folder, "peer"), base_port=BASE_PORT + BESIDE_PORTS_LATER) as peer,
    ):
        for cluster in (own, peer):
            _configure(cluster, chosen.issuer)
        way = Way(chosen.connections, chosen.seconds)
        turns = [(measure(own, way), measure(peer, way)) for _ in range(ROUNDS)]
    ours, theirs = (Figures(*map(median, zip(*rounds, strict=True))) for rounds in zip(*turns, strict=True))
    for name, (rate, microseconds), (peer_rate, peer_microseconds) in (
        (ISSUE, ours[:2], theirs[:2]),
        (SIGN, ours[2:4], theirs[2:4]),
    ):
        print(
            f"{name}, {chosen.issuer} issuer: {rate:.0f} a second, OpenBao {peer_rate:.0f}: {rate / peer_rate:.1f} times "
            f"(goal: {GOALS[name]}); {microseconds:.0f} µs of processor time each, OpenBao {peer_microseconds:.0f}"
        )
    for program, each in ((ALL_CORES, ours), (OPENBAO, theirs)):
        print(
            f"{program.name}: p99 of reads {each.busy_p99_ms:.1f} ms while {CLIENTS} clients issue "
            f"{each.rate_beside_reads:.0f} a second, {each.quiet_p99_ms:.1f} ms alone: "
            f"{each.busy_p99_ms / each.quiet_p99_ms:.1f} times (goal: below 3)"
        )


if __name__ == "__main__":
    main()
