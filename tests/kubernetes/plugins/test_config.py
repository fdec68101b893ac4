"""The plugins' configuration, and the errors that keep a plugin from starting."""

import re
import socket
import sys
from pathlib import Path

import pytest
from msgspec import structs

from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.agent.options import Options
from conclave.cli.commands import kubernetes_plugins
from conclave.client.errors import CommandError
from conclave.client.settings import Settings
from conclave.kubernetes.plugins.config import Kms, Signer, load
from conclave.kubernetes.plugins.rpc import Server

REFERENCE = (Path(__file__).resolve().parents[3] / "docs/reference/kubernetes-plugins.md").read_text(encoding="utf-8")
AUTH = 'auto_auth { method "token_file" { config = { token_file_path = "t" } } }\n'
SIGNER = 'signer { socket = "s" keys_file = "k" }\n'


def loaded(directory, text):
    (directory / "a.hcl").write_text(text)
    return load(Options("signer", [directory], {}, Settings(), "", None, {}))


def test_the_reference_has_a_valid_example_and_every_key(tmp_path):
    config, warnings = loaded(tmp_path, re.findall(r"```hcl\n(.*?)```", REFERENCE, re.DOTALL)[0])

    assert (len(config.vault.addresses), config.signer.mount, warnings) == (3, "kubernetes-signer", [])
    assert all(f"`{field.encode_name}`" in REFERENCE for block in (Signer, Kms) for field in structs.fields(block))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (AUTH + 'kms { socket = "s" }', "there is no signer block"),
        (SIGNER, "there is no auto_auth block"),
        (AUTH + 'signer { mount = "m" }', "signer: socket is missing"),
        (AUTH + SIGNER + 'vault { address = "http://a" addresses = ["http://b"] }', "either address or addresses"),
        (AUTH + SIGNER + 'listener "tcp" { tls_disable = true }', "listener: address is missing"),
        (SIGNER + 'auto_auth { method "cert" { wrap_ttl = "1m" } }', "wrap_ttl"),
    ],
)
def test_an_unusable_configuration_is_rejected(tmp_path, text, message):
    with pytest.raises(AgentError, match=message):
        loaded(tmp_path, text)


def test_the_agents_proxy_is_ignored_with_a_warning(tmp_path):
    config, warnings = loaded(tmp_path, AUTH + SIGNER + "api_proxy { use_auto_auth_token = true }")

    assert (config.api_proxy, warnings) == (None, ["api_proxy is ignored: it needs `conclave agent`"])


def test_without_grpc_the_command_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "grpc", None)

    with pytest.raises(CommandError, match=r"pipx install .*\[kubernetes\]"):
        kubernetes_plugins.signer.run(None)


def test_a_socket_in_use_is_left_alone(tmp_path):
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(tmp_path / "s"))
        other.listen()
        inode = (tmp_path / "s").stat().st_ino

        with pytest.raises(AgentError, match="another process is serving it"):
            Server(str(tmp_path / "s"), [], [], Metrics("test"))

    assert (tmp_path / "s").stat().st_ino == inode


@pytest.mark.parametrize(("name", "reason"), [("file", "is not a socket"), ("a" * 108, "longer than 107 bytes")])
def test_an_unusable_path_is_named(tmp_path, name, reason):
    (tmp_path / "file").write_text("kept")

    with pytest.raises(AgentError, match=f"^cannot listen on .*{reason}$"):
        Server(str(tmp_path / name), [], [], Metrics("test"))

    assert (tmp_path / "file").read_text() == "kept"


def test_the_socket_is_private_without_a_chmod_and_removed_at_the_end(tmp_path, monkeypatch):
    path = tmp_path / "new" / "a %41?.sock"
    monkeypatch.setattr(Path, "chmod", lambda *_: None)

    server = Server(str(path), [], [], Metrics("test"))
    server.start()
    modes = [each.stat().st_mode & 0o777 for each in (path, path.parent)]
    server.close()

    assert modes == [0o600, 0o700]
    assert not path.exists()
