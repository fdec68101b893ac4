"""Development mode goes an operator's way, and leaves a node that can be used."""

import contextlib
import json
import ssl
import stat
from pathlib import Path

import msgspec
import pytest

from conclave.api.handler import outcome_of
from conclave.config.schema import Listener, listener_name
from conclave.sdk.engine import Operation, Response
from conclave.server.dev import DevFailed, DevVault, dev_config, notice, prepare, prepared, store
from conclave.server.options import DevOptions
from tests.support.fakes import FakeVault, data_of, on_loop, request_for

MADE = DevVault("unseal", "hvs.example")


@on_loop
async def test_a_new_node_ends_up_unsealed_with_the_wanted_root_token_and_a_kv_engine() -> None:
    fake = FakeVault()

    made = await prepare(fake.vault, DevOptions(root_token_id="root"))
    written = await outcome_of(
        fake.vault,
        request_for(Operation.UPDATE, "secret/data/app", {"data": {"a": 1}}, token="root"),
    )

    assert made.root_token == "root"
    assert isinstance(written, Response)
    await fake.stop()


@on_loop
async def test_the_first_root_token_does_not_outlive_the_wanted_one() -> None:
    fake = FakeVault()
    await prepare(fake.vault, DevOptions(root_token_id="root"))

    listed = await outcome_of(fake.vault, request_for(Operation.LIST, "auth/token/accessors", token="root"))

    assert isinstance(listed, Response)
    assert len(msgspec.to_builtins(listed.data)["keys"]) == 1
    await fake.stop()


@on_loop
async def test_a_node_that_is_initialized_already_is_rejected() -> None:
    fake = FakeVault()
    await prepare(fake.vault, DevOptions())

    with pytest.raises(DevFailed, match=r"^sys/init: Vault is already initialized$"):
        await prepare(fake.vault, DevOptions())
    await fake.stop()


@pytest.mark.parametrize(("version", "mounted"), [(2, "2"), (1, "1"), (0, None)])
@on_loop
async def test_the_engine_at_secret_has_the_wanted_version_or_is_left_out(version: int, mounted: str | None) -> None:
    fake = FakeVault()
    made = await prepare(fake.vault, DevOptions(kv_version=version))

    mounts = data_of(await fake.read("sys/mounts", token=made.root_token))

    assert mounts.get("secret/", {"options": {"version": None}})["options"]["version"] == mounted
    await fake.stop()


@pytest.mark.usefixtures("permissive_umask")
def test_the_token_is_stored_for_its_owner_alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    options = DevOptions(cluster_file=str(tmp_path / "cluster.json"))

    assert store(MADE, options, "http://127.0.0.1:8200") == ""

    file = tmp_path / ".vault-token"
    assert file.read_text() == MADE.root_token
    assert json.loads((tmp_path / "cluster.json").read_text()) == {
        "nodes": [{"api_address": "http://127.0.0.1:8200"}],
        "ca_cert_path": "",
        "root_token": MADE.root_token,
    }
    assert {stat.S_IMODE(each.stat().st_mode) for each in tmp_path.iterdir()} == {0o600}


def test_a_token_that_cannot_be_stored_is_a_note_and_no_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "missing"))

    note = store(MADE, DevOptions(), "")

    assert note.startswith("The root token was not stored: [Errno 2] No such file or directory")
    assert MADE.root_token not in note


def test_the_notice_names_address_key_token_and_authority() -> None:
    with prepared(DevOptions(has_tls=True)) as options:
        text = notice(MADE, options, "https://127.0.0.1:8200")

    assert all(part in text for part in ("'https://127.0.0.1:8200'", MADE.unseal_key, MADE.root_token))
    assert f"export VAULT_CACERT='{options.tls_directory}/vault-ca.pem'" in text


def test_development_mode_listens_where_it_is_told() -> None:
    config = dev_config(DevOptions(listen_address="127.0.0.1:9200"))

    assert [listener_name(each) for each in config.listener] == ['listener "tcp" at 127.0.0.1:9200']
    for address in ("here", "127.0.0.1:", ":99999"):
        with pytest.raises(DevFailed, match=f"-dev-listen-address: '{address}' is not an address like"):
            dev_config(DevOptions(listen_address=address))


def test_certificates_are_good_for_strict_clients_and_go_with_the_server() -> None:
    with prepared(DevOptions(has_tls=True, listen_address="127.0.0.2:8200", tls_names=("vault.test",))) as options:
        listener = dev_config(options).listener[0]
        assert isinstance(listener, Listener)
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(listener.tls_cert_file, listener.tls_key_file)
        client = ssl.create_default_context(cafile=Path(options.tls_directory) / "vault-ca.pem")
        client.verify_flags |= ssl.VerifyFlags.VERIFY_X509_STRICT

        for name in ("127.0.0.1", "127.0.0.2", "localhost", "vault.test"):
            shake_hands(client, server, name)

    assert not Path(options.tls_directory).exists()


def shake_hands(client: ssl.SSLContext, server: ssl.SSLContext, name: str) -> None:
    """Let a client and a server talk in memory; raises if one does not trust the other."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server, server_hostname=name),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(3):
        for end in ends:
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
    assert ends[0].getpeercert()
