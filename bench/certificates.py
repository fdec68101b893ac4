"""Certificates per second on three nodes, beside OpenBao in alternating rounds.

* **Rates**: `issue` with a new P-256 key, and `sign` for a given RSA-2048 key. Certificates are stored. Each is measured with
  the root token and with a token that has a policy, because OpenBao is much faster for the root token. Each round has
  both tokens, so that neither gets the cold caches of new nodes.
* **Upper bound**: `issue` under a role with `no_store`, so without replication.
* **Reads**: the p99 of kv reads on the leader while 16 clients issue certificates, beside the same reads alone.

`--external COMMIT` measures two other rates of `issue`: with the issuer's key in one OpenBao's transit engine, which both
programs use; and with an internal key, beside that commit. Each ratio is the median of the rounds' ratios.
The server that holds the key shares the cores with the clusters.

`bench/certificate_store.py` measures a mount with many certificates.
"""

import argparse
import json
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from statistics import median
from typing import Any, Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric import rsa
from msgspec import structs

from bench.harness import load
from bench.harness.clusters import DEFAULT, OPENBAO, Cluster, at_commit, temporary_cluster, temporary_clusters
from bench.harness.load import LoadOptions, Target
from bench.harness.noise import SETTLE_SECONDS
from bench.harness.preparing import enable
from bench.reporting import results
from bench.reporting.tables import Row, Table, compared
from tests.engines.pki.world import csr

CLIENTS: Final = 16
ISSUE: Final = Target("POST", "pki/issue/ec", json.dumps({"common_name": "www.example.com"}))
ROLE: Final = {"allowed_domains": "example.com", "allow_subdomains": True, "key_type": "ec", "ttl": "1h"}
ROOT: Final = "root token"


class Subject(NamedTuple):
    """A configured cluster, with its tokens by their descriptions."""

    cluster: Cluster
    tokens: dict[str, str]


def _throughput(subject: Subject, target: Target, kind: str, options: LoadOptions) -> tuple[float, float]:
    """Return certificates per second, and the microseconds of all nodes' processors for each."""
    cluster = subject.cluster
    before = cluster.usage().cpu_seconds
    result = load.run(cluster.leader().address, [target], options, token=subject.tokens[kind])
    time.sleep(SETTLE_SECONDS)  # the last flush must not disturb the other program
    return result.rate, (cluster.usage().cpu_seconds - before) / result.requests * 1e6


def _reads(cluster: Cluster, issue: Target, seconds: int) -> tuple[float, float, float]:
    """Return the p99 of reads beside issuing and alone, in milliseconds, and the rate of that issuing."""
    reads = [Target("GET", "secret/data/ready")]
    address, token, options = cluster.leader().address, cluster.token, LoadOptions(CLIENTS, seconds)
    quiet_ms = load.run(address, reads, options, token=token).p99_ms
    # The readers connect first, as they did for the quiet figure; otherwise their p99 includes the wait for accept.
    with load.running(address, reads, LoadOptions(CLIENTS, seconds + 10), token=token) as readers:
        time.sleep(0.05)
        rate = load.run(address, [issue], options, token=token).rate
        busy_ms = readers.end().p99_ms
    time.sleep(SETTLE_SECONDS)  # the last flush must not disturb the other program
    return busy_ms, quiet_ms, rate


def _medians(rounds: Sequence[Sequence[Sequence[float]]]) -> list[list[float]]:
    """Return the median of each figure, for each program."""
    return [list(map(median, zip(*own, strict=True))) for own in zip(*rounds, strict=True)]


def _rates(subjects: Sequence[Subject], options: LoadOptions, rounds: int) -> Table:
    request = csr("CN=www.example.com", key=rsa.generate_private_key(65537, 2048))
    targets = {"issue ec-p256": ISSUE, "sign rsa-2048": Target("POST", "pki/sign/rsa", json.dumps({"csr": request}))}
    rows: list[Row] = []
    for name, target in targets.items():
        kinds = list(subjects[0].tokens)
        taken = [
            [[_throughput(each, target, kind, options) for each in subjects] for kind in kinds] for _ in range(rounds)
        ]
        for kind, own in zip(kinds, zip(*taken, strict=True), strict=True):
            (rate, microseconds), (peer_rate, peer_microseconds) = _medians(own)
            rows.append((f"{name}, {kind}", *compared(rate, peer_rate), microseconds, peer_microseconds))
    unstored = structs.replace(ISSUE, path="pki/issue/unstored")
    ((rate, microseconds),) = _medians([[_throughput(subjects[0], unstored, ROOT, options)] for _ in range(rounds)])
    rows.append((f"issue ec-p256, {ROOT}, `no_store`", rate, None, None, microseconds, None))
    return Table(("operation", "certificates/s", "OpenBao", "ratio", "CPU, µs", "OpenBao"), rows)


def _latencies(subjects: Sequence[Subject], seconds: int, rounds: int) -> Table:
    reads = _medians([[_reads(each.cluster, ISSUE, seconds) for each in subjects] for _ in range(rounds)])
    rows: list[Row] = [(name, *figures) for name, figures in zip(("Conclave", "OpenBao"), reads, strict=True)]
    return Table((f"while {CLIENTS} clients issue", "kv read p99, ms", "without issuing", "certificates/s"), rows)


def _configure(cluster: Cluster, issuer_type: str) -> Subject:
    enable(cluster)
    cluster.request("POST", "sys/mounts/pki", {"type": "pki"})
    cluster.request("POST", "pki/root/generate/internal", {"common_name": "Bench", "key_type": issuer_type})
    cluster.request("POST", "pki/roles/ec", ROLE)
    cluster.request("POST", "pki/roles/rsa", ROLE | {"key_type": "rsa"})
    cluster.request("POST", "pki/roles/unstored", ROLE | {"no_store": True})
    policy = "\n".join(f'path "pki/{verb}/*" {{ capabilities = ["update"] }}' for verb in ("issue", "sign"))
    cluster.request("PUT", "sys/policies/acl/bench", {"policy": policy})
    auth = cluster.request("POST", "auth/token/create", {"policies": ["bench"], "ttl": "2h"}).json()["auth"]
    return Subject(cluster, {ROOT: cluster.token, "token with a policy": auth["client_token"]})


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with (
        temporary_cluster(DEFAULT) as own,
        temporary_cluster(OPENBAO) as peer,
    ):
        subjects = [_configure(cluster, arguments.issuer) for cluster in (own, peer)]
        rates = _rates(subjects, LoadOptions(arguments.connections, arguments.seconds), arguments.rounds)
        return {"tables": [rates, _latencies(subjects, arguments.seconds, arguments.rounds)]}


def _add_external_issuer(cluster: Cluster, holder: Cluster) -> None:
    config = "sys/external-keys/configs/holder"
    cluster.request(
        "POST",
        config,
        {"plugin": "transit", "address": holder.leader().address, "token": holder.token, "mount_path": "transit"},
    )
    cluster.request("POST", f"{config}/keys/ca", {"name": "ca", "version": 1})
    cluster.request("POST", f"{config}/keys/ca/grants/pki")
    root = {"common_name": "External", "issuer_name": "external", "external_key_ref": "holder:ca"}
    cluster.request("POST", "pki/root/generate/kms", root)
    cluster.request("POST", "pki/roles/external", ROLE | {"issuer_ref": "external"})


def _beside(own: Subject, other: Subject, role: str, arguments: argparse.Namespace) -> Row:
    """Return both rates with the root token, and their ratio. The programs take turns at going first."""
    target, options = (
        structs.replace(ISSUE, path=f"pki/issue/{role}"),
        LoadOptions(arguments.connections, arguments.seconds),
    )
    rounds = []
    for number in range(arguments.rounds):
        order = -1 if number % 2 else 1
        ours, theirs = [_throughput(each, target, ROOT, options) for each in (own, other)[::order]][::order]
        rounds.append((*ours, *theirs, ours[0] / theirs[0]))
    rate, microseconds, *others, ratio = map(median, zip(*rounds, strict=True))
    return rate, microseconds, other.cluster.program.name, *others, f"{ratio:.2f}"


def _measure_external(arguments: argparse.Namespace) -> dict[str, Any]:
    with ExitStack() as stack, ThreadPoolExecutor(1) as thread:
        starting = thread.submit(lambda: stack.enter_context(temporary_cluster(OPENBAO, size=1)))
        before = stack.enter_context(at_commit(arguments.external, DEFAULT.workers))
        clusters = stack.enter_context(temporary_clusters([DEFAULT, OPENBAO, before]))
        holder = starting.result()
        holder.request("POST", "sys/mounts/transit", {"type": "transit"})
        holder.request("POST", "transit/keys/ca", {"type": "ecdsa-p256" if arguments.issuer == "ec" else "rsa-2048"})
        own, peer, earlier = (_configure(cluster, arguments.issuer) for cluster in clusters)
        rows: list[Row] = [("internal", *_beside(own, earlier, "ec", arguments))]  # while both mounts are alike
        for each in (own, peer):
            _add_external_issuer(each.cluster, holder)
        rows.append(("in transit", *_beside(own, peer, "external", arguments)))
        return {
            "tables": [
                Table(
                    ("issuer's key", "certificates/s", "CPU, µs", "beside", "certificates/s", "CPU, µs", "ratio"), rows
                )
            ]
        }


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.certificates", __doc__)
    parser.add_argument("--seconds", type=int, default=3, help="duration of each load (3)")
    parser.add_argument("--rounds", type=int, default=3, help="measurements, of which the median counts (3)")
    parser.add_argument("--connections", type=int, default=64, help="clients for the rates (64)")
    parser.add_argument(
        "--issuer", choices=("ec", "rsa"), default="ec", help="the issuer's key: P-256 or RSA-2048 (ec)"
    )
    parser.add_argument("--external", metavar="COMMIT", help="only: an external key, and an internal one beside COMMIT")
    arguments = parser.parse_args()
    name, measure = ("certificates-external", _measure_external) if arguments.external else ("certificates", _measure)
    results.run(name, arguments, measure, DEFAULT.workers)


if __name__ == "__main__":
    main()
