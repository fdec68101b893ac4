"""`storage "file"` with real processes."""

import socket

from tests.e2e.stores.deployment import deployed


def block(directory):
    return f'storage "file" {{\n  path = "{directory}"\n}}\n'


def test_a_node_runs_on_its_own_and_keeps_its_data(tmp_path):
    with deployed(tmp_path, block(tmp_path / "data"), "a") as site:
        (node,) = site.nodes
        with socket.create_server(("127.0.0.1", node.cluster_port)):  # The node must not need this port.
            site.set_up()
            site.must(node, "POST", "secret/a", {"v": 1})
            site.restart()
            site.unseal(node)

        status, refusal = node.request("PUT", "sys/storage/raft/join", {"leader_api_addr": node.address})

        assert site.read(node, "secret/a") == {"v": 1}
        assert (status, "runs on its own" in refusal["errors"][0]) == (400, True)
        assert (node.status()["storage_type"], node.request("GET", "sys/leader")[1]["ha_enabled"]) == ("file", False)
