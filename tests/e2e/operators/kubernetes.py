"""The side of Kubernetes: a cluster with the operators' CRDs, an operator's process, and the Secrets that it writes."""

import base64
import contextlib
import json
import os
import ssl
import subprocess
import threading
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from tests.e2e.kubernetes.control_plane import ControlPlane, running
from tests.kubernetes.api_server import Json
from tests.kubernetes.rights import documented
from tests.support.harness import environment

NAMESPACE = "shop"
_USUAL_RULES = [
    {"apiGroups": [""], "resources": ["secrets", "configmaps", "events"], "verbs": ["*"]},
    {"apiGroups": [""], "resources": ["namespaces", "serviceaccounts"], "verbs": ["get", "list", "watch"]},
    {"apiGroups": ["coordination.k8s.io", "events.k8s.io"], "resources": ["*"], "verbs": ["*"]},
]


@contextlib.contextmanager
def kubernetes_with_crds(directory: Path) -> Iterator[ControlPlane]:
    """Yield a new cluster with the files and folders of the variable CRDS, which are separated as in PATH."""
    directory.mkdir(exist_ok=True)
    plane = ControlPlane(directory)
    with plane.started():
        named = [Path(each) for each in os.environ["CRDS"].split(os.pathsep)]
        files = [file for each in named for file in (sorted(each.glob("*.yaml")) if each.is_dir() else [each])]
        definitions = [f"--filename={each}" for each in files if "kind: CustomResourceDefinition" in each.read_text()]
        assert definitions, "the files of CRDS have no CustomResourceDefinition"
        plane.run("kubectl", "apply", "--server-side", *definitions)
        plane.run("kubectl", "wait", "--for=condition=Established", "--timeout=3m", "crd", "--all")
        plane.run("kubectl", "create", "namespace", NAMESPACE)
        yield plane


def reviewer_token(plane: ControlPlane) -> str:
    """Create Conclave's account as "Let pods log in" does, and return its token."""
    reviewer = {"kind": "ServiceAccount", "name": "conclave", "namespace": "default"}
    plane.apply(*documented("guides/auth/pods.md"), *_account(reviewer, "conclave-logins"))
    return plane.token("default", "conclave")


@contextlib.contextmanager
def running_operator(
    plane: ControlPlane, command: Sequence[str], rules: Sequence[Json], variables: Mapping[str, str] | None = None
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program with KUBECONFIG for an account of its own, which has these RBAC rules and the usual ones."""
    name = command[0]
    role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name}}
    account = {"kind": "ServiceAccount", "name": name, "namespace": "default"}
    plane.apply(role | {"rules": [*_USUAL_RULES, *rules]}, *_account(account, name))
    config = plane.kubeconfig.read_text().replace(plane.admin_token, plane.token("default", name, "--duration=2h"))
    (kubeconfig := plane.directory / f"{name}.kubeconfig").write_text(config)
    variables = environment(plane.directory, KUBECONFIG=str(kubeconfig), **(variables or {}))
    with running(command, plane.directory / f"{name}.log", variables) as process:
        yield process


@contextlib.contextmanager
def watched_secrets(plane: ControlPlane, names: Sequence[str]) -> Iterator[dict[str, list[dict[str, str]]]]:
    """Yield the data of each version of these Secrets, as it arrives."""
    versions: dict[str, list[dict[str, str]]] = {name: [] for name in names}
    url, tls = (
        f"{plane.address}/api/v1/namespaces/{NAMESPACE}/secrets",
        ssl.create_default_context(cafile=plane.authority),
    )
    headers = {"Authorization": f"Bearer {plane.admin_token}"}

    def collect() -> None:
        position = "0"  # Without one, the watch can fail while the API server's cache waits for etcd.
        with contextlib.suppress(Exception):  # It ends with the API server.
            while True:  # The API server ends a watch that lags behind.
                request = urllib.request.Request(f"{url}?watch=true&resourceVersion={position}", headers=headers)
                with urllib.request.urlopen(request, context=tls) as stream:
                    for event in map(json.loads, stream):
                        data, metadata = data_of(event["object"]), event["object"]["metadata"]
                        versions.get(metadata["name"], []).append({} if event["type"] == "DELETED" else data)
                        position = max(position, metadata["resourceVersion"], key=int)

    (thread := threading.Thread(target=collect, daemon=True)).start()
    yield versions
    assert thread.is_alive(), "the watch has ended early"


def data_of(secret: Json) -> dict[str, str]:
    return {key: base64.b64decode(text).decode() for key, text in (secret.get("data") or {}).items()}


def _account(subject: Json, role: str) -> list[Json]:
    """Return a service account, and its binding to a ClusterRole."""
    name, group = subject["name"], "rbac.authorization.k8s.io"
    return [
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name, "namespace": subject["namespace"]}},
        {
            "apiVersion": f"{group}/v1",
            "kind": "ClusterRoleBinding",
            "metadata": {"name": name},
            "subjects": [subject],
            "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": role},
        },
    ]
