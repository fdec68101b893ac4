"""New key shares while a cluster is upgraded: rejected as long as a member could not follow, and then as anywhere."""

import signal
from pathlib import Path

import pytest

from tests.e2e.processes.test_new_shares import INIT, new_share
from tests.e2e.upgrade.released import cluster_in, packs, program_of, unpacked
from tests.e2e.upgrade.test_upgrade import let_lead
from tests.support.harness import wait_until

ONE = {"secret_shares": 1, "secret_threshold": 1}


@pytest.mark.slow
def test_new_shares_wait_for_the_last_member_of_the_first_release_to_be_upgraded(tmp_path: Path) -> None:
    pack, cluster = unpacked(packs()[0], tmp_path), cluster_in(tmp_path)
    cluster.key, cluster.token = pack.key, pack.tokens["root"]
    *upgraded, last = cluster.nodes
    last.more_environment = program_of(tmp_path)
    for node in upgraded:
        node.more_environment = {}
    try:
        cluster.start_nodes()
        for node in cluster.nodes:
            cluster.unseal(node)
        let_lead(cluster, last)
        new_share(cluster, upgraded[0])  # by the earlier version, in its way
        assert [node.request("GET", "sys/health?standbyok=true")[0] for node in cluster.nodes] == [200, 200, 200]
        cluster.step_down(last)

        rejected = upgraded[0].request("POST", INIT, ONE, cluster.token)
        last.end(signal.SIGTERM)
        last.more_environment = {}
        last.start()
        cluster.unseal(last)
        wait_until(lambda: upgraded[0].request("POST", INIT, ONE, cluster.token)[0] == 200, "it is known as upgraded")
        assert upgraded[0].request("DELETE", INIT, token=cluster.token)[0] == 204
        new_share(cluster, upgraded[1])

        assert rejected[0] == 400
        assert f"upgrade these first: {last.name}" in rejected[1]["errors"][0]
        assert last.request("POST", "sys/rotate/root", token=cluster.token)[0] == 204
        for node in cluster.nodes:
            node.end(signal.SIGKILL)
        cluster.start_nodes()
        for node in cluster.nodes:
            cluster.unseal(node)
    finally:
        cluster.stop()
