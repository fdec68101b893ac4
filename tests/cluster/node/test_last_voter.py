"""The last voter must lead again if it crashes just after the removal of the other one."""

from conclave.cluster.replica import NodeState
from tests.cluster.cluster_of_nodes import Cluster
from tests.support.fakes import on_loop, until


@on_loop
async def test_the_last_voter_leads_after_a_crash_just_after_a_removal() -> None:
    cluster = await Cluster().found("a", "b")
    last, removed = cluster.leader, cluster.followers[0]
    last.machine.flush()
    await last.node.remove(removed.name)
    await until(lambda: removed.node.node_state is NodeState.REMOVED)

    await last.node.stop(hand_over=False)  # before the next flush of its state
    await last.restart()

    await until(lambda: last.node.node_state is NodeState.LEADER, seconds=5)
    await cluster.stop()
