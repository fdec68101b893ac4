"""The store and the probe in buckets that protect their objects, or differ from Amazon's."""

import os
from asyncio import run

import msgspec
import pytest

from conclave.providers.aws.s3.settings import S3Settings
from conclave.providers.aws.s3.store import PART_BYTES, VERSIONED, S3Store
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.objects import one_piece
from conclave.storage.archive.probe import probed
from conclave.storage.errors import InColdStorage, ObjectStoreError
from tests.storage.archive.histories import SECOND, START, History, replayed
from tests.support import bucket_deviations as like
from tests.support.buckets import GOOGLE_KEY

pytestmark = [pytest.mark.servers, pytest.mark.usefixtures("loopback_only")]
PROVIDERS = [like.object_lock, like.required_conditions, like.limited_to_prefix, like.no_bulk_deletion, like.google]


def opened(bucket, *deviations, prefix="vault", **more):
    bucket.deviations = deviations
    key = {"aws_access_key_id": GOOGLE_KEY} if like.google in deviations else {}
    return S3Store(msgspec.convert(bucket.config(**key, **more), S3Settings), prefix)


def probe(store, **more):
    async def findings():
        async with probed(Archive(store, "v"), **more) as found:
            return found

    return run(findings())


async def downloaded(store, name):
    return b"".join([piece async for piece in store.stream(name)])


@pytest.mark.parametrize("deviation", [*PROVIDERS, like.r2])
def test_an_archive_is_set_up_written_and_restored(bucket, tmp_path, deviation):
    store, date_ns = opened(bucket, deviation), START + 2 * SECOND

    found, left = probe(store), bucket.names()
    history = History(store).grow(2)

    assert (found.is_conditional, found.warnings, left) == (True, [], [])
    assert replayed(history.fetch(date_ns), tmp_path) == history.states[date_ns]


def test_a_large_object_has_checksums_a_condition_and_equal_parts(bucket):
    store, content = opened(bucket, like.object_lock, like.required_conditions), os.urandom(2 * PART_BYTES + 1)

    run(store.upload("base", one_piece(content)))
    bucket.cut("GET")

    assert run(downloaded(store, "base")) == content
    assert sorted(len(call["body"]) for call in bucket.asked("PUT")) == [1, PART_BYTES, PART_BYTES]


def test_an_empty_object_is_streamed(bucket):
    bucket.put("vault/a", b"")

    assert run(downloaded(opened(bucket), "a")) == b""


def test_botocore_agrees_with_each_signature(bucket):
    probe(opened(bucket, like.no_bulk_deletion, prefix="a  b+é&%41#?~*'<"))

    assert all(map(like.is_signed, bucket.calls))


@pytest.mark.parametrize("deviations", [[], [like.limited_to_prefix]], ids=["asked", "seen in a response"])
def test_versioning_gives_a_warning(bucket, deviations):
    bucket.keep_versions()

    assert probe(opened(bucket, *deviations)).warnings == [VERSIONED]


@pytest.mark.parametrize("more", [[], [like.no_bulk_deletion]], ids=["together", "one by one"])
def test_a_denied_deletion_suggests_append_only(bucket, more):
    with pytest.raises(ObjectStoreError, match=r"AccessDenied; .* append_only=true"):
        probe(opened(bucket, like.no_deletions, *more))


def test_an_append_only_probe_deletes_nothing_and_its_objects_are_ignored(bucket):
    store = opened(bucket, like.no_deletions, like.required_conditions, like.object_lock)

    assert probe(store, is_append_only=True).is_conditional
    assert not bucket.asked("DELETE")
    assert (run(Archive(store, "v").head()), run(Archive(store, "v").bases())) == (None, {})


def test_denied_parts_are_found_before_a_base_is_large(bucket):
    with pytest.raises(ObjectStoreError, match="as a multipart upload: status 403"):
        probe(opened(bucket, like.no_parts))
    assert not bucket.open_uploads()


def test_a_server_that_rejects_conditions_takes_bases(bucket):
    store = opened(bucket, like.rejected_conditions)

    run(store.upload("base", one_piece(b"x")))

    assert not probe(store).is_conditional
    assert bucket.names() == ["vault/base"]


@pytest.mark.parametrize("action", ["GET", "*"])
def test_a_denied_object_is_not_a_missing_one(bucket, action):
    bucket.put("vault/d/a", b"x")
    bucket.fail(action, "AccessDenied", 403)

    with pytest.raises(ObjectStoreError, match=r"cannot read .* AccessDenied"):
        run(opened(bucket).read("d/a"))


def test_a_denied_overwrite_means_that_the_name_is_taken(bucket):
    bucket.put("vault/ab", b"x")
    bucket.fail("PUT", "AccessDenied", 403)

    assert not run(opened(bucket).create("ab", b"y"))
    with pytest.raises(ObjectStoreError, match="AccessDenied"):
        run(opened(bucket).create("a", b"y"))


def test_an_upload_survives_a_lost_response_but_replaces_nothing(bucket):
    bucket.cut("PUT", is_applied=True)

    run(opened(bucket).upload("a", one_piece(b"x")))

    with pytest.raises(ObjectStoreError, match="status 412"):
        run(opened(bucket).upload("a", one_piece(b"y")))


def test_a_completion_counts_if_its_object_exists(bucket):
    bucket.answer("POST", *like.error(404, "NoSuchUpload"), is_applied=True)
    bucket.on("POST", lambda forward: forward(), times=1)

    run(opened(bucket).upload_sample("a", b"x"))

    assert bucket.get("vault/a") == b"x"


@pytest.mark.parametrize("response", [like.error(200, "InvalidPart"), (200, "  ")])
def test_a_completion_can_fail_with_the_status_200(bucket, response):
    bucket.answer("POST", *response)
    bucket.on("POST", lambda forward: forward(), times=1)

    with pytest.raises(ObjectStoreError, match="cannot write"):
        run(opened(bucket).upload_sample("a", b"x"))


def test_google_takes_no_key_of_amazon(bucket):
    with pytest.raises(ObjectStoreError, match="has no aws_s3_enable_kms"):
        opened(bucket, like.google, aws_s3_enable_kms=True)


@pytest.mark.parametrize(
    ("storage_class", "year", "restore", "is_cold"),
    [
        ("GLACIER", 2020, "", True),
        ("GLACIER", 2020, None, True),
        ("DEEP_ARCHIVE", 2020, "<IsRestoreInProgress>true</IsRestoreInProgress>", True),
        ("GLACIER", 2020, "<RestoreExpiryDate>2200-01-01T00:00:00Z</RestoreExpiryDate>", False),
        ("GLACIER_IR", 2020, "", False),
        ("INTELLIGENT_TIERING", 2020, "", True),
        ("INTELLIGENT_TIERING", 2200, "", False),
    ],
)
def test_a_listing_shows_which_objects_are_cold(bucket, storage_class, year, restore, is_cold):
    def listing(_bucket, call, _forward):
        fields = {"Key": "vault/a", "Size": 1 << 20, "LastModified": f"{year}-01-01", "StorageClass": storage_class}
        if call["headers"].get("x-amz-optional-object-attributes") == "RestoreStatus":
            fields["RestoreStatus"] = restore
        found = "".join(f"<{tag}>{text}</{tag}>" for tag, text in fields.items())
        page = f"<ListBucketResult><Contents>{found}</Contents></ListBucketResult>"
        return like.error(501, "NotImplemented") if None in fields.values() else (200, page)

    async def listed():
        return [page["a"].is_cold async for page in opened(bucket, listing).pages()]

    assert run(listed()) == [is_cold]


def test_the_read_of_a_cold_object_says_what_to_do(bucket):
    with pytest.raises(InColdStorage, match="restore-object"):
        run(opened(bucket, lambda *_: like.error(403, "InvalidObjectState")).read("a"))


def test_the_404_of_a_gateway_is_no_missing_object(bucket):
    bucket.put("vault/a", b"content")

    with pytest.raises(ObjectStoreError, match="status 404"):
        run(opened(bucket, lambda *_: (404, "404 page not found")).read("a"))
