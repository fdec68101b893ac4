"""The signer's keys in memory and in their file. The vault is a fake."""

import base64
import hashlib
import json
import time

import pytest

from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.kubernetes.plugins.public_keys import PublicKeys


def key(der):
    key_id = base64.urlsafe_b64encode(hashlib.sha256(der).digest()).rstrip(b"=").decode()
    pem = f"-----BEGIN PUBLIC KEY-----\n{base64.b64encode(der).decode()}\n-----END PUBLIC KEY-----\n"
    return {"key_id": key_id, "public_key": pem}


def key_set(*keys):
    return {"keys": list(keys), "max_token_ttl": 600, "refresh_hint": 10}


class FakeVault:
    is_down = is_closed = False

    def __init__(self, *keys):
        self.data = key_set(*keys)
        self.calls = 0

    def call(self, *_, **__):
        self.calls += 1
        return self.data

    def problem(self):
        return ""


def started(vault, file):
    return PublicKeys(vault, "signer/keys", str(file), Metrics("test"))


def listed(keys):
    return [each.der for each in keys.current(time.monotonic()).keys]


def test_an_unknown_key_is_read_and_saved_once(tmp_path):
    vault = FakeVault(key(b"old"))
    keys = started(vault, tmp_path / "new" / "keys")
    keys.step()
    vault.data = key_set(key(b"new"))

    found = [keys.ensure(key(b"new")["key_id"], time.monotonic() + 60) for _ in range(3)]

    assert (found, vault.calls) == ([True] * 3, 2)
    assert listed(keys) == listed(started(FakeVault(), tmp_path / "new" / "keys")) == [b"new"]


def test_an_unusable_response_does_not_replace_the_keys(tmp_path):
    vault = FakeVault(key(b"old"))
    keys = started(vault, tmp_path / "keys")
    keys.step()
    vault.data = key_set()

    keys.step()

    assert "not the keys of a configured signer" in keys.problem()
    assert listed(keys) == listed(started(vault, tmp_path / "keys")) == [b"old"]


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\xff\x00\xfe",
        b"[]",
        json.dumps(key_set(key(b"a"))).encode()[:-9],
        json.dumps(key_set(key(b"a") | {"key_id": key(b"b")["key_id"]})).encode(),
        json.dumps(key_set(key(b"a")) | {"refresh_hint": 0}).encode(),
        b'{"a":' + b"[" * 100_000,
    ],
    ids=["empty", "binary", "list", "truncated", "changed key", "no hint", "nested"],
)
def test_a_damaged_file_is_ignored_and_replaced(tmp_path, content):
    (tmp_path / "keys").write_bytes(content)
    keys = started(FakeVault(key(b"good")), tmp_path / "keys")

    with pytest.raises(AgentError, match="has no public keys"):
        listed(keys)
    keys.step()

    assert listed(started(FakeVault(), tmp_path / "keys")) == [b"good"]


def test_a_file_that_cannot_be_written_does_not_stop_the_signer(tmp_path):
    (tmp_path / "file").touch()
    keys = started(FakeVault(key(b"a")), tmp_path / "file" / "keys")

    keys.step()

    assert (listed(keys), keys.problem()) == ([b"a"], "")
