"""etcd, kube-apiserver with RBAC, and kube-controller-manager. Pods are only stored; `pod` runs a process as one."""

import base64
import contextlib
import http.client
import json
import os
import secrets
import ssl
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from conclave.sdk.connectors.kubernetes_client import POD_DIRECTORY
from conclave.server import dev_certificates
from tests.kubernetes.api_server import Json
from tests.support.harness import conclave, environment, free_ports, wait_until

SERVICES = "10.96.0.0/16"
"""`make suite NAME=kubernetes` makes these addresses local."""
ISSUER = "https://kubernetes.default.svc"
WAIT_SECONDS_MAX = 180
_AS_POD = f'mount -t tmpfs none /var/run && mkdir -p {POD_DIRECTORY} && cp "$0"/* {POD_DIRECTORY} && exec "$@"'


class Rejected(Exception):
    """kubectl or helm has failed."""


@contextlib.contextmanager
def running(
    command: Sequence[str], log: Path, variables: Mapping[str, str] | None = None
) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("ab") as opened, subprocess.Popen(command, stdout=opened, stderr=opened, env=variables) as process:
        try:
            yield process
        except BaseException as error:
            error.add_note(f"{log}:\n{log.read_text(errors='replace')[-1000:]}")
            raise
        finally:
            process.kill()


def decoded(token: str) -> tuple[Json, Json]:
    """Return the header and the claims of a token."""
    header, claims = (json.loads(base64.urlsafe_b64decode(f"{part}==")) for part in token.split(".")[:2])
    return header, claims


class ControlPlane:
    """The programs, and an administrator's kubectl and helm."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.port, self._etcd_port, self._peer_port = free_ports(3)
        self.address = f"https://127.0.0.1:{self.port}"
        self.etcd_address = f"http://127.0.0.1:{self._etcd_port}"
        self.authority = directory / dev_certificates.AUTHORITY_FILE
        self.kubeconfig = directory / "kubeconfig"
        self.key_file, self.public_key_file = directory / "accounts.key", directory / "accounts.pub"
        self.api_server_log = directory / "api-server.log"
        self.admin_token = secrets.token_hex()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self._api_server_run = contextlib.ExitStack()

    @contextlib.contextmanager
    def started(self, *flags: str) -> Iterator[None]:
        """Run the programs, the API server with these further flags."""
        with dev_certificates.certificates(str(self.directory), []), contextlib.ExitStack() as stack:
            self._write_credentials()
            self.processes["etcd"] = stack.enter_context(running(self._etcd(), self.directory / "etcd.log"))
            stack.enter_context(self._api_server_run)
            self.restart_api_server(*flags)
            stack.enter_context(running(self._controllers(), self.directory / "controllers.log"))
            self.wait_for("get", "serviceaccount/default")
            yield

    def restart_api_server(self, *flags: str, wait: bool = True) -> None:
        """Kill the API server, start it with these flags instead of the last ones, and wait until it is ready.

        It signs with `key_file` unless a flag names another key file or a signing endpoint.
        """
        self._api_server_run.close()
        process = self._api_server_run.enter_context(running(self._api_server(flags), self.api_server_log))
        self.processes["kube-apiserver"] = process
        if wait:
            self.wait_ready()

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            assert self.processes["kube-apiserver"].poll() is None, self.api_server_log.read_text()[-2000:]
            return self.request("GET", "/readyz")[0] == 200

        wait_until(is_ready, "the API server is ready", WAIT_SECONDS_MAX, poll_seconds=0.2)

    def request(self, method: str, path: str, body: Any = None, token: str = "") -> tuple[int, str]:
        """Send one request, as the administrator by default. Unlike kubectl, this never retries.

        Status 0 means that there was no response.
        """
        context = ssl.create_default_context(cafile=self.authority)
        headers = {"Authorization": f"Bearer {token or self.admin_token}", "Content-Type": "application/json"}
        with contextlib.closing(http.client.HTTPSConnection("127.0.0.1", self.port, timeout=60, context=context)) as to:
            try:
                to.request(method, path, None if body is None else json.dumps(body), headers)
                response = to.getresponse()
                return response.status, response.read().decode()
            except (OSError, http.client.HTTPException) as error:
                return 0, repr(error)

    def request_token(self, namespace: str = "default") -> tuple[int, str]:
        """Request a token of the account `default` once. Return the status, and the token or the error."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/default/token"
        status, text = self.request("POST", path, {"spec": {}})
        return status, json.loads(text)["status"]["token"] if status == 201 else text

    def user_of(self, token: str) -> str | None:
        """Return whom the API server takes a token for. It remembers a good token for 10 seconds."""
        status, text = self.request("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", {}, token)
        assert status in {201, 401}, text
        return json.loads(text)["status"]["userInfo"]["username"] if status == 201 else None

    def etcd_files_contain(self, text: str) -> bool:
        """Search etcd's database and write-ahead log, which also hold old revisions."""
        files = [path for path in (self.directory / "etcd").rglob("*") if path.suffix == ".wal" or path.name == "db"]
        assert files
        return any(text.encode() in path.read_bytes() for path in files)

    def stored(self, key: str) -> bytes:
        """Return etcd's current value of a key such as /registry/secrets/NAMESPACE/NAME."""
        found = self.run("etcdctl", f"--endpoints={self.etcd_address}", "get", key, "--write-out=json")
        return base64.b64decode(json.loads(found)["kvs"][0]["value"])

    def run(self, *command: str, text: str = "") -> str:
        variables = os.environ | {"KUBECONFIG": str(self.kubeconfig), "HOME": str(self.directory)}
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
        directory = self.pod_directory(namespace, account)
        with self.container(directory, conclave(*arguments), **variables):
            yield

    def pod_directory(self, namespace: str, account: str) -> Path:
        """Return a new directory with the credentials of a pod."""
        directory = self.directory / f"pod-{secrets.token_hex(4)}"
        (credentials := directory / "credentials").mkdir(parents=True)
        (credentials / "ca.crt").write_text(self.authority.read_text())
        (credentials / "token").write_text(self.token(namespace, account))
        (credentials / "namespace").write_text(namespace)
        return directory

    def container(
        self, directory: Path, command: Sequence[str], /, **variables: str
    ) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
        """Run a program in the pod of a `pod_directory`."""
        variables |= dict.fromkeys(("KUBERNETES_SERVICE_PORT", "KUBERNETES_SERVICE_PORT_HTTPS"), str(self.port))
        variables = environment(directory, KUBERNETES_SERVICE_HOST="127.0.0.1", **variables)
        command = ["unshare", "--mount", "sh", "-c", _AS_POD, str(directory / "credentials"), *command]
        return running(command, directory / "log", variables)

    def _write_credentials(self) -> None:
        key = rsa.generate_private_key(65537, 2048)
        self.key_file.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        self.public_key_file.write_bytes(key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
        (self.directory / "tokens.csv").write_text(f"{self.admin_token},admin,admin,system:masters\n")
        cluster = {"server": self.address, "certificate-authority": str(self.authority)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.admin_token}}],
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))

    def _etcd(self) -> list[str]:
        clients, peers = self.etcd_address, f"http://127.0.0.1:{self._peer_port}"
        return [
            "etcd",
            f"--data-dir={self.directory}/etcd",
            f"--listen-client-urls={clients}",
            f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers}",
        ]

    def _api_server(self, flags: Sequence[str]) -> list[str]:
        names = {flag.partition("=")[0] for flag in flags}
        keys = [f"--service-account-key-file={self.key_file}", f"--service-account-signing-key-file={self.key_file}"]
        has_signer = names & {"--service-account-signing-endpoint", "--service-account-signing-key-file"}
        return [
            "kube-apiserver",
            f"--etcd-servers={self.etcd_address}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={self.port}",
            f"--tls-cert-file={self.directory / dev_certificates.CERTIFICATE_FILE}",
            f"--tls-private-key-file={self.directory / dev_certificates.KEY_FILE}",
            f"--token-auth-file={self.directory}/tokens.csv",
            "--authorization-mode=RBAC",
            f"--service-cluster-ip-range={SERVICES}",
            *([] if "--service-account-issuer" in names else [f"--service-account-issuer={ISSUER}"]),
            *([] if has_signer else keys),
            *flags,
        ]

    def _controllers(self) -> list[str]:
        """The garbage collector is missing, so that it cannot hide an object that the engine has not deleted."""
        return [
            "kube-controller-manager",
            f"--kubeconfig={self.kubeconfig}",
            "--secure-port=0",
            "--leader-elect=false",
            "--controllers=serviceaccount,statefulset,deployment,replicaset,clusterrole-aggregation",
        ]
