"""`conclave kubernetes signer` and `conclave kubernetes kms` as processes."""

import contextlib
import http.client
import json
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.e2e.kubernetes.control_plane import ISSUER, running
from tests.e2e.kubernetes.vaults import Vault
from tests.support.harness import conclave, environment, free_ports, wait_until

SIGNER_MOUNT, KMS_MOUNT, KMS_KEY = "kubernetes-signer", "transit", "kubernetes"
_CONFIG = """\
vault {{ addresses = {addresses} }}
auto_auth {{
  method "approle" {{
    config = {{
      role_id_file_path                   = "{directory}/role-id"
      secret_id_file_path                 = "{directory}/secret-id"
      remove_secret_id_file_after_reading = false
    }}
  }}
}}
listener "tcp" {{
  address     = "127.0.0.1:{port}"
  tls_disable = true
}}
{kind} {{
  socket = "{socket}"
{settings}
}}
"""


class Plugin:
    """A plugin of the kind "signer" or "kms". `port` is that of its listener, if it has one."""

    def __init__(self, kind: str, config: Path, socket_path: Path, port: int = 0) -> None:
        self.kind, self.config, self.socket, self.port = kind, config, socket_path, port
        self.log = config.with_suffix(".log")
        self.process: subprocess.Popen[bytes] | None = None
        self._run = contextlib.ExitStack()

    @contextlib.contextmanager
    def started(self) -> Iterator[Plugin]:
        with self._run:
            self.restart()
            yield self

    def restart(self) -> None:
        """Kill the process if it runs, start it, and wait until its socket accepts connections."""
        self.kill()
        command = conclave("kubernetes", self.kind, f"-config={self.config}")
        self.process = self._run.enter_context(running(command, self.log, environment(self.config.parent)))
        wait_until(self._listens, f"the {self.kind} plugin listens")

    def kill(self) -> None:
        self._run.close()

    def _listens(self) -> bool:
        assert self.process is not None
        assert self.process.poll() is None, self.log.read_text()
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(self.socket)) == 0

    def get(self, path: str) -> tuple[int, str]:
        """Ask the listener for /healthz, /readyz or /metrics."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def peak_memory_bytes(self) -> int:
        """Return the largest resident size so far, shared libraries included."""
        assert self.process is not None
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) * 1024

    def api_server_flag(self) -> str:
        """Return the flag that makes an API server use this plugin."""
        if self.kind == "signer":
            return f"--service-account-signing-endpoint={self.socket}"
        kms = {"apiVersion": "v2", "name": "conclave", "endpoint": f"unix://{self.socket}", "timeout": "10s"}
        resources = [{"resources": ["secrets"], "providers": [{"kms": kms}, {"identity": {}}]}]
        document = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration"}
        (file := self.config.with_name("encryption.json")).write_text(json.dumps(document | {"resources": resources}))
        return f"--encryption-provider-config={file}"


@contextlib.contextmanager
def started_signer(vault: Vault, **config: str) -> Iterator[Plugin]:
    """Mount the engine with this configuration and the rule `all`, which allows every token, and run the plugin."""
    vault.call("PUT", f"sys/mounts/{SIGNER_MOUNT}", type="kubernetes-signer")
    vault.call("PUT", f"{SIGNER_MOUNT}/config", issuer=ISSUER, **config)
    vault.call("PUT", f"{SIGNER_MOUNT}/rules/all", namespaces=["*"], service_accounts=["*"])
    rights = {f"{SIGNER_MOUNT}/sign": "update", f"{SIGNER_MOUNT}/keys": "read"}
    with _started(vault, "signer", rights, mount=SIGNER_MOUNT, keys_file=f"{vault.directory}/keys.json") as plugin:
        yield plugin


@contextlib.contextmanager
def started_kms(vault: Vault) -> Iterator[Plugin]:
    """Create the transit key, and run the plugin."""
    vault.call("PUT", f"sys/mounts/{KMS_MOUNT}", type="transit")
    vault.call("PUT", f"{KMS_MOUNT}/keys/{KMS_KEY}", type="aes256-gcm96")
    rights = {f"{KMS_MOUNT}/{operation}/{KMS_KEY}": "update" for operation in ("encrypt", "decrypt", "hmac")}
    with _started(vault, "kms", rights, mount=KMS_MOUNT, key=KMS_KEY) as plugin:
        yield plugin


@contextlib.contextmanager
def _started(vault: Vault, kind: str, rights: dict[str, str], **settings: str) -> Iterator[Plugin]:
    (directory := vault.directory / kind).mkdir()
    policy = "".join(f'path "{path}" {{ capabilities = ["{right}"] }}\n' for path, right in rights.items())
    role = f"auth/approle/role/{kind}"
    if "approle/" not in vault.call("GET", "sys/auth"):
        vault.call("PUT", "sys/auth/approle", type="approle")
    vault.call("PUT", f"sys/policies/acl/{kind}", policy=policy)
    vault.call("PUT", role, token_policies=[kind], token_period="1h")
    (directory / "role-id").write_text(vault.call("GET", f"{role}/role-id")["role_id"])
    (directory / "secret-id").write_text(vault.call("PUT", f"{role}/secret-id")["secret_id"])
    with tempfile.TemporaryDirectory() as short:  # A socket's path has at most 107 bytes.
        plugin = Plugin(kind, directory / "plugin.hcl", Path(short, f"{kind}.sock"), free_ports(1)[0])
        plugin.config.write_text(
            _CONFIG.format(
                addresses=json.dumps(vault.addresses),
                directory=directory,
                port=plugin.port,
                kind=kind,
                socket=plugin.socket,
                settings="\n".join(f'  {name} = "{value}"' for name, value in settings.items()),
            )
        )
        with plugin.started():
            yield plugin
