"""Somebody upgrades node by node from a release that is too old for that. OLDER_RELEASE names another commit."""

import os
import signal
import time

import pytest

from conclave.cluster.features import TOO_OLD
from tests.e2e.processes.stores.findings import stops_of
from tests.e2e.stores.test_upgrade import block  # noqa: F401  # a fixture
from tests.e2e.upgrade.pack import export
from tests.e2e.upgrade.released import variables_of
from tests.support.harness import started, wait_until

pytestmark = pytest.mark.suite("predecessor")
COMMIT = os.environ.get("OLDER_RELEASE", "1c2238c6")
WATCHED_SECONDS = 5


@pytest.fixture
def old(tmp_path):
    export(COMMIT, tmp_path / "program")
    return variables_of(tmp_path / "program")


def upgrade(cluster, node):
    node.end(signal.SIGTERM)
    node.more_environment = {}
    node.start()
    node.request("PUT", "sys/unseal", {"key": cluster.key})


def write_for_a_while(cluster, node, written):
    """There is no event to wait for: nothing may happen."""
    end = time.monotonic() + WATCHED_SECONDS
    while time.monotonic() < end:
        name = f"n{len(written)}"
        cluster.insist(node, "POST", f"secret/data/{name}", {"data": {"name": name}})
        written.append(name)
        time.sleep(0.1)  # It paces the writes, which `lost` reads again at each node.


def lost(cluster, written):
    return [name for node in cluster.nodes for name in written if cluster.read(node, name) != {"name": name}]


def test_the_majority_serves_and_no_member_halts(old, tmp_path):
    with started(tmp_path, more_environment=old) as cluster:
        (first, second), last, written = cluster.standbys(), cluster.leader(), []

        upgrade(cluster, first)
        wait_until(lambda: TOO_OLD in first.log.read_text(), "it says why it takes no part")
        write_for_a_while(cluster, last, written)
        assert first.request("GET", "secret/data/n0", token=cluster.token)[0] != 200
        assert TOO_OLD in str(first.request("GET", "sys/health"))

        upgrade(cluster, second)
        wait_until(lambda: cluster.write(second, "a", b="c")[0] == 200, "the upgraded nodes serve")
        write_for_a_while(cluster, second, written)
        assert last.request("GET", "secret/data/a", token=cluster.token)[0] in (0, 503)
        assert "no longer takes part" not in cluster.logs()

        upgrade(cluster, last)
        cluster.wait_whole()
        assert lost(cluster, written) == []


def test_the_older_release_rejects_a_directory_that_this_version_has_opened(old, tmp_path):
    with started(tmp_path, more_environment=old) as cluster:
        cluster.stop(signal.SIGTERM)
        node = cluster.nodes[0]
        node.more_environment = {}
        node.start()
        node.end()
        node.more_environment = old

        done = node.run("server")

        assert (done.returncode, "a newer version wrote it" in done.stderr) == (1, True)


def test_the_older_nodes_of_a_store_serve_until_the_last_one_stops(old, tmp_path, block):  # noqa: F811  # a fixture
    with started(tmp_path, storage=block, more_environment=old) as cluster:
        (first, second), last, written = cluster.standbys(), cluster.leader(), []

        upgrade(cluster, first)
        wait_until(lambda: TOO_OLD in first.log.read_text(), "it says why it takes no part")
        write_for_a_while(cluster, last, written)
        assert stops_of(second) == stops_of(last) == []

        last.end(signal.SIGKILL)
        write_for_a_while(cluster, second, written)
        assert stops_of(second) == []

        second.end(signal.SIGTERM)
        write_for_a_while(cluster, first, written)
        last.start()
        wait_until(lambda: "upgrade this node" in last.log.read_text(), "the older node refuses the store")
        write_for_a_while(cluster, first, written)

        for node in (second, last):
            upgrade(cluster, node)
        cluster.wait_whole()
        assert lost(cluster, written) == []
