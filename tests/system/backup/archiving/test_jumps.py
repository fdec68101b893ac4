"""An archive whose writer's wall clock jumps, and is corrected."""

import pytest

from conclave.storage.errors import NotArchived
from tests.support.clocks import HOUR, Node, World
from tests.support.fakes import on_loop
from tests.system.backup.archiving.archived import archived


@pytest.mark.parametrize("seconds", [2 * HOUR, -2 * HOUR])
@on_loop
async def test_only_the_dates_of_the_right_clock_are_restored(seconds, tmp_path):
    async with archived(tmp_path) as site:
        node, moments = Node(World(), site.fake), []
        for wrong in (0, 0, seconds, 0, 0):
            node.wrong_seconds = wrong
            await node.wait(4)
            await site.caught_up()
            await node.wait(4)
            moments.append(await site.write(str(len(moments))))
            await node.wait(4)
            await site.caught_up()

        assert await site.restores(*moments[:2], *moments[3:])
        with pytest.raises(NotArchived):
            await site.archive.find(node.world.now_ns + 5 * 10**9)
