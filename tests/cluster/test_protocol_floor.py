"""Older data gets the lowest cluster version at once, and older programs are ignored.

`tests/e2e/predecessor/test_older_release.py` has a real older program.
"""

import asyncio
import contextlib
import sys

import pytest
from msgspec import structs

from conclave.cluster.errors import NotLeader
from conclave.cluster.features import PROTOCOL_MIN, TOO_OLD
from conclave.cluster.membership.records import decode_identity, decode_record
from conclave.cluster.replica import NodeState
from tests.cluster.cluster_of_nodes import Cluster, commit
from tests.cluster.external.nodes import StoreCluster
from tests.support.fakes import on_loop, until

OLDER = PROTOCOL_MIN - 1


@contextlib.contextmanager
def older_program():
    with pytest.MonkeyPatch.context() as patch:
        for module in [module for name, module in sys.modules.items() if name.startswith("conclave.cluster.")]:
            for name in {"PROTOCOL", "PROTOCOL_MIN"} & vars(module).keys():
                patch.setattr(module, name, OLDER)
        yield


async def stopped_older_cluster():
    with older_program():
        cluster = await Cluster().found("a", "b", "c")
        await commit(cluster.leader, b"old")
        await cluster.stop()
    return cluster


def seed_version(member):
    return decode_record(decode_identity(member.log.get_identity()).seed).version


@on_loop
async def test_a_node_makes_older_programs_reject_its_directory_before_it_meets_any_peer():
    member = (await stopped_older_cluster()).members[0]
    assert seed_version(member) == OLDER

    await member.restart()

    assert (seed_version(member), member.node.cluster_version()) == (PROTOCOL_MIN, PROTOCOL_MIN)
    await member.node.stop()


@on_loop
async def test_a_leader_records_the_lowest_version_before_its_first_write_and_waits_for_no_member():
    cluster, recorded = await stopped_older_cluster(), []
    running = cluster.members[:2]
    for member in running:
        member.renew()

        def note(node_state, _term, machine=member.machine):
            if node_state is NodeState.LEADER:
                recorded.append(decode_record(machine.membership).version)

        member.machine.node_state_changed = note
        await member.start()

    await until(lambda: recorded)

    assert recorded == [PROTOCOL_MIN]
    for member in running:
        await member.node.stop()


@on_loop
async def test_an_older_member_gets_no_entry_and_no_rejection_until_it_is_upgraded(caplog):
    cluster = await Cluster().found("a", "b", "c")
    old, leader = cluster.followers[0], cluster.leader
    links, announcement = old.node._part.links, old.node._part.announcement
    links._announcement = lambda: structs.replace(announcement(), protocol=OLDER)
    await until(lambda: TOO_OLD in caplog.messages)

    await commit(leader, b"new")
    await asyncio.sleep(10)

    assert (b"new" in old.machine.datas, old.node._part.driver.is_halted) == (False, False)
    assert caplog.messages.count(TOO_OLD) == 2
    with pytest.raises(NotLeader):
        await leader.node.call_member(old.name, b"", timeout_seconds=1)
    links._announcement = announcement
    await until(lambda: b"new" in old.machine.datas)
    await cluster.stop()


@on_loop
async def test_the_first_claim_raises_the_version_of_a_store():
    cluster = StoreCluster()
    with older_program():
        await cluster.found(1)
        await cluster.stop()
    assert cluster.head.version == OLDER

    member = await cluster.add()

    assert (member.leads, cluster.head.version) == (True, PROTOCOL_MIN)
    await cluster.stop()


@on_loop
async def test_a_node_on_a_store_sends_no_request_to_an_older_one(caplog):
    cluster = StoreCluster()
    leader, standby = await cluster.found(2)
    announcer = leader.node._announcer

    announcer.current = structs.replace(announcer.current, protocol=OLDER)
    leader.announce(is_sealed=False)

    await until(lambda: TOO_OLD in caplog.messages)
    with pytest.raises(NotLeader):
        await standby.node.call_leader(b"", timeout_seconds=1)
    assert leader.leads
    await cluster.stop()
