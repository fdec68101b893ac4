"""The guide to encrypted Secrets, typed block by block against a real API server and three nodes."""

import base64
import json
import re
import secrets
import signal
import tempfile
from pathlib import Path

import grpc
import pytest
import yaml

from conclave.kubernetes.plugins import kms
from tests.e2e.kubernetes.control_plane import WAIT_SECONDS_MAX, ControlPlane
from tests.e2e.kubernetes.plugins import Plugin
from tests.support.harness import wait_until
from tests.support.manual import DOCS, follow

pytestmark = pytest.mark.suite("kubernetes")
NAMES = ("kubernetes-secret-encryption.md", "kubernetes-kms-keys.md")
PAGES = "".join((DOCS / "guides/operate" / name).read_text("utf-8") for name in NAMES)
SECRETS = "/api/v1/namespaces/default/secrets"
KEY = "transit/keys/kubernetes"


def blocks(heading, language="sh"):
    section = re.split(r"\n#+ ", PAGES.split(f"# {heading}\n")[1])[0]
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.DOTALL | re.MULTILINE)


class Operator:
    """A shell on the control plane, with the guide's function. `directory` replaces the guide's directories."""

    def __init__(self, vault, plane, directory):
        self.vault, self.plane, self.directory = vault, plane, directory
        self.plugin = Plugin("kms", directory / "kms.hcl", directory / "kms.sock")
        self.flag = self.local(blocks("Turn it on", "text")[1].strip())

    def local(self, text):
        text = text.replace("kubernetes setup ", "kubernetes setup -socket-dir=/run/conclave-kubernetes ")
        return re.sub(r"/(etc|run)/conclave-kubernetes", str(self.directory), text)

    def type(self, *commands, exit_code=0):
        function = blocks("See what etcd holds")[0].removesuffix("stored_secrets\n")
        variables = self.vault.variables() | {
            "KUBECONFIG": str(self.plane.kubeconfig),
            "API_SERVERS": self.plane.address,
            "ETCDCTL_ENDPOINTS": self.plane.etcd_address,
        }
        return follow(self.local("\n".join([function, *commands])), variables, exit_code, timeout=180).stdout

    def versions(self):
        lines = self.type(*blocks("See what etcd holds")).splitlines()
        return {name.strip('"').rpartition("/")[2]: version for version, name in map(str.split, lines)}

    def create(self, name, **fields):
        """Create a Secret, and return its value."""
        value = secrets.token_hex()
        secret = {"metadata": {"name": name}, "stringData": {"password": value}, **fields}
        status, text = self.plane.request("POST", SECRETS, secret)
        assert status == 201, text
        return value

    def read(self, name):
        """Return the value of a Secret; None if the API server cannot."""
        status, text = self.plane.request("GET", f"{SECRETS}/{name}")
        return base64.b64decode(json.loads(text)["data"]["password"]).decode() if status == 200 else None

    def status(self):
        with grpc.insecure_channel(f"unix:{self.plugin.socket}") as channel:
            return kms.StatusResponse.FromString(channel.unary_unary(f"/{kms.SERVICE}/Status")(b"", timeout=10))

    def wait(self, condition, what):
        wait_until(condition, what, WAIT_SECONDS_MAX, poll_seconds=0.3)


@pytest.fixture(scope="module")
def operator(vault, tmp_path_factory):
    """Turn the encryption on in a cluster that has Secrets; their values are in `older`."""
    plane = ControlPlane(tmp_path_factory.mktemp("plane"))
    with plane.started(), tempfile.TemporaryDirectory() as short:  # A socket's path has at most 107 bytes.
        operator = Operator(vault, plane, Path(short))
        operator.older = {"older": operator.create("older"), "fixed": operator.create("fixed", immutable=True)}
        set_up, check = blocks("Turn it on")
        operator.type(set_up)
        with operator.plugin.started():
            plane.restart_api_server(operator.flag)
            operator.type(check)
            operator.first_versions = operator.versions()
            yield operator


def test_the_guide_shows_the_files_of_the_set_up_command(operator):
    written = (operator.directory / "encryption-configuration.yaml").read_text()

    assert yaml.safe_load(written) == yaml.safe_load(operator.local(*blocks("Turn it on", "yaml")))
    assert (operator.directory / "conclave-kms.yaml").exists()


def test_a_new_secret_is_not_in_the_files_of_etcd(operator):
    value = operator.create("new")

    assert operator.read("new") == value
    assert not any(map(operator.plane.etcd_files_contain, (value, "correct-horse")))
    assert operator.plane.stored("/registry/secrets/default/new").startswith(b"k8s:enc:kms:v2:conclave:")


def test_the_guide_encrypts_older_secrets(operator):
    database = operator.plane.directory / "etcd/member/snap/db"
    assert operator.first_versions == {"older": "plain", "fixed": "plain", "example": "v1"}
    assert operator.older["older"].encode() in database.read_bytes()

    operator.type(*blocks("Encrypt older Secrets"))

    assert "plain" not in operator.versions().values()
    assert {name: operator.read(name) for name in operator.older} == operator.older
    assert not any(value.encode() in database.read_bytes() for value in operator.older.values())


def test_a_version_is_retired_only_when_no_secret_needs_it(operator):
    vault, plane, value = operator.vault, operator.plane, operator.create("rotated")
    wait, rewrite, retire = blocks("Retire old versions")
    operator.type(*blocks("Rotate the key"), wait)
    latest = vault.call("GET", KEY)["latest_version"]

    assert "default/rotated" in operator.type(f"latest={latest}", retire, exit_code=1)
    assert vault.call("GET", KEY)["min_decryption_version"] < latest

    # The outage that the check prevents, and the guide's remedy.
    vault.call("PUT", f"{KEY}/config", min_decryption_version=latest)
    assert operator.read("rotated") == value
    plane.restart_api_server(operator.flag, wait=False)
    operator.wait(lambda: "it is retired" in plane.request("GET", f"{SECRETS}/rotated")[1], "kubectl gets the reason")
    operator.type(*blocks("Allow retired versions again"))
    plane.wait_ready()
    assert operator.read("rotated") == value

    operator.type(rewrite)
    no_etcd = f"export ETCDCTL_ENDPOINTS=unix://{operator.directory}/none ETCDCTL_COMMAND_TIMEOUT=100ms"
    assert "Not retired" in operator.type(no_etcd, f"latest={latest}", retire, exit_code=1)
    operator.type(f"latest={latest}", retire)
    assert vault.call("GET", KEY)["min_decryption_version"] == latest
    plane.restart_api_server(operator.flag)
    assert operator.read("rotated") == value
    assert set(operator.versions().values()) == {f"v{latest}"}


def test_the_guide_saves_secrets_whose_version_a_restore_has_lost(operator):
    snapshot, (wait, *_) = str(operator.directory / "vault.snap"), blocks("Retire old versions")
    operator.vault.run("operator", "raft", "snapshot", "save", snapshot)
    operator.type(blocks("Rotate the key")[0], wait)
    value = operator.create("restored")

    operator.vault.run("operator", "raft", "snapshot", "restore", snapshot)
    operator.type(*blocks("Recover after restoring Conclave"), *blocks("Retire old versions"))
    operator.plane.restart_api_server(operator.flag)

    assert operator.read("restored") == value


def test_the_status_outlasts_a_frozen_leader_and_its_restart(operator):
    before, leader = operator.status(), operator.vault.leader()

    leader.process.send_signal(signal.SIGSTOP)
    try:
        during = [operator.status() for _ in range(3)]
    finally:
        operator.vault.restart(leader)

    assert before.healthz == "ok"
    assert [*during, operator.status()] == [before] * 4


def test_the_cluster_outlasts_a_sealed_vault_and_recovers(operator):
    plane, value = operator.plane, operator.create("before-seal")
    token = plane.token("default", "default")

    with operator.vault.sealed():
        assert operator.status().healthz == "ok"
        written = operator.create("while-sealed")
        operator.wait(lambda: plane.request("GET", "/readyz")[0] == 500, "the API server learns of the outage")
        assert re.fullmatch(r"the vault is unavailable: .*sealed.*", operator.status().healthz)
        assert operator.read("before-seal") == value
        assert plane.user_of(token) == "system:serviceaccount:default:default"
        assert [plane.request("GET", path)[0] for path in ("/livez", "/readyz?exclude=kms-providers")] == [200, 200]

        operator.plugin.restart()
        plane.restart_api_server(operator.flag, wait=False)
        operator.wait(lambda: plane.request("GET", "/livez/ping")[0] == 200, "the API server runs")
        assert operator.read("before-seal") is None

    plane.wait_ready()
    assert (operator.read("before-seal"), operator.read("while-sealed")) == (value, written)
    assert operator.create("after-seal") == operator.read("after-seal")
    assert "Traceback" not in operator.plugin.log.read_text()


def test_the_guide_leads_back_to_a_cluster_without_the_plugin(operator):
    """This ends the encryption, so it comes last."""
    plane, value = operator.plane, operator.create("going-back")
    (file := operator.directory / "back.yaml").write_text(operator.local(*blocks("Go back", "yaml")))
    plane.restart_api_server(f"--encryption-provider-config={file}")

    assert operator.type(*blocks("Go back")).endswith(" replaced\nplain\n")
    operator.plugin.kill()
    plane.restart_api_server()

    assert operator.read("going-back") == value
    assert plane.request("GET", "/api/v1/secrets")[0] == 200
