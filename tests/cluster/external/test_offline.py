"""Telling a running cluster from a stopped one, without writing to the store."""

import asyncio

import pytest

from conclave.cluster.external.offline import OfflineStore, Unusable
from conclave.core.state.clock import UNMARKED_NS_MAX
from tests.cluster.external.nodes import TIMING, StoreCluster
from tests.support.fakes import on_loop


@on_loop
async def test_an_idle_leader_with_longer_timers_is_noticed_by_the_entry_with_its_time():
    cluster = StoreCluster(timing=TIMING.scaled(5))
    cluster.memory.has_history = True
    (leader,) = await cluster.found()
    await asyncio.sleep(5)
    asyncio.get_running_loop().call_later(UNMARKED_NS_MAX / 1e9, leader.node.propose, b"time")
    try:
        with pytest.raises(Unusable, match="still running"):
            await OfflineStore(cluster.memory, TIMING).require_stopped(cluster.head)
    finally:
        await cluster.stop()
