"""A volume that was written under another user id, as after a move to another OpenShift project."""

import os
import shutil

import pytest

from tests.support.harness import Cluster

OTHER_USER = 12345


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("setpriv"), reason="needs root, and setpriv of util-linux")
def test_a_node_starts_on_files_that_it_may_write_only_through_its_group(tmp_path):
    log_file = tmp_path / "server.log"
    with Cluster(tmp_path, "a", more_config=f'log_file = "{log_file}"') as cluster:
        cluster.start()
        node = cluster.leader()
        cluster.write(node, "a", value="old")
        cluster.stop()
        for path in (log_file, node.data, *node.data.rglob("*")):
            path.chmod(0o2770 if path.is_dir() else 0o660)
            os.chown(path, OTHER_USER, os.getegid())

        node.launch("setpriv", "--bounding-set=-all", "--inh-caps=-all")  # Without capabilities, modes apply to root.
        node.wait_listening()
        cluster.unseal(node)

        assert cluster.read(node, "a") == {"value": "old"}
        assert cluster.write(node, "a", value="new")[0] == 200
