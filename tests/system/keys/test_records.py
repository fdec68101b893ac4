"""A full rotation encrypts all records again, and ends the earlier key terms."""

import asyncio
from contextlib import closing

import pytest

from conclave.core.seal.reencryption import percent_reencrypted, read_reencryption
from conclave.sdk.engine import Response
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.state.writeset import ENTRY_BYTES_MAX, WriteSet
from conclave.system.keys import pacing, records
from tests.support.fakes import data_of, on_loop, started_standby, started_vault
from tests.support.forgeries.records import accepts_forged_message, accepts_forged_record, readable_records
from tests.support.replication import paired, sites, switch_over
from tests.support.subscriptions import put, settle, subscribe
from tests.system.snapshot_files import DRY_RUN, reported, restore, saved, saved_before, value, written

KEY = b"k" * 32
JOB = "old records"


@pytest.fixture(autouse=True)
def short_steps(monkeypatch):
    monkeypatch.setattr(records, "STEP_RECORDS", 2)


def keyring_of(fake):
    return fake.vault.keys.barrier.keyring


async def reach(fake, percent=100):
    async with asyncio.timeout(10):
        while percent_reencrypted(fake.view()) < percent:  # noqa: ASYNC110  (virtual time)
            await asyncio.sleep(pacing.PAUSE_SECONDS_MIN)


async def rotate(fake, percent=100):
    """Return the keyring from before a rotation that has come this far."""
    leaked = keyring_of(fake)
    data_of(await fake.write("sys/rotate/all"))
    await reach(fake, percent)
    return leaked


async def assert_ended(fake, leaked):
    await reach(fake)
    assert not any(await readable_records(fake, leaked))
    assert all(await readable_records(fake, keyring_of(fake)))
    assert not accepts_forged_record(fake, leaked)
    assert not fake.store.is_corrupt


async def store(fake, record):
    view = fake.view()
    view.transaction.put(KEY, record)
    await fake.commit(view)


def scrub(fake):
    for _ in range(10):
        fake.vault.scrubber._try_step()


@on_loop
async def test_an_old_key_forges_records_and_messages_until_a_full_rotation():
    async with started_vault() as fake, started_standby(fake) as standby:
        leaked = keyring_of(fake)
        await written(fake, "kept")
        await fake.write("sys/rotate/root")
        assert accepts_forged_record(fake, leaked)
        assert await accepts_forged_message(standby, leaked)
        assert data_of(await fake.read("sys/key-status"))["oldest_term"] == 1

        await rotate(fake)

        await assert_ended(fake, leaked)
        assert not await accepts_forged_message(standby, leaked)
        assert (data_of(await fake.read("sys/key-status"))["oldest_term"], await value(standby)) == (3, "kept")


@on_loop
async def test_a_new_leader_continues_at_the_cursor():
    async with started_vault() as fake:
        leaked = await rotate(fake, 50)
        fake.replica.lose_leadership()
        before, cursors = read_reencryption(fake.view()).after, []
        fake.overlay.subscribe(None, lambda *_: cursors.append(read_reencryption(fake.view()).after))

        fake.replica.lead()

        await assert_ended(fake, leaked)
        assert min(filter(None, cursors)) >= before > b""


@on_loop
async def test_a_second_rotation_ends_the_key_term_of_an_unfinished_one():
    async with started_vault() as fake:
        await rotate(fake, 50)

        await assert_ended(fake, await rotate(fake))


@on_loop
async def test_writes_and_deletions_during_the_walk_stay():
    async with started_vault() as fake:
        await put(fake, *"abcdefgh")
        await rotate(fake, 1)

        await written(fake, "new")
        for name in "bcdefgh":
            await fake.delete(f"secret/metadata/{name}")
        await reach(fake)

        assert (await value(fake), data_of(await fake.list("secret/metadata/"))["keys"]) == ("new", ["a"])


@on_loop
async def test_a_record_that_fills_an_entry_is_encrypted_again():
    async with started_vault() as fake:
        encrypt = fake.view().barrier.encrypt_record
        used_bytes = len(WriteSet(fake.store.now_ns(), [(KEY, encrypt(KEY, bytes(1 << 20)))]).encode())
        await store(fake, encrypt(KEY, bytes(ENTRY_BYTES_MAX - used_bytes + (1 << 20))))

        await assert_ended(fake, await rotate(fake))


@on_loop
async def test_a_corrupt_record_is_reported_and_ends_no_key_term():
    async with started_vault() as fake:
        await store(fake, fake.view().barrier.encrypt_record(KEY, b"value")[:-1])

        await rotate(fake, 0)
        await asyncio.sleep(5)

        assert (fake.store.is_corrupt, keyring_of(fake).oldest_term) == (True, 1)


@on_loop
async def test_no_key_term_ends_while_the_members_disagree(monkeypatch):
    async with started_vault() as fake:
        with monkeypatch.context() as patch:
            patch.setattr(fake.store, "confirm_state", lambda: asyncio.sleep(0, result=False))
            leaked = await rotate(fake, 0)
            await asyncio.sleep(5)
            assert keyring_of(fake).oldest_term == 1

        await assert_ended(fake, leaked)


@on_loop
async def test_readers_of_an_earlier_state_find_no_corruption():
    async with started_vault() as fake:
        file, outcome = await fake.node.snapshots.save(), fake.vault.keys.encrypt_outcome(bytes(16), b"done")
        with closing(file), closing(fake.overlay.open_reader()) as reader:
            await rotate(fake)

            assert fake.vault.scrubber.is_authentic(reader.applied.index, reader.pairs())
            assert fake.vault.keys.decrypt_outcome(bytes(16), outcome, fake.store.now_ns()) == b"done"
            assert b"".join([piece async for piece in file])


@on_loop
async def test_the_scrubber_finds_a_record_of_an_ended_key_term():
    async with started_vault() as fake:
        await store(fake, Barrier(await rotate(fake)).encrypt_record(KEY, b"forged"))
        await fake.store.flush_up_to(fake.overlay.applied_index)

        scrub(fake)

        assert "has ended" in fake.store.finding


@on_loop
async def test_a_subscriber_gets_each_event_once():
    async with started_vault() as fake:
        listener = await subscribe(fake)
        await put(fake, "a", "b")

        await rotate(fake)
        await put(fake, "c")
        late = await subscribe(fake, last_event_id=listener.frames[0].id)
        await settle()

        assert listener.names == late.names
        assert [name for name in listener.names if len(name) == 1] == ["a", "b", "c"]


@pytest.mark.parametrize("percent", [0, 50, 100])
@on_loop
async def test_a_restore_brings_no_key_term_back(percent):
    async with started_vault() as fake:
        file = await saved_before(fake)
        leaked = await rotate(fake, percent)

        assert await restore(fake, file) == Response()

        assert not accepts_forged_record(fake, leaked)
        await assert_ended(fake, leaked)
        assert await value(fake) == "before"


@on_loop
async def test_a_snapshot_from_the_middle_of_a_rotation_is_restored():
    async with started_vault() as fake:
        leaked = await rotate(fake, 50)
        fake.end_work(JOB)

        assert await restore(fake, await saved(fake)) == Response()

        await assert_ended(fake, leaked)


@on_loop
async def test_a_rotation_is_no_setback():
    async with started_vault() as fake:
        await written(fake, "same")
        file = await saved(fake)
        before = await reported(fake, file, DRY_RUN)

        await rotate(fake)

        assert (await reported(fake, file, DRY_RUN)).data == before.data


@pytest.mark.parametrize("sync_interval", ["10ms", "1h"])
@on_loop
async def test_a_secondary_ends_the_key_terms_after_its_records(tmp_path, sync_interval):
    async with paired(tmp_path, sync_interval=sync_interval) as (east, west):
        await east.put("a")

        leaked = await rotate(east.fake)
        await west.catch_up(east)

        await assert_ended(west.fake, leaked)
        assert (await switch_over(east, west))["discarded_writes"] == 0
        await assert_ended(east.fake, leaked)
        assert await west.get("a") == "value"


@pytest.mark.parametrize("percent", [0, 50, 90])
@on_loop
async def test_a_secondary_that_is_promoted_halfway_completes_the_rotation(tmp_path, percent):
    async with paired(tmp_path) as (east, west):
        leaked = await rotate(east.fake, percent)
        east.fake.end_work(JOB)

        await switch_over(east, west)

        await assert_ended(west.fake, leaked)
        await assert_ended(east.fake, leaked)


@on_loop
async def test_an_archive_with_a_base_from_before_a_rotation_is_loaded_and_verified(tmp_path):
    async with sites(tmp_path) as (east, west):
        await east.become_primary()
        leaked = await rotate(east.fake)

        await west.follow(east)
        await east.next_base()

        await assert_ended(west.fake, leaked)
        assert not (await east.archived())["gaps"]


@on_loop
async def test_a_primary_restores_its_predecessors_snapshot_of_ended_key_terms(tmp_path):
    async with paired(tmp_path) as (east, west):
        file = await saved_before(east.fake)
        await switch_over(east, west)
        leaked = await rotate(west.fake)

        assert await restore(west.fake, file) == Response()
        await east.catch_up(west)

        await assert_ended(west.fake, leaked)
        await assert_ended(east.fake, leaked)
        assert await west.get("a") == "before"


@on_loop
async def test_the_walk_waits_for_a_lagging_archive_but_not_forever(tmp_path, monkeypatch):
    monkeypatch.setattr(pacing, "UNARCHIVED_BYTES_MAX", 0)
    monkeypatch.setattr(pacing, "ARCHIVE_SECONDS_MAX", 2)
    async with paired(tmp_path, secondaries=0) as (east,):
        leaked = await rotate(east.fake, 0)

        await asyncio.sleep(1)

        assert percent_reencrypted(east.fake.view()) == 0
        await assert_ended(east.fake, leaked)
