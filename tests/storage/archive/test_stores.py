"""Directories and buckets. Each bucket that gets a request is on loopback, with explicit keys."""

import asyncio
import os
import shutil
import sys
import threading
from asyncio import run
from functools import partial

import msgspec
import pytest

from conclave.providers.aws.s3.settings import S3Settings, bucket_endpoint
from conclave.providers.aws.s3.store import PART_BYTES, S3Store, open_bucket
from conclave.storage.archive import objects
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.directory import DirectoryStore
from conclave.storage.archive.objects import one_piece
from conclave.storage.archive.probe import probed
from conclave.storage.archive.urls import open_url
from conclave.storage.errors import ObjectStoreError
from tests.storage.archive.histories import SECOND, START, History, replayed
from tests.support.harness import free_ports

pytestmark = pytest.mark.usefixtures("loopback_only")
LOCAL = {"aws_s3_bucket": "b", "aws_s3_endpoint": "127.0.0.1", "aws_access_key_id": "a", "aws_secret_access_key": "s"}


def s3(bucket, **more):
    return S3Store(msgspec.convert(bucket.config(**more), S3Settings), "/my vault/")


async def probe(store):
    async with probed(Archive(store, "v")) as found:
        return found.is_conditional


@pytest.fixture(params=["directory", pytest.param("bucket", marks=pytest.mark.servers)])
def store(request, tmp_path):
    return DirectoryStore(tmp_path) if request.param == "directory" else s3(request.getfixturevalue("bucket"))


def test_one_of_several_creators_wins(store):
    async def race():
        return await asyncio.gather(*(store.create("d/a", bytes([number])) for number in range(4)))

    results = run(race())

    assert sum(results) == 1
    assert run(store.read("d/a")) == bytes([results.index(True)])


def test_listing_and_deleting(store):
    for name in ("d/4", "d/3", "d/1", "d/2", "dd/1", "top"):
        run(store.create(name, b"xy"))

    run(store.delete(["d/3", "d/absent"]))

    assert run(store.list()) == {"top": 2}
    assert list(run(store.list("d"))) == ["d/1", "d/2", "d/4"]
    assert list(run(store.list("d", after="d/1", before="d/4"))) == ["d/2"]
    assert (run(store.list("absent")), run(store.read("d/3"))) == ({}, None)


def test_pages_tell_the_size_and_the_time(store):
    async def listed():
        return [each async for page in store.pages("d", after="d/1") for each in page.items()]

    for name in ("d/1", "d/2"):
        run(store.create(name, b"xy"))

    [(name, stamp)] = run(listed())

    assert (name, stamp.size_bytes, stamp.stored_ns > 0) == ("d/2", 2, True)


def test_a_large_object_is_streamed(store):
    pieces = [os.urandom(PART_BYTES // 4) for _ in range(5)]

    async def source():
        for piece in pieces:
            yield piece

    async def copy():
        await store.upload("large", source())
        return [piece async for piece in store.stream("large")]

    received = run(copy())

    assert b"".join(received) == b"".join(pieces)
    assert len(received) > 5


def test_an_upload_whose_source_fails_leaves_no_object(store):
    async def source():
        yield b"half"
        raise LookupError

    with pytest.raises(LookupError):
        run(store.upload("base", source()))
    assert run(store.read("base")) is None


def test_the_probe_leaves_nothing(store):
    assert run(probe(store))
    assert not run(store.list()) | run(store.list("v.segments"))


def test_files_are_private_and_leftovers_are_removed(tmp_path):
    history = History(DirectoryStore(tmp_path / "a/b"))
    (leftover := tmp_path / "a/b/.upload-0.incomplete").touch()
    os.utime(leftover, (0, 0))

    history.save()

    assert sorted(path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")) == [0o600] * 3 + [0o700] * 3


def test_a_vanished_directory_takes_no_segment(tmp_path):
    history = History(DirectoryStore(tmp_path / "a"))
    shutil.rmtree(tmp_path / "a")

    with pytest.raises(ObjectStoreError, match="no such file or directory"):
        history.sync()


def test_a_hanging_disk_ends_at_the_deadline(tmp_path, monkeypatch):
    mended = threading.Event()
    monkeypatch.setattr(os, "fsync", lambda _: mended.wait())
    monkeypatch.setattr(objects, "STEP_SECONDS_MAX", 0.01)

    with pytest.raises(ObjectStoreError, match="no response within"):
        run(DirectoryStore(tmp_path).create("a", b""))
    mended.set()


def test_foreign_entries_of_a_directory_are_ignored(tmp_path):
    history = History(DirectoryStore(tmp_path))
    for directory in (tmp_path, tmp_path / history.archive.segment_directory):
        (directory / "loop").symlink_to("loop")
        (directory / os.fsdecode(b"\xff\n")).touch()
        (directory / ".upload-0.incomplete").mkdir()
        os.utime(directory / ".upload-0.incomplete", (0, 0))

    history.grow(1)

    assert run(probe(history.archive.store))
    assert run(history.archive.head()).checksum == history.head.checksum


@pytest.mark.servers
class TestBucket:
    @pytest.mark.parametrize("name", ["/notes.txt", "./a", "..", "a\x01", "a\x7f"])
    def test_foreign_names_are_ignored(self, bucket, tmp_path, name):
        history, date_ns = (
            History(open_url(bucket.url("a b+é&"), partial(open_bucket, bucket.variables))).grow(3),
            START + 3 * SECOND,
        )
        fetched = history.fetch(date_ns)

        for directory in ("", f"{history.archive.segment_directory}/x/", f"{history.archive.segment_directory}/"):
            bucket.put(f"a b+é&/{directory}{name}", b"foreign")

        assert run(probe(history.archive.store))
        assert history.fetch(date_ns) == fetched
        assert replayed(fetched, tmp_path) == history.states[date_ns]

    def test_a_listing_with_foreign_names_follows_its_pages(self, bucket):
        def respond(_):
            is_first = "continuation-token=a%2Fb%3D" not in bucket.calls[-1]["path"]
            keys = ["d//x", "d/1", "d/1&#x1;"] if is_first else ["d/2"]
            contents = "".join(f"<Contents><Key>my vault/{key}</Key><Size>1</Size></Contents>" for key in keys)
            token = "<NextContinuationToken>a/b=</NextContinuationToken>" * is_first
            return 200, f"<ListBucketResult>{contents}{token}</ListBucketResult>"

        bucket.on("LIST", respond)

        assert list(run(s3(bucket).list("d", after="d/0"))) == ["d/1", "d/1\ufffd", "d/2"]

    @pytest.mark.parametrize(
        ("response", "reason"),
        [
            ((403, "<Error><Code>AccessDenied</Code>secret</Error>"), "status 403, AccessDenied"),
            ((200, "<ListBucketResult><NextContinuationToken>a</NextContinuationToken></ListBucketResult>"), "of S3"),
            ((301, ""), "another region"),
            ((200, "<html></html>"), "the response is not that of S3"),
            ((200, "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>"), "not that of S3"),
        ],
    )
    def test_a_failed_listing_gives_its_reason(self, bucket, response, reason):
        bucket.answer("LIST", *response)

        with pytest.raises(ObjectStoreError, match=f"{reason}$"):
            run(s3(bucket).list())

    def test_it_and_its_copy_give_the_same_file(self, bucket, tmp_path):
        history, date_ns = (
            History(open_url(bucket.url(), partial(open_bucket, bucket.variables))).grow(3),
            START + 3 * SECOND,
        )
        fetched = history.fetch(date_ns)

        bucket.copy_to(tmp_path)
        history.archive.store = open_url(f"file://{tmp_path}/vault", partial(open_bucket, {}))

        assert history.fetch(date_ns) == fetched
        assert replayed(fetched, tmp_path) == history.states[date_ns]

    def test_ignored_conditions_are_detected(self, bucket):
        bucket.ignores_conditions = True

        assert not run(probe(open_url(bucket.url(), partial(open_bucket, bucket.variables))))

    def test_rejected_conditions_are_detected(self, bucket):
        bucket.on("PUT", lambda forward: (501, "") if "if-none-match" in bucket.calls[-1]["headers"] else forward())

        assert not run(probe(s3(bucket)))

    def test_an_append_whose_response_is_an_error_counts_if_it_was_stored(self, bucket):
        history = History(s3(bucket))
        bucket.fail("PUT", status=503, times=1, is_applied=True)

        history.grow(1)

        assert run(history.archive.head()).checksum == history.head.checksum

    def test_a_stall_ends_at_the_deadline(self, bucket, monkeypatch):
        monkeypatch.setattr(objects, "STEP_SECONDS_MAX", 0.05)
        bucket.stall("PUT")

        with pytest.raises(ObjectStoreError, match="no response within"):
            run(s3(bucket).create("a", b""))

    def test_an_error_does_not_quote_the_response(self, bucket):
        bucket.on("PUT", lambda _: (403, "<Error><Code>InvalidToken</Code><Token-0>secret</Token-0></Error>"))

        with pytest.raises(ObjectStoreError, match=r"^cannot write s3://[\w-]+/my vault/a: status 403, InvalidToken$"):
            run(s3(bucket).upload("a", one_piece(b"x")))

    def test_a_missing_bucket_is_not_an_empty_archive(self, bucket):
        store = s3(bucket, aws_s3_bucket="absent")

        for call in (store.read, store.list):
            with pytest.raises(ObjectStoreError, match="NoSuchBucket"):
                run(call("a"))

    def test_a_closed_port_is_named(self, bucket):
        with pytest.raises(ObjectStoreError, match="connection refused"):
            run(probe(s3(bucket, aws_s3_endpoint=f"127.0.0.1:{free_ports(1)[0]}")))

    @pytest.mark.parametrize(
        ("settings", "header", "value"),
        [
            ({}, "security-token", None),
            ({"aws_session_token": "own"}, "security-token", "own"),
            ({"aws_s3_server_side_encryption": True}, "server-side-encryption", "AES256"),
            ({"aws_s3_enable_kms": True}, "server-side-encryption", "aws:kms"),
            ({"aws_s3_enable_kms": True, "aws_s3_kms_key": "k"}, "server-side-encryption-aws-kms-key-id", "k"),
        ],
    )
    def test_settings_reach_the_server_and_override_the_environment(self, bucket, monkeypatch, settings, header, value):
        monkeypatch.setenv("AWS_SESSION_TOKEN", "other")
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"{bucket.address}/other")
        bucket.on("PUT", lambda _: (200, "", ("ETag", '"1"')))

        run(s3(bucket, **settings).create("a", b""))

        assert bucket.calls[0]["headers"].get(f"x-amz-{header}") == value
        assert bucket.calls[0]["path"] == f"/{bucket.name}/my%20vault/a"


@pytest.mark.parametrize(
    ("settings", "environment", "endpoint"),
    [
        ({"aws_s3_region": "eu-west-1"}, {}, "https://b.s3.eu-west-1.amazonaws.com"),
        ({"aws_s3_region": "eusc-de-east-1"}, {}, "https://b.s3.eusc-de-east-1.amazonaws.eu"),
        ({"aws_s3_region": "us-iso-east-1"}, {}, "https://b.s3.us-iso-east-1.c2s.ic.gov"),
        ({"aws_s3_endpoint": "s3.test:443"}, {}, "https://b.s3.test"),
        ({"aws_s3_bucket": "a.b"}, {"AWS_REGION": "cn-north-1"}, "https://s3.cn-north-1.amazonaws.com.cn"),
        ({"aws_s3_endpoint": "s3.test:9", "aws_s3_disable_tls": True}, {}, "http://b.s3.test:9"),
        ({"aws_s3_endpoint": "s3.test", "aws_s3_force_path_style": True}, {}, "https://s3.test"),
        ({"aws_s3_endpoint": "http://[::1]:9/"}, {}, "http://[::1]:9"),
        ({}, {"AWS_ENDPOINT_URL": "http://s3.test"}, "http://s3.test"),
    ],
)
def test_the_endpoint_follows_from_the_settings(settings, environment, endpoint):
    assert bucket_endpoint(S3Settings(**{"aws_s3_bucket": "b"} | settings), environment).origin == endpoint


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"aws_s3_bucket": "a/b"}, "aws_s3_bucket"),
        ({"aws_session_token": "a\n"}, "aws_session_token"),
        ({"aws_secret_access_key": ""}, "need both"),
        ({"aws_s3_kms_key": "k"}, "needs aws_s3_enable_kms"),
        ({"aws_s3_enable_kms": True, "aws_s3_server_side_encryption": True}, "exclude each other"),
        ({"aws_s3_endpoint": "http://user:password@127.0.0.1"}, "without a user"),
        ({"aws_s3_endpoint": "https://127.0.0.1", "aws_s3_disable_tls": True}, "contradicts"),
    ],
)
def test_invalid_settings_are_rejected(settings, message):
    with pytest.raises(ObjectStoreError, match=message):
        S3Store(S3Settings(**LOCAL | settings), "")


def test_only_the_credentials_of_the_node_need_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "botocore.auth", None)

    S3Store(S3Settings(**LOCAL), "")
    with pytest.raises(ObjectStoreError, match="extra 's3'"):
        S3Store(S3Settings(aws_s3_bucket="b", aws_s3_endpoint="127.0.0.1"), "")


@pytest.mark.parametrize("name", ["full", "empty", "absent"])
def test_an_empty_or_missing_object_does_not_count_as_unreadable(store, name):
    run(store.create("full", b"xy"))
    run(store.create("empty", b""))

    run(store.check_readable(name))
