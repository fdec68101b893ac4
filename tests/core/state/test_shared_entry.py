"""Writes that arrive together share a log entry, and each behaves as if it had its own."""

import asyncio

from conclave.core.events.log import EventLog
from conclave.core.state.shared_entry import ENTRY_BYTES_FULL, WRITE_BYTES_MAX
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest, NotFound, Unavailable
from conclave.storage.barrier.cipher import RECORDS_PER_KEY_MAX
from conclave.storage.state.event_rows import EVENT_TABLE, count_of, topic_of
from conclave.testing.events import Recorder
from tests.support.fakes import data_of, on_loop, request_for, started_vault


def start(fake, name, value="v", **options):
    body = {"data": {"v": value}, "options": options}
    return fake.start(request_for(Operation.UPDATE, f"secret/data/{name}", body, token=fake.root))


@on_loop
async def test_writes_of_one_batch_are_one_entry_and_see_each_other():
    async with started_vault() as fake:
        before = fake.replica.index

        first, second, late = await asyncio.gather(
            start(fake, "a", "1"), start(fake, "a", "2"), start(fake, "a", cas=1)
        )

        assert fake.replica.index == before + 1
        assert [data_of(first)["version"], data_of(second)["version"]] == [1, 2]
        assert isinstance(late, InvalidRequest)
        assert data_of(await fake.read("secret/data/a"))["data"] == {"v": "2"}


@on_loop
async def test_a_record_that_the_same_entry_deletes_is_gone():
    async with started_vault() as fake:
        await fake.write("secret/config", {"max_versions": 1})

        await asyncio.gather(*(start(fake, "a", str(number)) for number in range(4)))

        assert list(data_of(await fake.read("secret/metadata/a"))["versions"]) == ["4"]
        assert data_of(await fake.read("secret/data/a"))["data"] == {"v": "3"}


@on_loop
async def test_other_writes_and_large_ones_keep_their_place_between_shared_entries():
    async with started_vault() as fake:
        before = fake.replica.index
        writes = [start(fake, "a"), fake.start(request_for(Operation.DELETE, "secret/metadata/a", token=fake.root))]
        writes += [start(fake, "b"), start(fake, "b", "x" * WRITE_BYTES_MAX), start(fake, "b", "last")]

        await asyncio.gather(*writes)

        assert fake.replica.index == before + 5
        assert isinstance(await fake.read("secret/data/a"), NotFound)
        assert data_of(await fake.read("secret/data/b"))["data"] == {"v": "last"}


@on_loop
async def test_a_full_entry_takes_no_further_write():
    async with started_vault() as fake:
        fake.vault.pacer.admit = lambda **_: True
        writes = [start(fake, f"k{number}", "x" * (WRITE_BYTES_MAX - 1024)) for number in range(40)]

        sizes = [len(data) for _, _, data in fake.replica.waiting]

        assert 1 < len(sizes) < len(writes)
        assert max(sizes) <= ENTRY_BYTES_FULL + WRITE_BYTES_MAX
        assert all(data_of(each)["version"] == 1 for each in await asyncio.gather(*writes))


@on_loop
async def test_the_writes_of_a_lost_entry_happen_once_in_the_next_term():
    async with started_vault() as fake:
        fake.replica.holds = True
        writes = [start(fake, "a"), start(fake, "a")]

        fake.replica.follow()
        fake.replica.lose()
        fake.replica.holds = False
        fake.replica.lead()

        assert sorted(data_of(each)["version"] for each in await asyncio.gather(*writes)) == [1, 2]


@on_loop
async def test_a_rejected_proposal_leaves_nothing_behind():
    async with started_vault() as fake:
        fake.replica.is_overloaded = True
        assert isinstance(await start(fake, "a"), Unavailable)

        fake.replica.is_overloaded = False
        assert data_of(await start(fake, "a"))["version"] == 1


@on_loop
async def test_events_are_one_row_in_order_which_any_other_step_sees():
    async with started_vault() as fake:
        recorder = Recorder(fake.vault)
        await recorder.start()
        writes = [start(fake, name) for name in "cab"]

        view = fake.view()
        last = view.transaction.keys(EVENT_TABLE)[-1]

        assert (EventLog(view).head().place, count_of(last), len(topic_of(last))) == (3, 3, 8)
        await asyncio.gather(*writes)
        assert [each.path for each in recorder.take()] == ["secret/data/c", "secret/data/a", "secret/data/b"]


@on_loop
async def test_a_row_with_several_topics_has_none_in_its_key():
    async with started_vault() as fake:
        await Recorder(fake.vault).start()

        await asyncio.gather(start(fake, "a"), start(fake, "other/a"))

        assert topic_of(fake.store.reading().keys(EVENT_TABLE)[-1]) == b""


@on_loop
async def test_an_entry_can_be_closed_after_its_key_is_exhausted():
    async with started_vault() as fake:
        recorder = Recorder(fake.vault)
        await recorder.start()
        write = start(fake, "a")

        fake.vault.keys.barrier.encryption_count = RECORDS_PER_KEY_MAX

        assert data_of(await write)["version"] == 1
        assert [each.path for each in recorder.take()] == ["secret/data/a"]
