"""The KMS plugin with a development server. `tests/e2e/kubernetes/test_kms.py` adds kube-apiserver and three nodes."""

import json
import secrets
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import grpc
import pytest

from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.client.errors import Rejected
from conclave.kubernetes.plugins import key_status, kms
from conclave.kubernetes.plugins.transit_key import TransitKey
from tests.agent.stand import dev_server
from tests.support.harness import conclave, environment, wait_until

pytestmark = pytest.mark.servers
SEED = bytes(range(32))


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with dev_server(conclave(), tmp_path_factory.mktemp("server")) as running:
        running.write("sys/mounts/transit", type="transit")
        yield running


class Plugin:
    """The plugin's methods for a new key, over a connection to the server that can fail or hang."""

    def __init__(self, server, name="", operations=("encrypt", "decrypt", "hmac"), **key):
        self.server, self.name = server, name or secrets.token_hex(4)
        self.path = f"transit/keys/{self.name}"
        server.write(self.path, **key)
        server.write(f"{self.path}/config", deletion_allowed=True)
        policy = "".join(f'path "transit/{each}/{self.name}" {{ capabilities = ["update"] }}\n' for each in operations)
        server.write(f"sys/policies/acl/{self.name}", policy=policy)
        self.token = server.write("auth/token/create", policies=[self.name])["auth"]["client_token"]
        self.outage, self.responds = "", threading.Event()
        self.responds.set()
        transit_key = TransitKey(self, "/transit/", self.name)
        self.checks = key_status.KeyStatus(transit_key, Metrics("test"))
        self.provider = kms.Provider(transit_key, self.checks)

    def call(self, method, path, body, **_deadline):
        self.responds.wait()
        if self.outage:
            raise AgentError(self.outage)
        return self.server.upstream.call(method, path, self.token, body)["data"]

    def status(self, seconds=30):
        return self.provider.status(kms.StatusRequest(), time.monotonic() + seconds)

    def encrypt(self, plaintext=SEED):
        return self.provider.encrypt(kms.EncryptRequest(plaintext=plaintext), time.monotonic() + 30)

    def decrypt(self, encrypted, **changes):
        request = kms.DecryptRequest(**{"ciphertext": encrypted.ciphertext, "key_id": encrypted.key_id} | changes)
        return self.provider.decrypt(request, time.monotonic() + 30).plaintext

    def rotate(self, **config):
        self.server.write(f"{self.path}/rotate")
        self.server.write(f"{self.path}/config", **config)

    def delete_key(self):
        self.server.upstream.call("DELETE", self.path, "root")

    def back_up(self):
        return self.server.upstream.call("GET", f"transit/backup/{self.name}", "root")["data"]["backup"]


@pytest.fixture
def start(server, monkeypatch):
    monkeypatch.setattr(key_status, "WAIT_SECONDS_MAX", 30)  # for a busy machine
    plugins = []

    def started(outage="", **settings):
        plugins.append(plugin := Plugin(server, **settings))
        plugin.outage = outage
        plugin.checks.start(lambda: None, lambda: None)
        return plugin

    yield started
    for plugin in plugins:
        plugin.responds.set()
        assert plugin.checks.halt(30)


@pytest.mark.parametrize("kind", ["aes256-gcm96", "chacha20-poly1305", "rsa-2048"])
def test_a_seed_is_decrypted_after_a_rotation(start, kind):
    plugin = start(type=kind)
    encrypted = plugin.encrypt()

    plugin.rotate()

    assert plugin.status().key_id != encrypted.key_id
    assert plugin.decrypt(encrypted) == SEED


def test_encrypt_agrees_with_the_last_status_across_a_rotation(start):
    plugin = start()
    before = plugin.status()

    plugin.rotate()
    between, after, last = plugin.encrypt(), plugin.status(), plugin.encrypt()

    assert (between.key_id, between.ciphertext[:9]) == (before.key_id, b"vault:v1:")
    assert (last.key_id, last.ciphertext[:9]) == (after.key_id, b"vault:v2:")


@pytest.mark.parametrize("minimum", ["min_encryption_version", "min_decryption_version"])
def test_encrypt_leaves_a_version_that_was_retired_after_the_status(start, minimum):
    plugin = start()
    plugin.status()

    plugin.rotate(**{minimum: 2})
    encrypted = plugin.encrypt()

    assert encrypted.key_id == plugin.status().key_id
    assert plugin.decrypt(encrypted) == SEED


def test_two_plugins_report_the_same_id(start):
    first = start()

    assert start(name=first.name).status().key_id == first.status().key_id != ""


def test_a_new_key_of_the_same_name_has_another_id(start, caplog):
    plugin = start()
    old = plugin.encrypt()

    plugin.delete_key()
    plugin.server.write(plugin.path)
    new = plugin.encrypt()

    assert old.key_id != new.key_id == plugin.status().key_id
    assert "the key was replaced or restored" in caplog.text
    with pytest.raises(Rejected, match="another key of this name"):
        plugin.decrypt(old)


def test_no_id_returns_when_an_older_key_is_restored(start):
    plugin = start(exportable=True, allow_plaintext_backup=True)
    backup, first = plugin.back_up(), plugin.encrypt()
    plugin.rotate()
    plugin.status()
    second = plugin.encrypt()

    plugin.server.write(f"transit/restore/{plugin.name}", backup=backup, force=True)
    plugin.status()
    restored = plugin.encrypt()
    with pytest.raises(Rejected, match="restored from an older backup"):
        plugin.decrypt(second)
    plugin.rotate()

    assert len({first.key_id, second.key_id, restored.key_id, plugin.status().key_id}) == 4
    assert plugin.decrypt(first) == plugin.decrypt(restored) == SEED


def test_a_retired_version_is_named_with_the_remedy(start):
    plugin = start()
    encrypted = plugin.encrypt()

    plugin.rotate(min_decryption_version=2)

    with pytest.raises(Rejected, match=r"version 1 of transit/keys/.* lower the key's min_decryption_version to 1$"):
        plugin.decrypt(encrypted)


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"key_id": ""}, "not one of Conclave's"),
        ({"key_id": "arn:aws:kms:key"}, "not one of Conclave's"),
        ({"key_id": f"conclave:v2:{'0' * 32}"}, "does not belong"),
        ({"ciphertext": b""}, "does not belong"),
        ({"ciphertext": b"vault:v1:\xff"}, "does not belong"),
        ({"ciphertext": b"vault:v1:" + b"A" * 80}, "damaged"),
    ],
)
def test_foreign_data_is_refused(start, changes, reason):
    plugin = start()

    with pytest.raises(Rejected, match=reason):
        plugin.decrypt(plugin.encrypt(), **changes)


def test_no_ciphertext_is_longer_than_kubernetes_accepts(start):
    plugin = start()

    assert len(plugin.encrypt(bytes(kms.PLAINTEXT_BYTES_MAX)).ciphertext) <= 1024
    with pytest.raises(Rejected, match="longer than 512 bytes"):
        plugin.encrypt(bytes(kms.PLAINTEXT_BYTES_MAX + 1))


def test_the_status_outlasts_a_short_outage(start):
    plugin = start()
    before = plugin.status()

    plugin.outage = "no leader"

    assert plugin.status() == before
    assert plugin.checks.problem() == "no leader"


def test_the_status_does_not_wait_for_a_vault_that_hangs(start):
    plugin = start()
    before = plugin.status()

    plugin.responds.clear()

    assert plugin.status(seconds=0.01) == before


def test_a_lasting_outage_is_one_line_until_it_ends(start, monkeypatch):
    monkeypatch.setattr(key_status, "GRACE_SECONDS", 0.05)
    plugin = start()
    before = plugin.status()

    plugin.outage = "a: sealed;\n\tb: sealed"
    wait_until(lambda: plugin.status().healthz == "a: sealed; b: sealed", "the status has the reason")
    plugin.outage = ""

    assert plugin.status() == before


def test_the_end_of_an_outage_is_noticed_without_a_call(start):
    plugin = start(outage="sealed")
    assert plugin.status().healthz == "sealed"

    plugin.outage = ""

    wait_until(lambda: not plugin.checks.problem(), "a check succeeds")


@pytest.mark.parametrize("missing", ["encrypt", "decrypt", "hmac"])
def test_the_status_names_the_path_that_the_policy_lacks(start, missing):
    plugin = start(operations={"encrypt", "decrypt", "hmac"} - {missing})

    assert plugin.status().healthz.startswith(f"PUT transit/{missing}/{plugin.name}: 403")


@pytest.mark.parametrize(
    ("key", "reason"), [({"type": "ed25519"}, "encryption not supported"), ({"derived": True}, "derived key")]
)
def test_the_status_says_why_a_key_is_unsuitable(start, key, reason):
    assert reason in start(**key).status().healthz


def test_a_deleted_key_is_not_created_again(start, monkeypatch):
    monkeypatch.setattr(key_status, "GRACE_SECONDS", 0)
    plugin = start()
    plugin.status()

    plugin.delete_key()

    with pytest.raises(AgentError, match="encryption key not found"):
        plugin.encrypt()
    assert "encryption key not found" in plugin.status().healthz


def command(server, directory, key):
    (directory / "token").write_text("root")
    method = {"type": "token_file", "config": {"token_file_path": str(directory / "token")}}
    block = {"socket": str(directory / "kms.sock"), "key": key}
    config = {"vault": {"address": server.address}, "auto_auth": {"method": [method]}, "kms": block}
    (directory / "kms.json").write_text(json.dumps(config))
    return conclave("kubernetes", "kms", f"-config={directory}/kms.json")


def test_the_command_serves_the_protocol(server):
    server.write("transit/keys/served")
    with (
        tempfile.TemporaryDirectory() as directory,  # A socket's path has at most 107 bytes.
        subprocess.Popen(command(server, Path(directory), "served"), env=environment(Path(directory))) as process,
    ):

        def call(name, request):
            return channel.unary_unary(f"/v2.KeyManagementService/{name}")(request, timeout=30)

        try:
            wait_until(Path(directory, "kms.sock").exists, "the plugin listens")
            with grpc.insecure_channel(f"unix:{directory}/kms.sock") as channel:
                status = call("Status", b"")
                encrypted = kms.EncryptResponse.FromString(call("Encrypt", b"\x0a\x20" + SEED + b"\x12\x03uid"))
                request = kms.DecryptRequest(ciphertext=encrypted.ciphertext, key_id=encrypted.key_id)
                decrypted = call("Decrypt", request.SerializeToString())
        finally:
            process.terminate()

    assert status == b"\x0a\x02v2\x12\x02ok\x1a\x2c" + encrypted.key_id.encode()
    assert decrypted == b"\x0a\x20" + SEED
    assert process.returncode == 0


def test_a_path_as_the_key_is_refused_at_the_start(server, tmp_path):
    words = command(server, tmp_path, "transit/keys/kubernetes")

    done = subprocess.run(words, capture_output=True, text=True, check=False, env=environment(tmp_path), timeout=30)

    assert done.returncode == 1
    assert "key must be the name of a transit key" in done.stderr
