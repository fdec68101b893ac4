"""Loading a snapshot from an archive."""

import pytest

from conclave.formats.timestamps import rfc3339
from conclave.sdk.errors import InvalidRequest, NotFound
from tests.support.fakes import data_of, on_loop
from tests.system.backup.archiving.archived import archived
from tests.system.loaded_snapshots import LOAD, settled, value_in

FROM_ARCHIVE = "sys/storage/raft/snapshot-auto/snapshot-load/main"


@on_loop
async def test_a_time_and_the_newest_state_are_loaded(tmp_path):
    async with archived(tmp_path) as node:
        then, _ = await node.write("then")
        await node.write("newest")

        for value, fields in {"then": {"time": rfc3339(then)}, "newest": {}}.items():
            past = await settled(node.fake, await node.fake.write(FROM_ARCHIVE, fields))
            assert value_in(await past.read("secret/data/a")) == value


@on_loop
async def test_a_url_must_be_in_the_archive(tmp_path):
    async with archived(tmp_path) as node:
        url, (base,) = (await node.caught_up())["last_snapshot_url"], node.files("snap")
        (tmp_path / base.name).write_bytes(base.read_bytes())

        past = await settled(node.fake, await node.fake.write(FROM_ARCHIVE, {"url": url}))

        assert "secret/" in data_of(await past.read("sys/mounts"))
        for outside in (url.replace("/main/", "/"), url.replace("/main/", "/main/../")):
            assert isinstance(await node.fake.write(FROM_ARCHIVE, {"url": outside}), InvalidRequest)


@pytest.mark.parametrize("time", ["", "yesterday", "0001-01-01T00:00:00Z", "9999-01-01T00:00:00Z"])
@on_loop
async def test_a_wrong_time_loads_nothing(tmp_path, time):
    async with archived(tmp_path) as node:
        assert isinstance(await node.fake.write(FROM_ARCHIVE, {"time": time}), InvalidRequest)
        assert isinstance(await node.fake.list(LOAD), NotFound)


@on_loop
async def test_a_damaged_base_is_an_error_of_the_snapshot_only(tmp_path):
    async with archived(tmp_path) as node:
        await node.caught_up()
        [base] = node.files("snap")
        base.write_bytes(base.read_bytes()[::-1])

        past = await settled(node.fake, await node.fake.write(FROM_ARCHIVE))

        assert data_of(await node.fake.read(f"{LOAD}/{past.id}"))["status"] == "error"
        assert node.fake.store.gate.is_open
