"""With `confirm_reads`, no read rests on a clock."""

import pytest

from conclave.cluster.errors import NoQuorum
from conclave.cluster.external.timing import StoreTiming
from tests.cluster.external.nodes import StoreCluster
from tests.support.fakes import on_loop


@pytest.mark.parametrize("reader", [0, 1])
@on_loop
async def test_every_read_needs_a_write_of_the_leader(reader):
    cluster = StoreCluster(timing=StoreTiming(confirms_reads=True).scaled(1))
    members = await cluster.found(2)
    try:
        await members[reader].node.read_barrier()
        for member in members:
            member.connection.is_open.clear()

        with pytest.raises(NoQuorum):
            await members[reader].node.read_barrier()
    finally:
        await cluster.stop()
