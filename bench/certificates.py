"""`python -m bench.certificates`: certificates per second on three nodes, beside OpenBao in alternating rounds.

* **Rates**: `issue` with a new P-256 key, and `sign` for a given RSA-2048 key. Certificates are stored. Each is measured with
  the root token and with a token that has a policy, because OpenBao is much faster for the root token. Each round has
  both tokens, so that neither gets the cold caches of new nodes.
* **Upper bound**: `issue` under a role with `no_store`, so without replication, while OpenBao still stores.
* **Reads**: the p99 of kv reads on the leader while 16 clients issue certificates, beside the same reads alone.

`bench/certificate_store.py` measures a mount with many certificates.
"""

import argparse
import json
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric import rsa
from msgspec import structs

from bench.harness import load
from bench.harness.load import Target, Way
from bench.harness.nodes import ALL_CORES, BESIDE_PORTS_LATER, OPENBAO, Cluster
from bench.harness.preparing import enable
from bench.suite.operations import SETTLE_SECONDS
from tests.engines.pki.world import csr

BASE_PORT: Final = 24_600
CLIENTS: Final = 16
ISSUE: Final = "issue ec-p256"
SIGN: Final = "sign rsa-2048"
ROOT: Final = "root token"


class Subject(NamedTuple):
    """A configured cluster, with its tokens by their descriptions."""

    cluster: Cluster
    tokens: dict[str, str]


def _pace(subject: Subject, target: Target, kind: str, way: Way) -> tuple[float, float]:
    """Return certificates per second, and the microseconds of all nodes' processors for each."""
    cluster = subject.cluster
    before = cluster.usage().cpu_seconds
    result = load.run(cluster.leader.address, [target], way, token=subject.tokens[kind])
    time.sleep(SETTLE_SECONDS)  # the last flush must not disturb the other program
    return result.rate, (cluster.usage().cpu_seconds - before) / result.requests * 1e6


def _reads(cluster: Cluster, issue: Target, seconds: int) -> tuple[float, float, float]:
    """Return the p99 of reads beside issuing and alone, in milliseconds, and the rate of that issuing."""
    reads = [Target("GET", "secret/data/ready")]
    address, token, way = cluster.leader.address, cluster.root_token, Way(CLIENTS, seconds)
    quiet_ms = load.run(address, reads, way, token=token).p99_ms
    # The readers connect first, as they did for the quiet figure; otherwise their p99 includes the wait for accept.
    with load.running(address, reads, Way(CLIENTS, seconds + 10), token=token) as readers:
        time.sleep(0.05)
        rate = load.run(address, [issue], way, token=token).rate
        busy_ms = readers.end().p99_ms
    time.sleep(SETTLE_SECONDS)  # the last flush must not disturb the other program
    return busy_ms, quiet_ms, rate


def _medians(rounds: Sequence[Sequence[Sequence[float]]]) -> list[list[float]]:
    """Return the median of each figure, for each program."""
    return [list(map(median, zip(*own, strict=True))) for own in zip(*rounds, strict=True)]


def _print_upper_bound(subjects: Sequence[Subject], stored: Target, way: Way, rounds: int) -> None:
    pairs = list(zip(subjects, (structs.replace(stored, path="pki/issue/unstored"), stored), strict=True))
    paces = [[_pace(each, target, ROOT, way) for each, target in pairs] for _ in range(rounds)]
    (rate, microseconds), (peer_rate, _) = _medians(paces)
    print(
        f"{ISSUE} with no_store, {ROOT}: {rate:.0f} a second, OpenBao with storage {peer_rate:.0f}: "
        f"{rate / peer_rate:.2f} times; {microseconds:.0f} µs of processor time each"
    )


def _compare(subjects: Sequence[Subject], way: Way, rounds: int) -> None:
    request = csr("CN=www.example.com", key=rsa.generate_private_key(65537, 2048))
    targets = {
        ISSUE: Target("POST", "pki/issue/ec", json.dumps({"common_name": "www.example.com"})),
        SIGN: Target("POST", "pki/sign/rsa", json.dumps({"csr": request})),
    }
    for name, target in targets.items():
        kinds = list(subjects[0].tokens)
        paces = [[[_pace(each, target, kind, way) for each in subjects] for kind in kinds] for _ in range(rounds)]
        for kind, own in zip(kinds, zip(*paces, strict=True), strict=True):
            (rate, microseconds), (peer_rate, peer_microseconds) = _medians(own)
            ratios = [ours[0] / theirs[0] for ours, theirs in own]
            print(
                f"{name}, {kind}: {rate:.0f} a second, OpenBao {peer_rate:.0f}: {rate / peer_rate:.2f} times "
                f"(rounds: {min(ratios):.2f} to {max(ratios):.2f}); "
                f"{microseconds:.0f} µs of processor time each, OpenBao {peer_microseconds:.0f}"
            )
    _print_upper_bound(subjects, targets[ISSUE], way, rounds)
    reads = [[_reads(each.cluster, targets[ISSUE], way.seconds) for each in subjects] for _ in range(rounds)]
    for each, (busy_ms, quiet_ms, rate) in zip(subjects, _medians(reads), strict=True):
        print(
            f"{each.cluster.program.name}: p99 of reads {busy_ms:.1f} ms while {CLIENTS} clients issue {rate:.0f} a second, "
            f"{quiet_ms:.1f} ms alone: {busy_ms / quiet_ms:.2f} times"
        )


def _configure(cluster: Cluster, issuer_type: str) -> Subject:
    enable(cluster)
    cluster.request("POST", "sys/mounts/pki", {"type": "pki"})
    cluster.request("POST", "pki/root/generate/internal", {"common_name": "Bench", "key_type": issuer_type})
    role = {"allowed_domains": "example.com", "allow_subdomains": True, "key_type": "ec", "ttl": "1h"}
    cluster.request("POST", "pki/roles/ec", role)
    cluster.request("POST", "pki/roles/rsa", role | {"key_type": "rsa"})
    cluster.request("POST", "pki/roles/unstored", role | {"no_store": True})
    policy = "\n".join(f'path "pki/{verb}/*" {{ capabilities = ["update"] }}' for verb in ("issue", "sign"))
    cluster.request("PUT", "sys/policies/acl/bench", {"policy": policy})
    auth = cluster.request("POST", "auth/token/create", {"policies": ["bench"], "ttl": "2h"}).json()["auth"]
    return Subject(cluster, {ROOT: cluster.root_token, "token with a policy": auth["client_token"]})


def main() -> None:
    """Measure both programs, and print the comparison."""
    parser = argparse.ArgumentParser(prog="python -m bench.certificates", description="Measure the pki engine.")
    parser.add_argument("--seconds", type=int, default=3, help="duration of each load (3)")
    parser.add_argument("--rounds", type=int, default=3, help="measurements, of which the median counts (3)")
    parser.add_argument("--connections", type=int, default=64, help="clients for the rates (64)")
    parser.add_argument(
        "--issuer", choices=("ec", "rsa"), default="ec", help="the issuer's key: P-256 or RSA-2048 (ec)"
    )
    chosen = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory,
        Cluster(ALL_CORES, Path(directory, "own"), base_port=BASE_PORT) as own,
        Cluster(OPENBAO, Path(directory, "peer"), base_port=BASE_PORT + BESIDE_PORTS_LATER) as peer,
    ):
        subjects = [_configure(cluster, chosen.issuer) for cluster in (own, peer)]
        _compare(subjects, Way(chosen.connections, chosen.seconds), chosen.rounds)


if __name__ == "__main__":
    main()
