"""The bases that retention keeps."""

import pytest

from tests.support.fakes import on_loop, until
from tests.system.backup.archiving.archived import HOUR, archived


@pytest.mark.parametrize(("space", "count"), [(0, 4), (1 << 30, 3)])
@on_loop
async def test_a_longer_interval_keeps_the_time_unless_space_is_limited(tmp_path, space, count):
    async with archived(tmp_path) as node:
        for _ in range(6):
            node.fake.clock.advance(HOUR / 2)
            await node.next_base()
        bases = node.files("snap")

        await node.configure(interval="130m", retain=3, local_max_space=space)

        await until(lambda: len(node.files("snap")) <= count)
        await node.status(lambda it: it["oldest_time"], state="running", gaps=[])
        assert node.files("snap") == bases[-count:]
