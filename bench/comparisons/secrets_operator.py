"""Vault Secrets Operator with `instantUpdates`: the delay and cost of a change, and its restart beside Vault.

Each server has three nodes with TLS and audit behind HAProxy, and a control plane of its own. An application has ten
Secrets, and its own role and folder. The operator and its CRDs are those of the suite `operators`.
"""

import argparse
import os
import secrets
import shutil
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from bench.harness.clusters import DEFAULT, VAULT, Cluster, temporary_clusters
from bench.reporting import results
from bench.reporting.tables import Row, Table
from tests.e2e.kubernetes.control_plane import ControlPlane
from tests.e2e.operators.balanced import load_balancer
from tests.e2e.operators.kubernetes import (
    NAMESPACE,
    kubernetes_with_crds,
    reviewer_token,
    running_operator,
    watched_secrets,
)
from tests.e2e.operators.test_secrets_operator import COMMAND, RULES

SECRETS_OF_APPLICATION: Final = 10
SECONDS_MAX: Final = 240
IDLE_SECONDS: Final = 10
"""Each stream gets one heartbeat in this time."""
_POLICY: Final = """
path "secret/data/{folder}*" {{
  capabilities          = ["read", "subscribe"]
  subscribe_event_types = ["kv*"]
}}
path "sys/events/subscribe/kv*" {{ capabilities = ["read"] }}
"""


class Setup:
    """A server, a Kubernetes cluster, and the Secrets that the operator keeps."""

    def __init__(self, cluster: Cluster, plane: ControlPlane, versions: dict[str, list[dict[str, str]]]) -> None:
        self.cluster, self.plane, self._versions = cluster, plane, versions
        self._leader = cluster.leader()
        self.names: list[str] = []

    def put(self, path: str, **fields: Any) -> None:
        self.cluster.request("PUT", path, fields, node=self._leader)

    def operator(self) -> AbstractContextManager[object]:
        return running_operator(self.plane, COMMAND, RULES)

    def grow(self, count: int) -> None:
        """Add applications until there are this many Secrets."""
        names = list(self._versions)[len(self.names) : count]
        objects = []
        for application in dict.fromkeys(map(_application_of, names)):
            self.put(f"sys/policies/acl/{application}", policy=_POLICY.format(folder=f"{application}/"))
            bound = {"bound_service_account_names": application, "bound_service_account_namespaces": NAMESPACE}
            self.put(f"auth/kubernetes/role/{application}", policies=application, period="1h", **bound)
            login = {"role": application, "serviceAccount": application}
            auth = {"vaultConnectionRef": "vault", "method": "kubernetes", "mount": "kubernetes", "kubernetes": login}
            objects += [_object("ServiceAccount", application), _object("VaultAuth", application, spec=auth)]
        self.change(names)
        self.plane.apply(*objects, *map(_static_secret, names))
        self.names += names

    def share_events(self, *, is_shared: bool) -> None:
        """Let each application follow all secrets, or only its own."""
        for application in set(map(_application_of, self.names)):
            policy = _POLICY.format(folder="" if is_shared else f"{application}/")
            self.put(f"sys/policies/acl/{application}", policy=policy)

    def change(self, names: Sequence[str]) -> str:
        value = secrets.token_hex()
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda name: self.put(f"secret/data/{_path_of(name)}", data={"password": value}), names))
        return value

    def wait(self, names: Sequence[str], value: str) -> None:
        def has_arrived(name: str) -> bool:
            return bool(versions := self._versions[name]) and versions[-1].get("password") == value

        self.cluster.wait("the Secrets have the value", lambda: all(map(has_arrived, names)), SECONDS_MAX)


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.comparisons.secrets_operator", __doc__)
    parser.add_argument("--secrets", type=int, default=1000, help="the larger number; the smaller is a tenth (1000)")
    parser.add_argument("--changes", type=int, default=60, help="single changes in each measurement (60)")
    parser.add_argument("--rounds", type=int, default=5, help="restarts, of which the median counts (5)")
    arguments = parser.parse_args()
    if not shutil.which(COMMAND[0]) or not os.environ.get("CRDS"):
        parser.error(f"this needs {COMMAND[0]} on PATH, and the variable CRDS; see docs/internals/testing.md")
    results.run("operator", arguments, _measure, DEFAULT.workers)


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    with temporary_clusters([DEFAULT, VAULT], has_tls=True) as clusters, ExitStack() as stack:
        ours, theirs = (stack.enter_context(_connected(each, arguments.secrets)) for each in clusters)
        ours.grow(arguments.secrets // 10)
        changes: list[Row] = [(len(ours.names), *_single_changes(ours, arguments.changes))]
        for setup in (ours, theirs):
            setup.grow(arguments.secrets)
        seconds: dict[Setup, list[float]] = {ours: [], theirs: []}
        for number in range(arguments.rounds + 1):
            for setup in (ours, theirs)[:: -1 if number % 2 else 1]:
                seconds[setup].append(_restart(setup))
        # This comes last, so that both control planes have about the same history at the restarts.
        changes.append((len(ours.names), *_single_changes(ours, arguments.changes)))
    own, other = (statistics.median(each[1:]) for each in seconds.values())  # The first round creates Secrets.
    return {
        "tables": [
            Table(("Secrets", "delay, p50, ms", "CPU of a change, ms", "if all follow all secrets"), changes),
            Table(("restart", "Conclave", "Vault", "ratio"), [("seconds", own, other, f"**{own / other:.2f}**")]),
        ],
        "restart_seconds": {setup.cluster.program.name: each for setup, each in seconds.items()},
    }


@contextmanager
def _connected(cluster: Cluster, count: int) -> Iterator[Setup]:
    names = [f"app{number // SECRETS_OF_APPLICATION}-{number}" for number in range(count)]
    with (
        tempfile.TemporaryDirectory(prefix="conclave-bench-") as directory,
        kubernetes_with_crds(Path(directory)) as plane,
        load_balancer(cluster.directory, cluster.nodes) as address,
        watched_secrets(plane, names) as versions,
    ):
        setup, authority = Setup(cluster, plane, versions), cluster.directory / "ca.pem"
        setup.put("sys/audit/file", type="file", options={"file_path": str(cluster.directory / "audit.log")})
        setup.put("sys/mounts/secret", type="kv", options={"version": "2"})
        setup.put("sys/auth/kubernetes", type="kubernetes")
        reviewer = {"kubernetes_ca_cert": plane.authority.read_text(), "token_reviewer_jwt": reviewer_token(plane)}
        setup.put("auth/kubernetes/config", kubernetes_host=plane.address, **reviewer)
        plane.apply(
            _object("Secret", "ca", stringData={"ca.crt": authority.read_text()}),
            _object("VaultConnection", "vault", spec={"address": address, "caCertSecretRef": "ca"}),
        )
        yield setup


def _single_changes(setup: Setup, count: int) -> tuple[float, float, float]:
    """Return the median delay of a change and its CPU time, and that time if every stream gets its event."""
    value = setup.change(setup.names)
    with setup.operator():
        setup.wait(setup.names, value)
        delay_ms, cpu_ms = _turn(setup, count)
        setup.share_events(is_shared=True)
        _, shared_cpu_ms = _turn(setup, count)
    setup.share_events(is_shared=False)
    return delay_ms, cpu_ms, shared_cpu_ms


def _turn(setup: Setup, count: int) -> tuple[float, float]:
    """The CPU time is that of all nodes, for the write, the events and the operator's read, less that of idle nodes."""
    time.sleep(IDLE_SECONDS)  # The last streams open, which must not count as idle work.
    before = setup.cluster.usage().cpu_seconds
    time.sleep(IDLE_SECONDS)  # This wait is the measurement of idle nodes.
    start, began, delays = setup.cluster.usage().cpu_seconds, time.monotonic(), []
    for name in (setup.names[number * len(setup.names) // count] for number in range(count)):
        sent = time.monotonic()
        setup.wait([name], setup.change([name]))
        delays.append(time.monotonic() - sent)
    idle = (start - before) / IDLE_SECONDS * (time.monotonic() - began)
    return statistics.median(delays) * 1e3, (setup.cluster.usage().cpu_seconds - start - idle) * 1e3 / count


def _restart(setup: Setup) -> float:
    """Change all secrets, and return the seconds from the operator's start until all Secrets have followed."""
    value = setup.change(setup.names)
    time.sleep(2)  # The server finishes its deferred work.
    with setup.operator():
        began = time.monotonic()
        setup.wait(setup.names, value)
        return time.monotonic() - began


def _application_of(name: str) -> str:
    return name.partition("-")[0]


def _path_of(name: str) -> str:
    return name.replace("-", "/")


def _static_secret(name: str) -> dict[str, Any]:
    source = {"vaultAuthRef": _application_of(name), "type": "kv-v2", "mount": "secret", "path": _path_of(name)}
    copy = {"refreshAfter": "1h", "syncConfig": {"instantUpdates": True}, "destination": {"name": name, "create": True}}
    return _object("VaultStaticSecret", name, spec=source | copy)


def _object(kind: str, name: str, **fields: Any) -> dict[str, Any]:
    version = "secrets.hashicorp.com/v1beta1" if kind.startswith("Vault") else "v1"
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": NAMESPACE}, **fields}


if __name__ == "__main__":
    main()
