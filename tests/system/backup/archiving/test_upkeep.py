"""The status follows the objects of a bucket, whatever happens to them."""

import asyncio
import contextlib
import io

import pytest

from conclave.cli.backup.archives import describe
from conclave.formats.timestamps import parse_rfc3339
from conclave.storage.archive.bundle import fetch
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.objects import one_piece
from conclave.storage.archive.offline import fetch_file, list_times
from conclave.storage.archive.segment import claim_after, next_segment
from conclave.storage.archive.survey import COLD, base_number
from conclave.storage.errors import NotArchived, ObjectStoreError, ReadDenied
from conclave.system.backup.archiving import archiver, bases, upkeep
from conclave.system.backup.archiving.status import LOST
from tests.storage.archive.histories import SECOND, MemoryStore
from tests.support.fakes import data_of, on_loop
from tests.system.backup.archiving.archived import CONFIG, HOUR, archived
from tests.system.backup.archiving.test_writer import stall


class Bucket(MemoryStore):
    def __init__(self):
        super().__init__()
        self.requests, self.denied, self.spoil = [], set(), lambda content: content

    def _request(self, kind, name=""):
        self.requests.append(kind)
        if kind in self.denied:
            raise ObjectStoreError("status 403, AccessDenied")
        if name in self.denied:
            raise ReadDenied("status 400, KMS.DisabledException")

    async def create(self, name, data, sha256=""):
        self._request("create")
        return await super().create(name, data, sha256)

    async def upload(self, name, pieces):
        self._request("upload")
        assert name not in self.objects
        self.objects[name] = self.spoil(b"".join([piece async for piece in pieces]))

    async def read(self, name):
        self._request("read", name)
        return await super().read(name)

    async def check_readable(self, name):
        self._request("sample", name)
        await super().check_readable(name)

    async def stream(self, name):
        self._request("stream", name)
        self.require_readable(name)
        yield self.objects.get(name, b"")

    async def pages(self, directory="", *, after=""):
        async for page in super().pages(directory, after=after):
            self._request("page")
            yield page

    async def delete(self, names):
        self._request("delete")
        await super().delete(names)

    def names(self, suffix=""):
        return sorted(name for name in self.objects if name.endswith(suffix))

    def lose(self, names):
        return {name: self.objects.pop(name) for name in names}


@pytest.fixture
def start(tmp_path, monkeypatch):
    @contextlib.asynccontextmanager
    async def started(**fields):
        archive = Archive(Bucket(), "vault-snapshot")
        monkeypatch.setattr(archiver, "open_archive", lambda *_, **__: asyncio.sleep(0, archive))
        async with archived(tmp_path, **fields) as node:
            node.archive = archive
            await node.status(lambda it: it["last_verified_time"])
            yield node, archive.store

    return started


async def write(node, count):
    for _ in range(count):
        await node.write("a")
        await node.archives.flush()
    await asyncio.sleep(0.1)
    return await node.status()


async def wait(node, seconds=55, step_seconds=5):
    for _ in range(seconds // step_seconds):
        node.fake.clock.advance(step_seconds)
        await asyncio.sleep(0.05)
    return await node.status()


@contextlib.asynccontextmanager
async def election(node):
    node.fake.replica.follow()
    await node.archives.stop()
    yield
    node.fake.replica.lead()


async def next_leaders_status(node):
    async with election(node):
        pass
    return await node.status()


async def fetch_offered_times(node):
    status = await node.status()
    gaps = [(parse_rfc3339(gap["from"]), parse_rfc3339(gap["until"])) for gap in status["gaps"]]
    for date_ns in range(parse_rfc3339(status["oldest_time"]), parse_rfc3339(status["newest_time"]) + 1, SECOND):
        if not any(since_ns < date_ns < until_ns for since_ns, until_ns in gaps):
            assert [piece async for piece in fetch(node.archive, await node.archive.find(date_ns))]


@pytest.mark.parametrize("later_writes", [0, 2])
@on_loop
async def test_a_lost_tail_is_a_gap_of_its_true_length_and_causes_a_base(start, later_writes):
    async with start() as (node, bucket):
        kept, names = await write(node, 2), set(bucket.names())
        lost = await write(node, 4)

        bucket.lose(set(bucket.names()) - names)
        await write(node, later_writes)

        status = await wait(node)
        [gap] = status["gaps"]
        assert (gap["from"], status["reason"], len(bucket.names("snap"))) == (kept["newest_time"], LOST, 2)
        assert parse_rfc3339(gap["until"]) >= parse_rfc3339(lost["newest_time"])
        assert node.fake.pipeline.metrics.archive_gaps.values == {"main": 1}
        await fetch_offered_times(node)
        assert (await next_leaders_status(node))["gaps"] == [gap]


@on_loop
async def test_a_lost_tail_can_return_because_its_numbers_stay_free(start):
    async with start() as (node, bucket):
        await write(node, 4)
        lost = bucket.lose(bucket.names("seg")[-3:])
        await wait(node)
        assert not lost.keys() & bucket.objects.keys()

        bucket.objects.update(lost)

        assert (await wait(node))["gaps"] == []
        await fetch_offered_times(node)


@pytest.mark.parametrize("suffix", ["", "snap", "seg", "01.seg"])
@on_loop
async def test_the_loss_of_all_times_is_a_gap_before_the_oldest_time(start, suffix):
    async with start() as (node, bucket):
        before = await write(node, 3)

        bucket.lose(bucket.names(suffix))

        status = await wait(node)
        assert status["gaps"] == [{"from": before["oldest_time"], "until": status["oldest_time"]}]
        assert (await next_leaders_status(node))["gaps"] == status["gaps"]
        await fetch_offered_times(node)


@pytest.mark.parametrize("index", [0, 1])
@on_loop
async def test_an_older_base_that_is_cut_short_is_a_gap_and_a_fault_for_one_interval(start, index):
    async with start() as (node, bucket):
        starts = [(await it())["last_snapshot_start"] for it in (node.status, node.next_base, node.next_base)]

        bucket.objects[bucket.names("snap")[index]] = b"short"

        status = await wait(node)
        assert status["gaps"] == [{"from": starts[index], "until": starts[index + 1]}]
        assert (status["state"], len(bucket.names("snap"))) == ("failing", 4)
        await node.next_base()
        await node.status(state="running")
        assert (await next_leaders_status(node))["gaps"] == status["gaps"]


@pytest.mark.parametrize("has_election", [False, True])
@pytest.mark.parametrize("skipped", [0, 2])
@on_loop
async def test_old_segments_over_numbers_that_were_used_again_cause_a_base(start, has_election, skipped):
    async with start() as (node, bucket):
        await write(node, 6)
        async with election(node):
            lost = bucket.lose(bucket.names("seg")[-4:])
        await write(node, 6)

        async with election(node) if has_election else contextlib.nullcontext():
            bucket.objects.update(list(lost.items())[skipped:])

        assert (await wait(node))["reason"] == LOST
        moment = await node.write("b")
        await node.archives.flush()
        assert await node.restores(moment)
        await fetch_offered_times(node)


async def add_idle_hours(node, hours):
    head, keyring = await node.archive.head(), node.fake.vault.keys.barrier.keyring
    for minute in range(1, 60 * hours + 1):
        old, base = head.header, None
        if minute % 60 == 0:
            place = {"index": old.last.index, "key_term": old.key_term, "first_segment": old.number + 1}
            base = await node.archive.upload_base(one_piece(b"base"), **place)
        fields = {"owner": old.owner, "version": old.version, "last": old.last, "base": base}
        head = next_segment(head, [], keyring, until_ns=old.until_ns + 60 * SECOND, **fields)
        await node.archive.append(head)
    node.fake.clock.advance(hours * HOUR)


@pytest.mark.parametrize("hours", [2, 168])
@on_loop
async def test_an_idle_cluster_sends_few_requests_and_finds_an_old_hole_within_a_minute(start, hours):
    async with start(retain=1000) as (node, bucket):
        async with election(node):
            await add_idle_hours(node, hours)
        await wait(node)
        bucket.requests.clear()

        assert (await wait(node, 200))["gaps"] == []

        assert len(bucket.requests) <= 0.35 * 200  # The rest is for the hourly base.
        bucket.lose(bucket.names("seg")[30:31])
        assert len((await wait(node))["gaps"]) == 1


@on_loop
async def test_the_older_segments_of_a_large_archive_take_turns(start, monkeypatch):
    monkeypatch.setattr(upkeep, "BUSY_PAGES_MAX", 2)
    async with start(retain=1000) as (node, bucket):
        async with election(node):
            await add_idle_hours(node, 60)
        await node.status()
        bucket.requests.clear()

        stall(monkeypatch, "upload_base")  # These bases have no content, so a new one could not be verified.
        bucket.lose(bucket.names("seg")[30:3000:1000])

        assert [len((await wait(node, 35))["gaps"]) for _ in range(3)] == [1, 2, 3]
        assert bucket.requests.count("page") == 3 + 4 + 4


@contextlib.asynccontextmanager
async def listed_in_turns(start, monkeypatch):
    monkeypatch.setattr(upkeep, "PAGES_MAX", 2)
    async with start(retain=1000) as (node, bucket):
        async with election(node):
            await add_idle_hours(node, 80)
        await node.status()
        stall(monkeypatch, "upload_base")
        yield node, bucket


@on_loop
async def test_a_status_tells_that_its_listing_is_old_and_speeds_it_up(start, monkeypatch):
    async with listed_in_turns(start, monkeypatch) as (node, bucket):
        status = await wait(node, 400)
        bucket.lose(bucket.names("seg")[30:4500:1000])

        assert any(row[0] == "Warning" and "seconds ago" in row[1] for row in await rows_of(node, status))
        status = await wait(node, 5)
        assert (len(status["gaps"]), status["warnings"]) == (5, [])


async def rows_of(node, status):
    return describe("main", data_of(await node.fake.read(CONFIG)), status)


@on_loop
async def test_each_turn_sees_a_loss_of_the_oldest_segments(start, monkeypatch):
    monkeypatch.setattr(upkeep, "BUSY_PAGES_MAX", 2)
    async with listed_in_turns(start, monkeypatch) as (node, bucket):
        before = await wait(node)

        bucket.lose(bucket.names("seg")[:100])

        assert (await wait(node))["oldest_time"] > before["oldest_time"]


@on_loop
async def test_an_append_only_archive_leaves_retention_to_the_lifecycle(start):
    async with start(append_only=True, retain=1) as (node, bucket):
        await write(node, 2)
        oldest = bucket.names()
        second = await node.next_base()
        await node.next_base()

        for name in oldest:
            bucket.lose([name])
            status = await wait(node, 25)
            assert (status["state"], status["gaps"]) == ("running", [])

        assert status["oldest_time"] == second["last_snapshot_start"]
        assert "delete" not in bucket.requests


@pytest.mark.parametrize("sync_interval", [0, "10ms"])
@on_loop
async def test_an_append_only_base_that_cannot_be_read_is_not_uploaded_again(start, sync_interval, monkeypatch):
    monkeypatch.setattr(bases, "RETRY_SECONDS", 0.01)
    async with start(append_only=True, sync_interval=sync_interval) as (node, bucket):
        bucket.denied = {"stream"}

        assert "AccessDenied" in (await wait(node, 3 * HOUR, HOUR // 2))["reason"]

        bucket.denied = set()
        await node.status(state="running")
        assert len(bucket.names("snap")) <= 3


@pytest.mark.parametrize("sync_interval", [0, "10ms"])
@pytest.mark.parametrize("spoil", [lambda it: it[:-1], lambda it: it[::-1]], ids=["cut", "changed"])
@on_loop
async def test_a_bucket_that_spoils_each_base_gets_only_a_few(start, sync_interval, spoil):
    async with start(append_only=True, sync_interval=sync_interval) as (node, bucket):
        bucket.spoil = spoil
        node.fake.clock.advance(HOUR)

        status = await wait(node, HOUR // 2, 60)

        assert (status["state"], "delete" in bucket.requests) == ("failing", False)
        assert len(bucket.names("snap")) <= 2 + bases.FAILURES_MAX
        plan = await node.archive.find(parse_rfc3339(status["newest_time"]) - bool(sync_interval))
        assert await node.archive.is_base_intact(plan.base)


@on_loop
async def test_a_retention_that_may_not_delete_says_what_to_do(start):
    async with start(retain=1) as (node, bucket):
        bucket.denied, oldest = {"delete"}, (await node.status())["oldest_time"]

        await node.next_base()

        await node.status(lambda it: "append_only=true" in it["reason"], state="failing", oldest_time=oldest)
        await node.configure(append_only=True)
        await node.status(state="running")


@on_loop
async def test_retention_deletes_an_interrupted_upload_but_not_a_base_that_has_lost_its_segments(start):
    async with start() as (node, bucket):
        [first] = bucket.names("snap")
        await node.next_base()
        bucket.lose(bucket.names("seg"))
        await wait(node)
        number = await node.archive.last_number() + 1
        unnamed = await node.archive.upload_base(one_piece(b"base"), index=1, key_term=1, first_segment=number)

        await node.next_base()
        await wait(node)

        assert (first in bucket.objects, unnamed.name in bucket.objects) == (True, False)


@on_loop
async def test_retention_keeps_a_base_without_segments_whose_number_lies_in_the_period_before(start, monkeypatch):
    async with start() as (node, bucket):
        reached, released = stall(monkeypatch, "upload_base")
        node.fake.clock.advance(HOUR)
        await reached.wait()
        before = await write(node, 2)
        released.set()
        await node.status(lambda it: it["last_snapshot_url"] != before["last_snapshot_url"])
        await node.next_base()
        first, second, _ = await node.archive.periods()
        assert base_number(second.base.name) <= first.last.number

        bucket.lose(map(node.archive.segment_name, range(second.base.segment, second.last.number + 1)))
        await wait(node)
        await node.next_base()
        await wait(node)

        assert second.base.name in bucket.objects


@on_loop
async def test_a_writer_reads_its_large_segments_only_if_they_change(start):
    async with start(sync_interval="1h") as (node, bucket):
        for _ in range(8):
            await node.write("x" * 40_000)
            await node.archives.flush()
        bucket.requests.clear()

        assert (await wait(node))["state"] == "running"

        assert bucket.requests.count("read") < 8
        name = bucket.names("seg")[-4]
        bucket.objects[name] = bytes(len(bucket.objects[name]))
        assert (await wait(node))["gaps"]


@on_loop
async def test_a_retention_is_soon_repeated_after_a_brief_outage(start):
    async with start(retain=1) as (node, bucket):
        bucket.denied.add("delete")
        await node.next_base()
        await node.status(state="failing")

        bucket.denied.clear()

        assert (await wait(node, 5))["state"] == "running"


@on_loop
async def test_an_emptied_bucket_that_takes_no_writes_offers_no_time(start):
    async with start() as (node, bucket):
        bucket.denied = {"create", "upload"}
        bucket.lose(bucket.names())

        await write(node, 1)

        status = await wait(node)
        assert (status["state"], status["oldest_time"], status["newest_time"]) == ("failing", None, None)


@pytest.mark.parametrize("sync_interval", [0, "1h"])
@on_loop
async def test_an_idle_writer_notices_a_claim_and_then_offers_no_time(start, sync_interval):
    async with start(sync_interval=sync_interval) as (node, _):
        keyring = node.fake.vault.keys.barrier.keyring

        await node.archive.append(claim_after(await node.archive.head(), keyring, owner="another"))

        status = await wait(node, 25)
        assert (status["state"], status["newest_time"]) == ("paused", None)


@pytest.mark.parametrize("suffix", ["", "snap", "seg"])
@pytest.mark.parametrize("index", [0, 1])
@on_loop
async def test_an_old_cold_period_is_not_offered_and_is_neither_replaced_nor_deleted_early(start, suffix, index):
    async with start(retain=4) as (node, bucket):
        await node.next_base()
        await node.next_base()
        base, last = (await node.archive.periods())[index]
        names = {base.name, *map(node.archive.segment_name, range(base.segment, last.number))}

        bucket.move(names & set(bucket.names(suffix)))

        for status in (await wait(node), await next_leaders_status(node)):
            assert (status["state"], status["warnings"], len(status["gaps"])) == ("running", [COLD], index)
            assert index or parse_rfc3339(status["oldest_time"]) >= last.until_ns
        await node.next_base()
        await wait(node)
        assert (len(bucket.names("snap")), names <= set(bucket.names())) == (4, True)
        await node.next_base()
        await node.next_base()
        assert ((await wait(node))["warnings"], len(bucket.names("snap"))) == ([], 4)


@on_loop
async def test_the_key_of_expired_backups_can_be_disabled_although_their_claim_stays(start):
    async with start(retain=2) as (node, bucket):
        for _ in range(2):
            await node.next_base()
        await wait(node)
        oldest = bucket.names("snap")[0]

        bucket.denied.add(node.archive.segment_name(1))

        status = await next_leaders_status(node)
        assert (status["state"], status["warnings"], status["gaps"]) == ("running", [], [])
        with pytest.raises(NotArchived, match="before the archive's oldest time"):
            await node.archive.find(SECOND)
        await node.next_base()
        await wait(node)
        assert (oldest in bucket.objects, len(await node.archive.periods())) == (False, 2)


@on_loop
async def test_an_unreadable_claim_that_a_base_needs_is_a_fault(start):
    async with start() as (node, bucket):
        await write(node, 2)

        bucket.denied.add(node.archive.segment_name(1))

        assert "KMS.DisabledException" in (await next_leaders_status(node))["reason"]


@on_loop
async def test_a_cold_newest_base_is_replaced_once(start):
    async with start() as (node, bucket):
        await write(node, 2)

        bucket.move(bucket.names("snap"))

        status = await wait(node, 300)
        assert (status["state"], status["warnings"], len(bucket.names("snap"))) == ("failing", [COLD], 2)
        await fetch_offered_times(node)


@on_loop
async def test_retention_keeps_a_cold_base_with_a_low_number_that_was_stored_in_the_retained_time(start):
    async with start(retain=2) as (node, bucket):
        [name] = bucket.names("snap")
        await node.next_base()
        bucket.move(bucket.names("seg")[: (await node.archive.periods())[0].last.number])
        stamps = bucket.objects.stamps
        stamps[name] = stamps[name]._replace(is_cold=True, stored_ns=node.fake.store.wall_ns() + 60 * SECOND)
        await wait(node)

        await node.next_base()
        await wait(node)

        assert name in bucket.objects


@on_loop
async def test_a_running_leader_offers_no_time_of_a_base_while_it_is_unreadable(start):
    async with start() as (node, bucket):
        for _ in range(2):
            await node.next_base()
        names = bucket.names("snap")

        bucket.denied.add(names[1])

        status = await wait(node, 200, 20)
        assert (status["state"], len(status["gaps"])) == ("failing", 1)
        assert "KMS.DisabledException" in status["reason"]
        bucket.denied.clear()
        status = await wait(node, 80, 20)
        assert (status["state"], status["gaps"], bucket.names("snap")) == ("running", [], names)


@on_loop
async def test_no_time_is_offered_without_the_right_to_read(start):
    async with start() as (node, bucket):
        for _ in range(3):
            await node.next_base()

        bucket.denied |= {"read", "stream", "sample"}

        status = await wait(node, 100, 20)
        assert (status["state"], status["oldest_time"], status["newest_time"]) == ("failing", None, None)


@contextlib.asynccontextmanager
async def many_bases(start):
    async with start(retain=1000) as (node, bucket):
        async with election(node):
            await add_idle_hours(node, 20)
        await wait(node, 200, 20)
        yield node, bucket


@pytest.mark.parametrize("index", [0, -1])
@on_loop
async def test_the_oldest_and_the_newest_base_do_not_wait_for_their_turn(start, index):
    async with many_bases(start) as (node, bucket):
        bucket.denied.add(bucket.names("snap")[index])

        assert "KMS.DisabledException" in (await wait(node, 100, 20))["reason"]


@on_loop
async def test_a_new_leader_offers_no_time_of_an_unreadable_base(start):
    async with many_bases(start) as (node, bucket):
        bucket.denied.add(bucket.names("snap")[2])

        status = await next_leaders_status(node)

        assert (status["state"], len(status["gaps"])) == ("failing", 1)


@on_loop
async def test_readable_bases_cost_three_requests_a_minute(start):
    async with many_bases(start) as (node, bucket):
        bucket.requests.clear()

        await wait(node, 300, 20)

        assert 0 < bucket.requests.count("sample") <= 15


async def change_key(node, bucket):
    """Return the objects of the earlier key."""
    await node.next_base()
    await write(node, 2)
    old = set(bucket.names())
    await write(node, 2)
    await wait(node)
    return old


@pytest.mark.parametrize("append_only", [False, True])
@pytest.mark.parametrize("has_election", [False, True])
@on_loop
async def test_a_lost_key_causes_one_reset_and_its_times_can_return(start, has_election, append_only):
    async with start(append_only=append_only) as (node, bucket):
        old, before = await change_key(node, bucket), await node.status()

        async with election(node) if has_election else contextlib.nullcontext():
            bucket.denied |= old

        status = await wait(node, 200, 20)
        assert parse_rfc3339(status["oldest_time"]) >= parse_rfc3339(before["newest_time"])
        assert (await next_leaders_status(node))["oldest_time"] == status["oldest_time"]
        assert (status["state"], len(bucket.names("snap"))) == ("failing", 3)
        moment = await node.write("b")
        await node.archives.flush()
        assert await node.restores(moment, (None, moment[1]))
        with pytest.raises(NotArchived, match=r"oldest time.*KMS"):
            await node.archive.find(parse_rfc3339(before["oldest_time"]))
        await node.next_base()
        await wait(node)
        bucket.denied.clear()
        status = await wait(node, 100, 20)
        assert (status["state"], status["oldest_time"]) == ("running", before["oldest_time"])
        assert old <= bucket.objects.keys()


@on_loop
async def test_the_objects_of_a_lost_key_expire_as_usual(start):
    async with start(retain=2) as (node, bucket):
        bucket.denied |= await change_key(node, bucket)
        await wait(node, 100, 20)

        for _ in range(2):
            await node.next_base()

        assert ((await wait(node))["state"], len(bucket.names("snap"))) == ("running", 2)


@on_loop
async def test_a_survey_omits_the_period_in_which_a_lost_key_was_replaced(start):
    async with start() as (node, bucket):
        old = await change_key(node, bucket)
        await node.next_base()

        bucket.denied |= old

        assert [it.base.name for it in await node.archive.periods()] == bucket.names("snap")[-1:]


@on_loop
async def test_a_denied_segment_that_only_a_replay_reads_causes_a_reset(start):
    async with start() as (node, bucket):
        await write(node, 4)
        await wait(node)
        bucket.denied.add(bucket.names("seg")[2])

        await node.next_base()

        assert (await node.archive.find()).base.is_reset


@on_loop
async def test_a_key_that_is_disabled_for_a_while_changes_no_base(start):
    async with start(retain=1) as (node, bucket):
        await wait(node)
        names = bucket.names("snap")
        bucket.denied |= {"create", "upload", *bucket.names()}
        await wait(node, 300, 20)

        bucket.denied.clear()

        status = await wait(node, 100, 20)
        assert (status["state"], status["gaps"], bucket.names("snap")) == ("running", [], names)


@pytest.mark.parametrize("has_election", [False, True])
@on_loop
async def test_a_denied_claim_is_not_buried_and_another_prefix_helps(start, has_election, monkeypatch):
    open_archive = archiver.open_archive
    async with start() as (node, bucket):
        keyring = node.fake.vault.keys.barrier.keyring
        async with election(node) if has_election else contextlib.nullcontext():
            await node.archive.append(claim_after(await node.archive.head(), keyring, owner="another"))
            bucket.denied |= set(bucket.names())

        assert "another path_prefix" in (await wait(node, 200, 20))["reason"]

        assert set(bucket.names()) == bucket.denied
        monkeypatch.setattr(archiver, "open_archive", open_archive)
        await node.configure(path_prefix=str(node.path.with_name("other")))
        await node.status(lambda it: it["last_verified_time"], state="running")


def test_the_times_after_a_lost_key_need_no_server(start):
    found, warnings = [], []

    @on_loop
    async def lose_key():
        async with start() as (node, bucket):
            bucket.denied |= await change_key(node, bucket)
            found.extend([bucket, await wait(node, 100, 20)])

    lose_key()
    bucket, status = found
    place = {"url": "s3://backups/vault", "file_prefix": "", "open_bucket": lambda *_: bucket}

    times = list_times(**place, warn=warnings.append)

    assert (times.oldest_ns, "KMS" in warnings[0]) == (parse_rfc3339(status["oldest_time"]), True)
    for date_ns in (None, times.oldest_ns):
        assert fetch_file(**place, file=io.BytesIO(), date_ns=date_ns, progress=lambda *_: None).base.is_reset
