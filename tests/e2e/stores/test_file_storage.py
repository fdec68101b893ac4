"""`storage "file"` with real processes."""

import socket

from tests.support.harness import Cluster


def block(directory):
    return f'storage "file" {{\n  path = "{directory}"\n}}\n'


def test_a_node_runs_on_its_own_and_keeps_its_data(tmp_path):
    with Cluster(tmp_path, "a", storage=block(tmp_path / "data"), is_forked=True) as site:
        (node,) = site.nodes
        with socket.create_server(("127.0.0.1", node.cluster_port)):  # The node must not need this port.
            site.start(kv_version=1)
            site.insist(node, "POST", "secret/a", {"v": 1})
            site.restart_nodes()
            site.unseal(node)

        status, refusal = node.request("PUT", "sys/storage/raft/join", {"leader_api_addr": node.address})

        assert site.get(node, "secret/a") == {"v": 1}
        assert (status, "runs on its own" in refusal["errors"][0]) == (400, True)
        assert (node.status()["storage_type"], node.request("GET", "sys/leader")[1]["ha_enabled"]) == ("file", False)
