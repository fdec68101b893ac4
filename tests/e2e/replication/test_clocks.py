"""A real secondary with workers takes the time of a primary that has paused; needs libfaketime."""

import pytest

from tests.e2e.backup.archives import write
from tests.e2e.processes.faults import WallClock
from tests.e2e.replication.regions import (
    become_primary,
    catch_up,
    dr,
    local_archive,
    region,
    start_secondary,
    wait_status,
)
from tests.support.clocks import HOUR
from tests.support.harness import STATIC_SEAL

pytestmark = pytest.mark.long


def test_lifetimes_survive_a_pause_a_promotion_and_a_failover(tmp_path):
    with (
        region(tmp_path, "east", is_forked=False) as east,
        region(tmp_path, "west", 3, is_forked=False, seal=STATIC_SEAL, workers=2) as west,
    ):
        clocks = {each: WallClock(each.directory / "clock") for each in (east, west)}
        for cluster, clock in clocks.items():
            for node in cluster.nodes:
                node.more_environment = clock.environment

        def token(hours, kind="service"):
            return write(east, "auth/token/create", ttl=hours * HOUR, type=kind, policies=["a"])["auth"]["client_token"]

        def check(nodes):
            for node in nodes * 2:
                found = [west.insist(node, "POST", "auth/token/lookup", {"token": each}) for each in valid]
                assert [each["data"]["ttl"] for each in found] == pytest.approx([HOUR] * 3, abs=300)
                assert node.request("GET", "auth/token/lookup-self", token=ended)[0] == 403
                assert {node.request("GET", "auth/token/lookup-self", token=each)[0] for each in valid} == {200}

        east.start()
        become_primary(east, local_archive(tmp_path))
        start_secondary(west, east)
        ended, valid = token(1), [token(3)]
        for node in west.nodes:  # The time of a stop counts, unlike that of a pause.
            node.end()
        clocks[west].jump(2 * HOUR)
        west.start_nodes(west.nodes)
        west.wait_whole()
        catch_up(west, east)
        (absent := west.standbys()[0]).end()

        clocks[east].jump(2 * HOUR)
        valid += [token(1), token(1, "batch")]
        dr(east, "primary/demote")
        dr(west, "secondary/promote")
        wait_status(west, mode="primary")
        assert west.leader().request("GET", "auth/token/lookup-self", token=valid[1])[0] == 403
        write(west, "sys/clock/reset", primary_paused=True)

        check([each for each in west.nodes if each is not absent])
        absent.start()
        west.wait_whole()
        (leader := west.leader()).end()
        west.leader()
        check([each for each in west.nodes if each is not leader])
        assert "Traceback" not in west.logs()
