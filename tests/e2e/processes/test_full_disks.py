"""Data and scheduled snapshots on one small disk. Needs the right to mount a file system, and fails without it."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.processes.faults import SmallDisk
from tests.e2e.processes.nodes import Cluster, Node, wait_until

DISK_BYTES = 96 << 20
VALUE = "x" * 200_000


@pytest.fixture
def small(tmp_path: Path) -> Iterator[Cluster]:
    """Yield a cluster of one node, of which everything lies on one small disk."""
    with contextlib.ExitStack() as stack:
        disk = SmallDisk(tmp_path / "disk", DISK_BYTES)
        stack.callback(disk.close)
        cluster = Cluster(disk.directory)
        cluster.nodes = [Node(disk.directory, "a")]
        cluster.nodes[0].log = tmp_path / "a.log"
        stack.callback(cluster.stop)
        with cluster.nodes[0].config.open("a") as config:
            config.write(f'snapshots {{\n  path = "{disk.directory}/backup"\n  interval = "1s"\n  retain = 1000\n}}\n')
        cluster.nodes[0].start()
        cluster.initialize()
        node = cluster.nodes[0]
        assert node.request("POST", "sys/mounts/secret", {"type": "kv-v2"}, cluster.token)[0] == 204
        yield cluster


def test_snapshots_stop_before_they_take_the_room_that_the_node_needs(small: Cluster) -> None:
    (node,) = small.nodes
    for number in range(40):
        assert small.write(node, f"filler/{number}", value=VALUE)[0] == 200

    wait_until(lambda: "MiB are needed" in node.log.read_text(), "a snapshot finds no room")

    assert not (small.directory / "backup" / ".unfinished.snap").exists()
    for number in range(20):
        assert small.write(node, f"later/{number}", value=VALUE)[0] == 200
