"""Each member tries the place of an archive."""

import contextlib
import errno
import os

import pytest

from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.storage.archive import nfs
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.directory import DirectoryStore
from conclave.system.backup.archiving import locations, trial
from tests.support.fakes import on_loop, started_standby, started_vault
from tests.system.backup.archiving.archived import CONFIG, Archived

BUCKET = {"storage_type": "aws-s3", "interval": "1h", "aws_s3_bucket": "b", "aws_s3_endpoint": "127.0.0.1"}
KEY = {"aws_access_key_id": "a", "aws_secret_access_key": "very-secret"}


@contextlib.asynccontextmanager
async def pair(allowed):
    """Yield the leader, the standby, and the fields of an archive."""
    async with started_vault() as fake, started_standby(fake) as standby:
        standby.node.archives.allowed_paths = [allowed]
        yield fake, standby, Archived(fake, allowed).fields
    await fake.node.archives.stop()


def failing(number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    return fail


@pytest.mark.parametrize(("is_append_only", "left"), [(False, 0), (True, 4)])
@on_loop
async def test_a_shared_directory_gives_no_warning(tmp_path, is_append_only, left):
    async with pair(tmp_path) as (leader, _, fields):
        outcome = await leader.write(CONFIG, fields | {"append_only": is_append_only})

    assert not outcome.warnings
    assert len(list(tmp_path.rglob("*probe*"))) == left


@pytest.mark.parametrize("sync_interval", ["1s", "0"])
@on_loop
async def test_missing_hard_links_are_named(tmp_path, monkeypatch, sync_interval):
    monkeypatch.setattr(os, "link", failing(errno.EPERM))
    async with pair(tmp_path) as (leader, _, fields):
        outcome = await leader.write(CONFIG, fields | {"sync_interval": sync_interval})

    assert isinstance(outcome, InvalidRequest)
    assert "hard links" in str(outcome)
    assert not list(tmp_path.rglob("*probe*"))


@pytest.mark.parametrize(("mount", "count"), [("nfs4 rw,hard", 1), ("nfs4 rw,lookupcache=pos", 0), ("ext4 rw", 0)])
@on_loop
async def test_nfs_that_remembers_missing_names_gives_a_warning(tmp_path, monkeypatch, mount, count):
    (tmp_path / "mounts").write_text(f"a:/ / nfs rw 0 0\na:/b {tmp_path}/my\\040share {mount} 0 0\n")
    monkeypatch.setattr(nfs, "MOUNTS", tmp_path / "mounts")
    async with pair(tmp_path / "my share") as (leader, _, fields):
        outcome = await leader.write(CONFIG, fields)

    assert list(outcome.warnings or ()) == [nfs.STALE_LOOKUPS] * count


class OfAnotherUser(DirectoryStore):
    _new_file = failing(errno.EACCES)


@pytest.mark.parametrize(
    ("kind", "name", "fault"), [(OfAnotherUser, "main", "permission denied"), (DirectoryStore, "own", trial.NOT_SHARED)]
)
@on_loop
async def test_a_new_place_that_a_voter_cannot_use_is_rejected(tmp_path, monkeypatch, kind, name, fault):
    async def seen_by_the_member(*_):
        return Archive(kind(tmp_path / name), "vault-snapshot")

    monkeypatch.setattr(trial, "open_archive", seen_by_the_member)
    async with pair(tmp_path) as (leader, _, fields):
        outcome = await leader.write(CONFIG, fields)

        assert isinstance(outcome, InvalidRequest)
        assert all(each in str(outcome) for each in ("node n2", fault, "user id"))
        assert isinstance(await leader.read(CONFIG), NotFound)


@on_loop
async def test_a_failing_member_does_not_block_a_change(tmp_path):
    async with pair(tmp_path) as (leader, standby, fields):
        await leader.write(CONFIG, fields)
        standby.node.archives.allowed_paths = []

        [warning] = (await leader.write(CONFIG, {"retain": 3})).warnings

    assert "allowed_paths" in warning


@pytest.mark.parametrize(
    ("attribute", "value", "reason"),
    [
        ("is_reachable", False, "does not respond"),
        ("announced", {"is_sealed": True}, "is sealed"),
    ],
)
@on_loop
async def test_a_member_that_cannot_be_asked_gives_a_warning(tmp_path, attribute, value, reason):
    async with pair(tmp_path) as (leader, standby, fields):
        setattr(standby.replica, attribute, value)

        [warning] = (await leader.write(CONFIG, fields)).warnings

    assert warning.startswith(f"the node n2 {reason}")


@on_loop
async def test_the_store_warns_once_and_its_key_travels_encrypted(tmp_path, monkeypatch):
    class Versioned(DirectoryStore):
        async def upload_sample(self, name, data):
            return [*await super().upload_sample(name, data), "versioning"]

    monkeypatch.setattr(locations, "S3Store", lambda *_: Versioned(tmp_path))
    async with pair(tmp_path) as (leader, standby, _):
        messages, serve = [], standby.replica.member_handler
        standby.replica.member_handler = lambda body, sender: messages.append(body) or serve(body, sender)

        outcome = await leader.write(CONFIG, BUCKET | KEY)

    assert list(outcome.warnings) == ["versioning"]
    assert messages
    assert b"very-secret" not in b"".join(messages)
