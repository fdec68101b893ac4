"""What remains of a secondary's later time, after it has taken that of a primary that had paused."""

import asyncio
from pathlib import Path

from conclave.system.backup.archive_settings import read_archives
from conclave.system.backup.archiving.locations import open_archive
from tests.support.clocks import HOUR, World
from tests.support.fakes import data_of, on_loop, started_standby
from tests.support.replication import paired
from tests.system.test_clock_steps import DAY, step
from tests.system.test_timekeeper import Node

OWN_ARCHIVE = "sys/storage/raft/snapshot-auto/{}/own"


@on_loop
async def test_the_newest_state_of_an_own_archive_is_the_one_after_the_rewind(tmp_path: Path) -> None:
    async with paired(tmp_path) as (first, second):
        old, new = (Node(World(), each.fake) for each in (first, second))
        await new.wait(DAY)
        place = {"storage_type": "local", "path_prefix": str(tmp_path / "own"), "local_max_space": 10**9}
        await second.write(OWN_ARCHIVE.format("config"), place | {"interval": "1h", "sync_interval": "100ms"})
        await asyncio.sleep(1)
        await new.wait(HOUR + 1)
        step(old, DAY + HOUR)
        await old.token()
        await second.catch_up(first)
        await asyncio.sleep(1)
        second.change_leader()
        await asyncio.sleep(1)

        archive = await open_archive(read_archives(second.fake.view())["own"], [tmp_path])

        assert (await archive.find()).last_index >= second.fake.overlay.swapped_at
        assert data_of(await second.fake.read(OWN_ARCHIVE.format("status")))["state"] == "running"


@on_loop
async def test_a_member_takes_the_earlier_time_from_a_snapshot(tmp_path: Path) -> None:
    async with paired(tmp_path) as (first, second):
        old, new = (Node(World(), each.fake) for each in (first, second))
        await new.wait(DAY + 1)
        async with started_standby(second.fake) as standby:
            Node(new.world, standby)
            del standby.replica.network[standby.replica.node_id]
            step(old, DAY)
            await old.token()
            await second.catch_up(first)
            await asyncio.sleep(1)
            await second.fake.store.flush()

            standby.store.state_replaced()

            assert standby.store.now_ns() == second.fake.store.now_ns()
