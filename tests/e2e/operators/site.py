"""What the guides assume: a Kubernetes cluster that is connected to Conclave, a database role, and a CA."""

import base64
import contextlib
import json
import os
import ssl
import subprocess
import threading
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.e2e.kubernetes.control_plane import ControlPlane, running
from tests.e2e.operators.balanced import BalancedVault
from tests.kubernetes.api_server import Json
from tests.kubernetes.rights import documented
from tests.support.harness import environment, wait_until
from tests.support.manual import commands_of, follow
from tests.support.servers import PostgresServer

ADDRESS_IN_GUIDES = "https://vault.example.com:8200"
NAMESPACE = "shop"
WAIT_SECONDS_MAX = 180
_READER = """CREATE ROLE "{{name}}" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}'"""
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


@dataclass
class Site:
    """The servers, and the shell of their administrator.

    Attributes:
        address: where the shell and the operators reach Conclave.
    """

    vault: BalancedVault
    plane: ControlPlane
    postgres: PostgresServer
    address: str = ""

    def shell(self, script: str, **variables: str) -> str:
        """Run commands of `conclave` and `kubectl`, with the real address in place of that of the guides."""
        address = self.address or self.vault.address
        variables |= {"VAULT_ADDR": address, "KUBECONFIG": str(self.plane.kubeconfig)}
        return follow(script.replace(ADDRESS_IN_GUIDES, address), self.vault.variables() | variables).stdout

    def follow(self, page: str) -> str:
        """Run the shell blocks of a page."""
        return self.shell(commands_of(page))

    def connect(self, mount: str = "kubernetes", **variables: str) -> None:
        """Connect the cluster as "Let pods log in" does."""
        reviewer = {"kind": "ServiceAccount", "name": "conclave", "namespace": "default"}
        self.plane.apply(*documented("guides/auth/pods.md"), *_account(reviewer, "conclave-logins"))
        self.shell(
            f"conclave auth enable -path={mount} kubernetes\n"
            f"conclave write auth/{mount}/config kubernetes_host={self.plane.address} "
            f"kubernetes_ca_cert=@{self.plane.authority} token_reviewer_jwt={self.plane.token('default', 'conclave')}",
            **variables,
        )

    def add_database(self) -> None:
        """Create `database/roles/reader`, as "Issue database accounts" does."""
        user, password = self.postgres.ADMIN
        self.shell(
            "conclave secrets enable database\n"
            "conclave write database/config/shop plugin_name=postgresql-database-plugin allowed_roles=reader,report "
            f"connection_url='{self.postgres.url()}' username={user} password={password}\n"
            'conclave write database/roles/reader db_name=shop default_ttl=1h max_ttl=24h creation_statements="$SQL"',
            SQL=_READER,
        )

    def add_ca(self) -> None:
        """Create `pki/roles/web`, for names below example.com."""
        self.shell(
            "conclave secrets enable -max-lease-ttl=8760h pki\n"
            "conclave write pki/root/generate/internal common_name=Example key_type=ec ttl=8760h\n"
            "conclave write pki/roles/web allowed_domains=example.com allow_subdomains=true key_type=ec max_ttl=720h"
        )

    @contextlib.contextmanager
    def operator(
        self, command: Sequence[str], rules: Sequence[Json], variables: Mapping[str, str] | None = None
    ) -> Iterator[subprocess.Popen[bytes]]:
        """Run a program with KUBECONFIG for an account of its own, which has these RBAC rules and the usual ones."""
        name, plane = command[0], self.plane
        role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name}}
        account = {"kind": "ServiceAccount", "name": name, "namespace": "default"}
        plane.apply(role | {"rules": [*_USUAL_RULES, *rules]}, *_account(account, name))
        config = plane.kubeconfig.read_text().replace(plane.admin_token, plane.token("default", name, "--duration=2h"))
        (kubeconfig := plane.directory / f"{name}.kubeconfig").write_text(config)
        variables = environment(plane.directory, KUBECONFIG=str(kubeconfig), **(variables or {}))
        with running(command, plane.directory / f"{name}.log", variables) as process:
            yield process

    def secret(self, name: str, namespace: str = NAMESPACE) -> dict[str, str]:
        """Return the data of a Kubernetes Secret; nothing if it is missing."""
        status, text = self.plane.request("GET", f"/api/v1/namespaces/{namespace}/secrets/{name}")
        assert status in {200, 404}, text
        return _data_of(json.loads(text))

    def wait_secret(self, name: str, namespace: str = NAMESPACE, /, **values: str) -> dict[str, str]:
        """Wait until a Secret exists and has these values, and return its data."""

        def fitting() -> dict[str, str]:
            return data if values.items() <= (data := self.secret(name, namespace)).items() else {}

        return wait_until(fitting, f"the Secret {name} has {values or 'data'}", WAIT_SECONDS_MAX, poll_seconds=0.1)

    @contextlib.contextmanager
    def watched(self, *names: str) -> Iterator[dict[str, list[dict[str, str]]]]:
        """Yield each version of these Secrets as it arrives. At the end, none may have lacked a value of the first."""
        versions: dict[str, list[dict[str, str]]] = {name: [] for name in names}
        url = f"{self.plane.address}/api/v1/namespaces/{NAMESPACE}/secrets?watch=true"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {self.plane.admin_token}"})
        stream = urllib.request.urlopen(request, context=ssl.create_default_context(cafile=self.plane.authority))

        def collect() -> None:
            with stream, contextlib.suppress(Exception):  # It ends with the API server.
                for event in map(json.loads, stream):
                    data = {} if event["type"] == "DELETED" else _data_of(event["object"])
                    versions.get(event["object"]["metadata"]["name"], []).append(data)

        (thread := threading.Thread(target=collect, daemon=True)).start()
        wait_until(lambda: all(versions.values()), "the Secrets exist")
        yield versions
        assert thread.is_alive(), "the watch has ended early"
        for name, (first, *later) in versions.items():
            assert all(each.get(key) for each in later for key in first if first[key]), f"{name} was emptied"

    def can_log_in(self, account: Mapping[str, str]) -> bool:
        return self.postgres.ask("SELECT 1", (account["username"], account["password"])) == "1"

    def database_accounts(self) -> list[str]:
        return self.postgres.ask("SELECT rolname FROM pg_roles WHERE rolname LIKE 'v-%'").split()


def _data_of(secret: Json) -> dict[str, str]:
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
