"""The bases that retention keeps."""

from types import SimpleNamespace

import pytest

from conclave.storage.archive.times import Period
from conclave.system.backup.archive_settings import ArchiveSettings
from conclave.system.backup.archiving.retention import first_retained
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


@pytest.mark.parametrize(("since_ns", "first"), [(1, 200), (50, 1), (900, 200)], ids=["older", "younger", "future"])
def test_a_younger_period_with_lower_numbers_is_kept(since_ns, first):
    periods = [
        Period(SimpleNamespace(segment=number, since_ns=ns, is_reset=False), SimpleNamespace(until_ns=ns + 5, owner=""))
        for number, ns in ((1, since_ns), (200, 20), (300, 60))
    ]

    assert first_retained(periods, ArchiveSettings(retain=2), "") == first
