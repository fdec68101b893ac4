"""Signatures, encryptions and SSH certificates per second, beside OpenBao in the same run.

Each server runs as a cluster of three nodes, and they alternate. Every operation is measured twice: with all clients at the
leader, and with the clients spread over all nodes, as a load balancer does. The processor time is that of all three nodes.
"""

import argparse
import json
import statistics
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from bench.harness import load
from bench.harness.clusters import DEFAULT, OPENBAO, Cluster, temporary_cluster
from bench.harness.load import LoadOptions, Target
from bench.harness.preparing import until_done
from bench.reporting import results
from bench.reporting.tables import Row, Table, compared
from conclave.engines.ssh.keys import public_line

CLIENTS: Final = 48
SIGNING_KEYS: Final = ("ed25519", "ecdsa-p256", "rsa-2048")
SSH_ISSUERS: Final = {"ed25519": {"key_type": "ed25519"}, "rsa-4096": {"key_type": "rsa", "key_bits": 4096}}
_USER_KEY: Final = json.dumps({"public_key": public_line(Ed25519PrivateKey.generate())})
OPERATIONS: Final = {
    "transit encrypt aes256-gcm96": Target("PUT", "transit/encrypt/aes256-gcm96", '{"plaintext":"aGVsbG8="}'),
    **{f"transit sign {kind}": Target("PUT", f"transit/sign/{kind}", '{"input":"aGVsbG8="}') for kind in SIGNING_KEYS},
    **{f"ssh sign {kind}": Target("PUT", f"ssh/sign/{kind}", _USER_KEY) for kind in SSH_ISSUERS},
}


class Figures(NamedTuple):
    """Requests per second, and processor time per request."""

    rate: float
    cpu_microseconds: float


def _prepare(cluster: Cluster) -> None:
    for engine in ("transit", "ssh"):
        cluster.request("POST", f"sys/mounts/{engine}", {"type": engine})
    for kind in ("aes256-gcm96", *SIGNING_KEYS):
        until_done(cluster, "POST", f"transit/keys/{kind}", {"type": kind})
    role = {"key_type": "ca", "allow_user_certificates": True, "allowed_users": "deploy", "default_user": "deploy"}
    for kind, fields in SSH_ISSUERS.items():
        until_done(cluster, "POST", f"ssh/issuers/import/{kind}", fields)
        cluster.request(
            "POST", f"ssh/roles/{kind}", role | {"issuer_ref": kind, "default_extensions": {"permit-pty": ""}}
        )
    for target in OPERATIONS.values():
        cluster.wait(f"{target.path} on all nodes", partial(_is_served, cluster, target))


def _is_served(cluster: Cluster, target: Target) -> bool:
    fields = json.loads(target.body)
    return all(node.exchange("PUT", target.path, fields, token=cluster.token).status == 200 for node in cluster.nodes)


def _run_round(cluster: Cluster, target: Target, seconds: int, *, is_spread: bool) -> Figures:
    nodes = cluster.nodes if is_spread else [cluster.leader()]
    options = LoadOptions(CLIENTS // len(nodes), seconds)
    before = cluster.usage().cpu_seconds
    with ExitStack() as stack:
        started = [
            stack.enter_context(load.running(node.address, [target], options, token=cluster.token)) for node in nodes
        ]
        loads = [each.wait(seconds + 60) for each in started]
    used = cluster.usage().cpu_seconds - before
    _is_served(cluster, target)  # waits behind abandoned requests, which would slow down the next round
    return Figures(sum(each.rate for each in loads), used * 1e6 / sum(each.requests for each in loads))


def _median(rounds: Sequence[Figures]) -> Figures:
    return Figures(*map(statistics.median, zip(*rounds, strict=True)))


def _cells(clusters: Sequence[Cluster], target: Target, arguments: argparse.Namespace, *, is_spread: bool) -> Row:
    rounds = [
        [_run_round(each, target, arguments.seconds, is_spread=is_spread) for each in clusters]
        for _ in range(arguments.rounds)
    ]
    own, peer = map(_median, zip(*rounds, strict=True))
    cells = compared(own.rate, peer.rate)
    return cells if is_spread else (*cells, own.cpu_microseconds)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with (
        temporary_cluster(DEFAULT) as own,
        temporary_cluster(OPENBAO) as peer,
    ):
        _prepare(own)
        _prepare(peer)
        cells = partial(_cells, (own, peer), arguments=arguments)
        rows = [
            (name, *cells(target, is_spread=False), *cells(target, is_spread=True))
            for name, target in OPERATIONS.items()
            if arguments.only in name
        ]
    heads = (
        "operation",
        "at the leader, per s",
        "OpenBao",
        "ratio",
        "CPU, µs",
        "at all nodes, per s",
        "OpenBao",
        "ratio",
    )
    return {"tables": [Table(heads, rows)]}


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.signatures", __doc__)
    parser.add_argument("--seconds", type=int, default=2, help="length of each measurement (2)")
    parser.add_argument("--rounds", type=int, default=1, help="measurements, of which the median counts (1)")
    parser.add_argument("--only", default="", help="only operations whose name contains this")
    results.run("signatures", parser.parse_args(), _measure, DEFAULT.workers)


if __name__ == "__main__":
    main()
