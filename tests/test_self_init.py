"""conclave/self_init: a node in memory with `initialize` blocks."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from conclave.addresses import Addresses
from conclave.config import ServerConfig
from conclave.config_reader import load
from conclave.core.contract import Response
from conclave.core.errors import PermissionDenied
from conclave.presentation import sanitized
from conclave.process import StartFailed
from conclave.self_init import procedure
from conclave.self_init.procedure import initialize, require_complete
from conclave.system.joining import JoinTarget
from conclave.system.seals import load_seals
from tests.fakes import FakeVault, data_of, on_loop

SEAL = f'seal "static" {{ current_key = "{"ab" * 32}", current_key_id = "a" }}\n'
SETUP = """
initialize "access" {
  request "admin" {
    operation = "create"
    path = "/auth/token/create-orphan"
    data = {
      id = { eval_source = "env", eval_type = "string", env_var = "ADMIN", require_present = true }
      policies = ["root"]
    }
  }
  request "own" { operation = "read", path = "auth/token/lookup-self" }
}
initialize "secrets" {
  request "mount" { operation = "update", path = "sys/mounts/kv", data = { type = "kv" } }
  request "again" { operation = "update", path = "sys/mounts/kv", data = { type = "kv" }, allow_failure = true }
  request "never" { operation = "delete", path = "sys/mounts/kv", when = false }
  request "store" {
    operation = "update"
    path = "kv/a"
    data = {
      count = { eval_source = "file", eval_type = "int", path = "FOLDER/count" }
      type = {
        eval_source = "request", eval_type = "string", initialize_name = "secrets", request_name = "mount"
        field_selector = ["data", "type"]
      }
      root = {
        eval_source = "response", eval_type = "string", initialize_name = "access", response_name = "own"
        field_selector = ["data", "id"]
      }
      text = { eval_source = "template", eval_type = "string", template = "{{ .requests.secrets.mount.path | uppercase }}" }
    }
  }
}
"""


def configured(folder: Path, blocks: str) -> ServerConfig:
    (folder / "count").write_text("7\n")
    (folder / "a.hcl").write_text(
        f'storage "raft" {{ path = "{folder}" }}\nlistener "tcp" {{ tls_disable = true }}\n'
        + blocks.replace("FOLDER", str(folder))
    )
    return load([folder], {}).config


@asynccontextmanager
async def node(config: ServerConfig) -> AsyncIterator[FakeVault]:
    fake = FakeVault(seals=load_seals(config.seal))
    try:
        yield fake
    finally:
        await fake.stop()


@on_loop
async def test_the_requests_run_once_in_order_and_the_root_token_is_revoked(tmp_path: Path) -> None:
    config = configured(tmp_path, SEAL + SETUP)
    async with node(config) as fake:
        await initialize(config, fake.lifecycle, [], {"ADMIN": "admin-token"})
        await initialize(config, fake.lifecycle, [], {})
        require_complete(config, fake.lifecycle)

        stored = data_of(await fake.read("kv/a", token="admin-token"))
        assert isinstance(await fake.read("kv/a", token=stored.pop("root")), PermissionDenied)
        assert stored == {"count": 7, "type": "kv", "text": "SYS/MOUNTS/KV"}
        assert isinstance(await fake.write("sys/rotate/root", token="admin-token"), Response)


@pytest.mark.parametrize(
    ("blocks", "reason"),
    [
        (SETUP, 'initialize "access", request "admin": the variable ADMIN is not set'),
        ('initialize "a" { request "b" { operation = "post", path = "x" } }', "operation must be one of"),
        ('initialize "a" { request "b" { operation = "read" } }', "path is missing"),
        ('initialize "a" { request "b" { operation = "read", path = "x", date = {} } }', "date is none of"),
        ('initialize "a" {}\ninitialize "a" {}', "must be unique"),
        ('initialize "a" { when = { eval_source = "cel", eval_type = "bool" } }', "'cel' is not supported"),
    ],
)
@on_loop
async def test_an_invalid_block_initialises_nothing(tmp_path: Path, blocks: str, reason: str) -> None:
    config = configured(tmp_path, SEAL + blocks)
    async with node(config) as fake:
        with pytest.raises(StartFailed, match=reason):
            await initialize(config, fake.lifecycle, [], {})

        assert not fake.lifecycle.is_initialized


@on_loop
async def test_a_node_whose_request_has_failed_does_not_start_again(tmp_path: Path) -> None:
    config = configured(tmp_path, SEAL + SETUP.replace("allow_failure = true", "allow_failure = false"))
    async with node(config) as fake:
        with pytest.raises(StartFailed, match='request "again": 400 path is already in use'):
            await initialize(config, fake.lifecycle, [], {"ADMIN": "admin-token"})

        assert len(data_of(await fake.list("auth/token/accessors", token="admin-token"))["keys"]) == 1
        with pytest.raises(StartFailed, match="have not run to their end"):
            require_complete(config, fake.lifecycle)


@on_loop
async def test_a_node_with_key_shares_waits_for_its_operator(tmp_path: Path) -> None:
    config = configured(tmp_path, SETUP)
    async with node(config) as fake:
        await initialize(config, fake.lifecycle, [], {})

        assert not fake.lifecycle.is_initialized


@on_loop
async def test_a_node_that_finds_a_cluster_founds_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def answer(*_: Any) -> None:
        pass

    monkeypatch.setattr(procedure, "ask_challenge", answer)
    config = configured(tmp_path, SEAL + SETUP)
    async with node(config) as fake:
        await initialize(config, fake.lifecycle, [JoinTarget("https://other.example")], {"ADMIN": "admin-token"})

        assert not fake.lifecycle.is_initialized


def test_json_says_the_same_and_no_value_is_shown(tmp_path: Path) -> None:
    request = {"operation": "update", "path": "kv/a", "data": {"password": "hunter2"}}
    (tmp_path / "b.json").write_text(json.dumps({"initialize": [{"second": {"request": [{"store": request}]}}]}))

    config = configured(tmp_path, 'initialize "first" {}')

    assert [(block.name, block.requests) for block in config.initialize] == [
        ("first", ()),
        ("second", (("store", request),)),
    ]
    assert "hunter2" not in repr(config) + repr(sanitized(config, Addresses("", "", ("", 0))))
