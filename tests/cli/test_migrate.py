"""`operator migrate` between data directories, and what it refuses. tests/e2e/stores has the external stores."""

import asyncio
import os
from contextlib import ExitStack, closing
from unittest.mock import AsyncMock

import pytest

from conclave.config.reader import load_migration
from conclave.config.schema import MigrationConfig, RaftStorage
from conclave.server.moving import destination, source
from conclave.server.moving.common import MigrationFailed
from conclave.storage.barrier.keyring import KEY_BYTES, Keyring, wrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY, ROOT_KEY_KEY, SEAL_CONFIG_KEY, SealConfig, wrap_root_key
from conclave.storage.environment import lock_directory
from conclave.storage.state.store import LmdbState
from conclave.storage.state.writeset import WriteSet
from conclave.storage.wal.file_log import FileLog
from conclave.telemetry import logs

TIME_NS = 10**18
SOURCE = 'storage_source "raft" { path = "DIRECTORY/a" }\n'
DESTINATION = 'storage_destination "raft" { path = "DIRECTORY/b" }\ncluster_addr = "https://127.0.0.1:8201"\n'


@pytest.fixture
def migrate(shell, tmp_path, monkeypatch):
    monkeypatch.setattr(logs, "configure", lambda *_: None)

    def run(text, *flags, encoding="utf-8"):
        file = tmp_path / "migrate.hcl"
        file.write_text(text.replace("DIRECTORY", str(tmp_path)), encoding)
        return shell("operator", "migrate", f"-config={file}", *flags)

    return run


@pytest.fixture
def records(tmp_path):
    """Found the source, and return its records."""
    key = os.urandom(KEY_BYTES)
    found = {os.urandom(32): os.urandom(1000) for _ in range(1000)} | {
        SEAL_CONFIG_KEY: SealConfig(1, 1).encode(),
        ROOT_KEY_KEY: wrap_root_key(key, key),
        KEYRING_KEY: wrap_keyring(key, Keyring.generate(1)),
    }

    async def portions():
        yield sorted(found.items())

    storage = RaftStorage(path=str(tmp_path / "a"))
    asyncio.run(destination.write(MigrationConfig(storage, storage), portions(), TIME_NS, 1))
    return found


def stored(directory):
    with closing(LmdbState(directory / "state")) as state, closing(state.open_reader()) as reader:
        return dict(reader.pairs())


def test_the_destination_gets_every_record_once(migrate, records, tmp_path):
    assert migrate(SOURCE + DESTINATION, encoding="utf-16").out.startswith("Success!")

    assert stored(tmp_path / "b") == records
    assert "is not empty" in migrate(SOURCE + DESTINATION).err


@pytest.mark.usefixtures("records")
def test_the_destination_starts_at_the_time_of_the_source(migrate, tmp_path):
    assert migrate(SOURCE + DESTINATION).code == 0

    with closing(LmdbState(tmp_path / "b" / "state")) as state:
        assert state.applied_record.time_ns == TIME_NS


def test_entries_that_only_the_log_has_are_included(migrate, records, tmp_path):
    key = os.urandom(32)
    with closing(FileLog(tmp_path / "a" / "log")) as log:
        log.append(None, [(log.hard_state[0], log.last_index + 1, 0, WriteSet(1, [(key, b"late")]).encode())])

    assert migrate(SOURCE + DESTINATION).code == 0

    assert stored(tmp_path / "b") == records | {key: b"late"}
    assert stored(tmp_path / "a") == records


@pytest.mark.usefixtures("records")
def test_a_directory_in_use_is_refused(migrate, tmp_path):
    with ExitStack() as stack:
        stack.callback(os.close, lock_directory(tmp_path / "a" / "log"))

        assert "stop it first" in migrate(SOURCE + DESTINATION).err


@pytest.mark.usefixtures("records")
@pytest.mark.parametrize("pattern", ["state/data.mdb", "log/*.log"])
def test_a_damaged_source_leaves_no_destination(migrate, tmp_path, pattern):
    with next((tmp_path / "a").glob(pattern)).open("r+b") as file:
        file.write(b"x" * 16384)

    run = migrate(SOURCE + DESTINATION)

    assert (run.code, "storage_source: " in run.err) == (2, True)
    assert not (tmp_path / "b").exists()


@pytest.mark.usefixtures("records")
def test_a_source_that_starts_meanwhile_leaves_the_destination_empty(migrate, tmp_path, monkeypatch):
    monkeypatch.setattr(source, "_require_others_stopped", AsyncMock(side_effect=[None, MigrationFailed("running")]))

    assert "running" in migrate(SOURCE + DESTINATION).err
    assert list((tmp_path / "b").iterdir()) == []


def test_the_variable_of_postgresql_fills_only_the_block_without_a_url(tmp_path):
    file = tmp_path / "migrate.hcl"
    file.write_text(
        'storage_source "postgresql" { connection_url = "postgres:///a" }\nstorage_destination "postgresql" {}'
    )

    config, _ = load_migration(file, {"VAULT_PG_CONNECTION_URL": "postgres:///b"})

    assert config.storage_source.connection_url == "postgres:///a"
    assert config.storage_destination.connection_url == "postgres:///b"


def test_the_data_of_a_vault_is_left_to_the_import(migrate, tmp_path):
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "vault.db").touch()

    assert "conclave operator import" in migrate(SOURCE + DESTINATION).err
    assert [file.name for file in (tmp_path / "a").iterdir()] == ["vault.db"]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "expected one storage_source block, not 0"),
        (SOURCE + SOURCE + DESTINATION, "expected one storage_source block, not 2"),
        (SOURCE + DESTINATION.replace("destination", "destinaton"), "did you mean storage_destination?"),
        (SOURCE + DESTINATION.partition("\n")[0], "needs the cluster_addr"),
        (SOURCE + DESTINATION.replace("8201", "port"), "cluster_addr"),
        (SOURCE + DESTINATION.replace("/b", "/b/../a"), "the same path"),
        (SOURCE + DESTINATION, "there is no directory"),
        (SOURCE + 'storage_destination "inmem" {}', "keeps no data"),
        ('storage_source "raft" {}\n' + DESTINATION, "path is missing"),
        ('storage_source "consul" {}\n' + DESTINATION, "conclave operator import"),
        ('storage_source "raft" {', "migrate.hcl:1"),
    ],
)
def test_a_wrong_configuration_is_refused_with_the_reason(migrate, text, reason):
    run = migrate(text)

    assert run.code == 2
    assert reason in run.err


@pytest.mark.parametrize(
    ("flag", "reason"),
    [
        ("-start=core/", "all records or none"),
        ("-reset", "leaves no lock"),
        ("-max-parallel=0", "at least 1"),
        ("-log-level=loud", "must be one of"),
        ("-config=", "exactly one config path"),
    ],
)
def test_a_wrong_flag_is_refused_with_the_reason(migrate, flag, reason):
    run = migrate(SOURCE + DESTINATION, flag)

    assert run.code == 1
    assert reason in run.err
