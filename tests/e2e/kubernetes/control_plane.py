"""etcd, kube-apiserver with RBAC, and kube-controller-manager. Pods are only stored; `pod` runs a process as one."""

import contextlib
import json
import os
import secrets
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from conclave.sdk.connectors.kubernetes_client import POD_DIRECTORY
from conclave.server import dev_certificates
from tests.e2e.processes.nodes import conclave, environment, free_ports, wait_until
from tests.kubernetes.api_server import Json

SERVICES = "10.96.0.0/16"
"""`tests/e2e/kubernetes/run` makes these addresses local."""
WAIT_SECONDS_MAX = 180
_AS_POD = f'mount -t tmpfs none /var/run && mkdir -p {POD_DIRECTORY} && cp "$0"/* {POD_DIRECTORY} && exec "$@"'


class Rejected(Exception):
    """kubectl or helm has failed."""


@contextlib.contextmanager
def running(command: list[str], log: Path, variables: Mapping[str, str] | None = None) -> Iterator[None]:
    with log.open("ab") as opened, subprocess.Popen(command, stdout=opened, stderr=opened, env=variables) as process:
        try:
            yield
        except BaseException as error:
            error.add_note(f"{log}:\n{log.read_text(errors='replace')[-1000:]}")
            raise
        finally:
            process.kill()


class ControlPlane:
    """The programs, and an administrator's kubectl and helm."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port, self._etcd_port, self._peer_port = free_ports(3)
        self.address = f"https://127.0.0.1:{self.port}"
        self.authority = directory / dev_certificates.AUTHORITY_FILE
        self._kubeconfig = directory / "kubeconfig"

    @contextlib.contextmanager
    def started(self) -> Iterator[None]:
        with dev_certificates.certificates(str(self.directory), []), contextlib.ExitStack() as stack:
            self._write_credentials()
            stack.enter_context(running(self._etcd(), self.directory / "etcd.log"))
            stack.enter_context(running(self._api_server(), self.directory / "api-server.log"))
            self.wait_for("get", "--raw=/readyz")
            stack.enter_context(running(self._controllers(), self.directory / "controllers.log"))
            self.wait_for("get", "serviceaccount/default")
            yield

    def run(self, *command: str, text: str = "") -> str:
        variables = os.environ | {"KUBECONFIG": str(self._kubeconfig), "HOME": str(self.directory)}
        done = subprocess.run(command, input=text, capture_output=True, text=True, check=False, env=variables)
        if done.returncode:
            raise Rejected(done.stderr)
        return done.stdout

    def succeeds(self, *arguments: str) -> bool:
        try:
            self.run("kubectl", *arguments)
        except Rejected:
            return False
        return True

    def wait_for(self, *arguments: str) -> None:
        """Repeat a command of kubectl until it succeeds."""
        wait_until(lambda: self.succeeds(*arguments), f"kubectl {arguments[:2]} succeeds", WAIT_SECONDS_MAX)

    def json(self, *arguments: str, text: str = "") -> Any:
        return json.loads(self.run("kubectl", *arguments, "--output=json", text=text))

    def apply(self, *manifests: Json) -> None:
        self.run("kubectl", "apply", "-f-", text="\n".join(map(json.dumps, manifests)))

    def new_namespace(self, **labels: str) -> str:
        name = f"test-{secrets.token_hex(4)}"
        self.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
        self.wait_for("get", "serviceaccount/default", f"--namespace={name}")
        return name

    def token(self, namespace: str, account: str, *flags: str) -> str:
        return self.run("kubectl", "create", "token", account, f"--namespace={namespace}", *flags).strip()

    @contextlib.contextmanager
    def pod(self, namespace: str, account: str, *arguments: str, **variables: str) -> Iterator[None]:
        """Run `conclave` with the credentials and variables that a pod of this account gets."""
        directory = self.directory / f"pod-{secrets.token_hex(4)}"
        (credentials := directory / "credentials").mkdir(parents=True)
        (credentials / "ca.crt").write_text(self.authority.read_text())
        (credentials / "token").write_text(self.token(namespace, account))
        variables |= {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT_HTTPS": str(self.port)}
        command = ["unshare", "--mount", "sh", "-c", _AS_POD, str(credentials), *conclave(*arguments)]
        with running(command, directory / "log", environment(directory, **variables)):
            yield

    def _write_credentials(self) -> None:
        token = secrets.token_hex()
        key = rsa.generate_private_key(65537, 2048).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        (self.directory / "accounts.key").write_bytes(key)
        (self.directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
        cluster = {"server": self.address, "certificate-authority": str(self.authority)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": token}}],
        }
        self._kubeconfig.touch(0o600)
        self._kubeconfig.write_text(json.dumps(config))

    def _etcd(self) -> list[str]:
        clients, peers = f"http://127.0.0.1:{self._etcd_port}", f"http://127.0.0.1:{self._peer_port}"
        return [
            "etcd",
            f"--data-dir={self.directory}/etcd",
            f"--listen-client-urls={clients}",
            f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers}",
        ]

    def _api_server(self) -> list[str]:
        return [
            "kube-apiserver",
            f"--etcd-servers=http://127.0.0.1:{self._etcd_port}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={self.port}",
            f"--tls-cert-file={self.directory / dev_certificates.CERTIFICATE_FILE}",
            f"--tls-private-key-file={self.directory / dev_certificates.KEY_FILE}",
            f"--token-auth-file={self.directory}/tokens.csv",
            "--authorization-mode=RBAC",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={self.directory}/accounts.key",
            f"--service-account-signing-key-file={self.directory}/accounts.key",
            f"--service-cluster-ip-range={SERVICES}",
        ]

    def _controllers(self) -> list[str]:
        """The garbage collector is missing, so that it cannot hide an object that the engine has not deleted."""
        return [
            "kube-controller-manager",
            f"--kubeconfig={self._kubeconfig}",
            "--secure-port=0",
            "--leader-elect=false",
            "--controllers=serviceaccount,statefulset,deployment,replicaset,clusterrole-aggregation",
        ]
