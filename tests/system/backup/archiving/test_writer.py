"""An archive restores each time exactly, or reports why it cannot."""

import asyncio

import pytest
from msgspec import structs

from conclave.cluster.health import Check
from conclave.sdk.engine import Response
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.segment import next_segment
from conclave.storage.errors import NotArchived, ObjectStoreError
from conclave.system.backup.archive_settings import read_archives
from conclave.system.backup.archiving import buffer, writer
from conclave.system.backup.archiving.service import summaries
from conclave.system.backup.archiving.status import LOST
from conclave.system.backup.archiving.upkeep import INSPECTION_SECONDS_MIN
from tests.support.fakes import on_loop, started_standby, started_vault, until
from tests.support.replication import outage
from tests.system.backup.archiving.archived import CONFIG, HOUR, Archived, archived
from tests.system.snapshot_files import PATH, restore, saved


def fail_appends(monkeypatch, *, lands=False):
    append = Archive.append

    async def failing(*arguments, **named):
        if lands:
            await append(*arguments, **named)
        raise ObjectStoreError("no response")

    monkeypatch.setattr(Archive, "append", failing)
    return lambda: monkeypatch.setattr(Archive, "append", append)


def stall(monkeypatch, method):
    original, reached, released = getattr(Archive, method), asyncio.Event(), asyncio.Event()

    async def stalled(*arguments, **named):
        reached.set()
        await released.wait()
        return await original(*arguments, **named)

    monkeypatch.setattr(Archive, method, stalled)
    return reached, released


async def append_as_a_copy(node, **position):
    head = await node.archive.head()
    last, keyring = structs.replace(head.header.last, **position), node.fake.vault.keys.barrier.keyring
    segment = next_segment(head, [], keyring, owner=head.header.owner, version=6, until_ns=0, last=last)
    assert await node.archive.append(segment)


@on_loop
async def test_each_time_is_restored_across_bases_and_key_rotations(tmp_path):
    async with archived(tmp_path) as node:
        moments = []
        for value in "abc":
            moments.append(await node.write(value))
            await node.fake.write("sys/rotate")
            moments.append(await node.write(value))
            await node.next_base()

        assert (await node.caught_up())["gaps"] == []
        assert await node.restores(*moments)


@pytest.mark.parametrize("step", ["upload_base", "find_index"])
@on_loop
async def test_segments_continue_while_a_base_is_uploaded_and_verified(tmp_path, monkeypatch, step):
    async with archived(tmp_path, retain=1) as node:
        [first], (reached, released) = node.files("snap"), stall(monkeypatch, step)
        node.fake.clock.advance(HOUR)
        await reached.wait()

        during = await node.write("a")
        await node.caught_up()

        assert await node.restores(during)
        released.set()
        await until(lambda: not first.exists())
        after = await node.write("b")
        await node.caught_up()
        assert await node.restores(after)


@pytest.mark.parametrize("lands", [False, True])
@on_loop
async def test_a_failure_is_reported_and_loses_nothing(tmp_path, monkeypatch, lands):
    async with archived(tmp_path) as node:
        mend, vault = fail_appends(monkeypatch, lands=lands), node.fake.vault
        moments = [await node.write("a"), await node.write("b")]

        await node.status(state="failing", last_snapshot_error="no response")
        assert lands or vault.pipeline.metrics.archive_failing.values == {"main": 1}
        assert lands or "failing" in vault.health.message(Check.ARCHIVE)
        mend()

        assert (await node.caught_up())["gaps"] == []
        assert await node.restores(*moments)
        assert vault.health.conditions == ()


@on_loop
async def test_a_stall_delays_no_write_and_is_reported(tmp_path, monkeypatch):
    async with archived(tmp_path) as node:
        monkeypatch.setattr(writer, "SLOW_SECONDS", 0.01)
        _, released = stall(monkeypatch, "append")

        await node.write("a")

        await node.status(state="failing", reason=writer.SLOW)
        released.set()


@on_loop
async def test_an_overflow_leaves_a_reported_gap(tmp_path, monkeypatch):
    async with archived(tmp_path) as node:
        before = await node.write("a")
        await node.caught_up()
        monkeypatch.setattr(buffer, "BUFFER_BYTES_MAX", 5000)
        mend = fail_appends(monkeypatch)
        await node.write("b")
        await node.status(state="failing")
        lost = [await node.write("x" * 2000) for _ in range(5)]

        mend()

        assert len((await node.caught_up())["gaps"]) == 1
        after = await node.write("c")
        await node.caught_up()
        assert await node.restores(before, after)
        with pytest.raises(NotArchived, match="gap"):
            await node.restores(lost[2])


@pytest.mark.parametrize("is_sealed", [False, True])
@on_loop
async def test_a_new_leader_continues_from_its_own_buffer(tmp_path, monkeypatch, is_sealed):
    async with started_vault() as fake, started_standby(fake) as other:
        old, new = Archived(fake, tmp_path), Archived(other, tmp_path)
        if is_sealed:
            await other.lifecycle.unsealing.seal()
        await old.configure()
        mend = fail_appends(monkeypatch)
        moment = await old.write("a")
        await old.status(state="failing")

        fake.replica.follow()
        mend()
        await other.unseal()
        other.clock.advance(2)  # Otherwise its own first write has the date of the moment.
        other.replica.term = fake.replica.term
        other.replica.lead()

        await new.caught_up()
        assert len(new.files("snap")) == 1
        assert await new.restores(moment)


@on_loop
async def test_a_standby_learns_the_status_and_drops_archived_entries(tmp_path):
    async with archived(tmp_path) as node, started_standby(node.fake) as standby:
        await node.write("a")

        await until(lambda: standby.node.archives.archiver.buffer.first_index == standby.overlay.applied_index)
        [summary] = summaries(standby.vault, standby.view())
        assert (summary.name, summary.state, summary.newest_seconds > 0) == ("main", "running", True)
        await Archived(standby, tmp_path).status(state="running")


@pytest.mark.parametrize("end", ["sys/seal", "sys/step-down", "sys/tools/random"])
@on_loop
async def test_the_last_writes_are_archived_when_a_node_stops_leading(tmp_path, end):
    async with archived(tmp_path, sync_interval="1h") as node:
        moment = await node.write("a")

        await node.fake.write(end)

    assert await node.restores(moment)


@pytest.mark.parametrize("is_deposed", [False, True])
@on_loop
async def test_writes_continue_while_a_large_segment_is_hashed(tmp_path, monkeypatch, is_deposed):
    reached, released, to_thread = asyncio.Event(), asyncio.Event(), asyncio.to_thread

    async def held(*arguments, **named):
        reached.set()
        await released.wait()
        return await to_thread(*arguments, **named)

    async with archived(tmp_path) as node:
        monkeypatch.setattr(asyncio, "to_thread", held)
        large = await node.write("a" * writer.PIECE_BYTES)
        await reached.wait()
        later = await node.write("b")
        if is_deposed:
            node.fake.replica.follow()
            node.fake.replica.lead()
        released.set()

        assert (await node.caught_up())["gaps"] == []
        assert len(node.files("snap")) == 1
        assert await node.restores(large, later)


@on_loop
async def test_a_restore_keeps_the_settings_and_the_earlier_history(tmp_path):
    async with started_vault() as fake:
        node, file = Archived(fake, tmp_path), await saved(fake)
        await fake.write("sys/rotate")
        await node.configure(retain=1, sync_interval="1h")
        before = await node.write("a")

        assert isinstance(await restore(fake, file), Response)

        await node.caught_up()
        after = await node.write("b")
        await node.caught_up()
        assert await node.restores(before, after)


@on_loop
async def test_a_restored_copy_is_paused_until_it_takes_over_and_a_claim_counts_once(tmp_path):
    async with archived(tmp_path) as first, started_vault() as fake:
        copy = Archived(fake, tmp_path)
        await restore(fake, await saved(first.fake), PATH + "-force")
        fake.made, fake.root = first.fake.made, first.fake.root
        await fake.unseal()
        await copy.configure(retain=3)
        assert (await copy.status())["state"] == "paused"

        for winner, loser in ((copy, first), (first, copy)):
            winner.fake.clock.advance(20)
            await winner.fake.write(CONFIG, {"take_over": True})
            loser.fake.clock.advance(20)
            await loser.status(state="paused")
            await loser.configure()
            assert (await loser.status())["state"] == "paused"
            moment = await winner.write("a")
            await winner.caught_up()
            assert await winner.restores(moment)


@on_loop
async def test_a_second_writer_with_the_same_id_pauses_the_first(tmp_path):
    async with archived(tmp_path, sync_interval="1h") as node:
        await append_as_a_copy(node, term=9)

        await node.archives.flush()

        await node.status(state="paused")


@on_loop
async def test_a_copied_disk_with_pause_jobs_leaves_the_archive_alone(tmp_path):
    async with archived(tmp_path) as node:
        node.fake.replica.follow()
        node.fake.vault.jobs.is_paused = True
        node.fake.replica.lead()

        await node.configure()

        assert "pause_jobs" in (await node.status())["reason"]


@pytest.mark.parametrize("position", [{"digest": b"another!"}, {"term": 9}, {"index": 1000}])
@on_loop
async def test_an_archive_of_another_history_pauses_until_a_take_over(tmp_path, position):
    async with archived(tmp_path, sync_interval="1h") as node:
        node.fake.replica.follow()
        await node.archives.stop()
        await append_as_a_copy(node, **position)

        node.fake.replica.lead()

        await node.status(state="paused")
        await node.configure(take_over=True)
        await node.caught_up()
        assert len(node.files("snap")) == 2


@on_loop
async def test_an_idle_cluster_writes_a_heartbeat_each_minute(tmp_path):
    async with archived(tmp_path) as node:
        count, newest = len(node.files("seg")), (await node.status())["newest_time"]

        for _ in range(6):
            node.fake.clock.advance(10)
            node.fake.store.mark_time()
            await node.status()

        await node.status(lambda it: it["newest_time"] != newest)
        assert len(node.files("seg")) == count + 1


@on_loop
async def test_retention_keeps_the_claim_and_waits_for_readers(tmp_path):
    async with archived(tmp_path, retain=2) as node:
        claim, second, *_ = node.files("seg")
        with node.archives.reading("main"):
            oldest = await node.write("a")
            await node.next_base()
            kept = await node.write("b")
            await node.next_base()
            assert await node.restores(oldest)

        await until(lambda: not second.exists())

        assert (len(node.files("snap")), claim.exists()) == (2, True)
        assert await node.restores(kept)


@pytest.mark.parametrize("damage", ["segment", "base", "entry"])
@on_loop
async def test_a_failed_comparison_deletes_nothing_and_the_archive_starts_again(tmp_path, monkeypatch, damage):
    async with archived(tmp_path, retain=1) as node:
        await node.status(lambda it: it["last_verified_time"])
        [first] = node.files("snap")
        with monkeypatch.context() as patch:
            if damage == "entry":
                patch.setattr(buffer, "entry_of", lambda index, term, *_: buffer.Entry(index, term, 0, b""))
            await node.write("a")
            await node.caught_up()
        if damage != "entry":
            (first if damage == "base" else node.files("seg")[1]).write_bytes(b"damaged")

        await node.next_base()

        await node.status(lambda it: "starts again with a new base" in it["reason"], state="failing")
        assert first.exists()
        assert not node.fake.store.is_corrupt
        await node.next_base()
        await node.status(state="running")


@on_loop
async def test_an_unreachable_directory_continues_without_a_gap_when_it_returns(tmp_path):
    async with archived(tmp_path) as node:
        with outage(node):
            moment = await node.write("a")
            await node.status(lambda it: it["consecutive_errors"] > 2, state="failing")

        assert (await node.caught_up())["gaps"] == []
        assert await node.restores(moment)


@on_loop
async def test_the_return_of_an_archive_that_was_begun_again_is_no_claim(tmp_path):
    async with archived(tmp_path, sync_interval="1h") as node:
        for _ in range(5):
            await node.archives.flush()
        node.path.rename(tmp_path / "full")
        await node.configure(sync_interval="1h")
        await node.status(lambda it: it["last_verified_time"], state="running")

        node.path.rename(tmp_path / "new")
        (tmp_path / "full").rename(node.path)
        node.fake.clock.advance(INSPECTION_SECONDS_MIN)
        await node.archives.flush()

        await node.status(state="failing", reason=LOST)
        await node.next_base()
        await node.status(state="running")


@on_loop
async def test_the_bases_of_restores_do_not_count_for_retention(tmp_path):
    async with archived(tmp_path, retain=2) as node:
        [first] = node.files("snap")
        await node.next_base()
        moment, file = await node.write("a"), await saved(node.fake)
        for _ in range(2):
            await restore(node.fake, file)
            await node.caught_up()

        await node.next_base()

        await until(lambda: not first.exists())
        assert await node.restores(moment)


@on_loop
async def test_a_claim_warns_of_retention_and_deletes_nothing(tmp_path):
    async with archived(tmp_path) as old, started_vault() as fake:
        new, oldest = Archived(fake, tmp_path), (await old.status())["oldest_time"]
        fake.clock.advance(10)

        outcome = await fake.write(CONFIG, new.fields | {"take_over": True, "sync_interval": 0, "retain": 1})

        assert "retain=1" in outcome.warnings[0]
        assert (await new.status())["oldest_time"] == oldest


@pytest.mark.parametrize(
    ("raised", "sent", "retain", "warning"),
    [
        ({"retain": 241}, {}, 241, "keeps 10d"),
        ({"interval": "24h"}, {}, 193, "keeps 8d"),
        ({"interval": "30m", "retain": 200}, {}, 200, "keeps 8d7h"),
        ({"interval": "24h", "retain": 1000}, {}, 1000, "keeps 999d at an interval of 1d"),
        ({"append_only": True}, {}, 10_000, "append_only"),
        ({"retain": 25}, {"retain": 2}, 2, "also deletes"),
    ],
)
@on_loop
async def test_a_claim_keeps_the_previous_retention_unless_it_states_one(tmp_path, raised, sent, retain, warning):
    async with archived(tmp_path) as old, started_vault() as fake:
        await old.configure(**raised)
        await old.caught_up()
        fields = Archived(fake, tmp_path).fields | {"take_over": True}
        del fields["retain"]

        outcome = await fake.write(CONFIG, fields | sent)

        assert read_archives(fake.view())["main"].retain == retain
        assert warning in str(outcome.warnings)


@on_loop
async def test_a_claim_that_knows_no_retention_keeps_as_many_bases_as_it_finds(tmp_path, monkeypatch):
    monkeypatch.setattr("conclave.system.backup.routes.archives.default_retain", lambda _: 1)
    monkeypatch.setattr(
        "conclave.system.backup.archiving.writer.next_segment",
        lambda *arguments, **named: next_segment(*arguments, **named | {"retention": None}),
    )
    async with archived(tmp_path) as old, started_vault() as fake:
        await old.next_base()
        fields = Archived(fake, tmp_path).fields | {"take_over": True}
        del fields["retain"]

        await fake.write(CONFIG, fields)

        assert read_archives(fake.view())["main"].retain == 2


@pytest.mark.parametrize(("sent", "retain"), [({}, 3), ({"retain": 2}, 2)])
@on_loop
async def test_another_path_keeps_its_bases_unless_the_request_states_retain(tmp_path, sent, retain):
    async with archived(tmp_path) as node:
        await node.next_base()
        await node.next_base()
        await node.configure(path_prefix=str(tmp_path / "other"), retain=1)

        outcome = await node.fake.write(CONFIG, {"path_prefix": str(node.path)} | sent)

        assert isinstance(outcome, Response), outcome
        assert read_archives(node.fake.view())["main"].retain == retain


@on_loop
async def test_another_spelling_of_the_path_does_not_raise_retain(tmp_path):
    async with archived(tmp_path) as node:
        await node.next_base()
        await node.configure(retain=1, append_only=True)

        outcome = await node.fake.write(CONFIG, {"path_prefix": f"{node.path}/"})

        assert isinstance(outcome, Response), outcome
        assert (len(node.files("snap")), read_archives(node.fake.view())["main"].retain) == (2, 1)


@on_loop
async def test_an_archive_from_a_paused_node_heeds_pause_jobs_once_the_cluster_has_run_without(tmp_path):
    async with started_vault() as fake:
        node, fake.vault.jobs.is_paused = Archived(fake, tmp_path), True
        await node.configure()
        await node.caught_up()

        fake.vault.jobs.is_paused = False

        await until(lambda: not read_archives(fake.view())["main"].ignores_pause)
        await node.caught_up()


@on_loop
async def test_an_archive_without_segments_keeps_its_newest_bases(tmp_path):
    async with archived(tmp_path, sync_interval=0, retain=2) as node:
        [first] = node.files("snap")

        await node.next_base()
        _, records = await node.write("a")
        status = await node.next_base()

        await until(lambda: not first.exists())
        assert (len(node.files("snap")), status["gaps"]) == (2, [])
        assert await node.restores((None, records))


@on_loop
async def test_local_max_space_is_never_exceeded(tmp_path):
    async with archived(tmp_path, local_max_space=100_000) as node:
        moments = [await node.write("x" * 40_000) for _ in range(3)]

        await node.status(lambda it: "local_max_space" in it["reason"], state="failing")

        assert sum(file.stat().st_size for file in node.files("s*") if file.is_file()) <= 100_000
        await node.configure(local_max_space=0)
        await node.caught_up()
        assert await node.restores(*moments)


@on_loop
async def test_a_failing_archive_does_not_hold_up_another(tmp_path):
    async with archived(tmp_path) as node:
        await node.fake.write(CONFIG + "2", node.fields | {"file_prefix": "small", "local_max_space": 1})

        moment = await node.write("a")

        await node.caught_up()
        assert await node.restores(moment)
        assert node.fake.pipeline.metrics.archive_failing.values == {"main": 0, "main2": 1}


@on_loop
async def test_a_deposed_leader_does_not_take_its_successor_for_another_cluster(tmp_path, caplog):
    async with archived(tmp_path, sync_interval="1h") as node:
        await node.write("a")
        await append_as_a_copy(node, term=9)

        node.fake.replica.follow()
        await node.archives.stop()

    assert [record for record in caplog.records if record.levelname == "ERROR"] == []
