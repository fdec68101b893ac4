"""A pair of clusters that the last release has set up."""

import random
import signal

import pytest

from conclave import SERVED_VERSION
from tests.e2e.backup.archives import write
from tests.e2e.processes.chaos import VERSIONS_MAX, NodeRuntime, Run
from tests.e2e.processes.load import MOUNT, Load, places_of
from tests.e2e.replication import regions
from tests.e2e.upgrade.alarms import no_alarm
from tests.e2e.upgrade.released import last_program
from tests.e2e.upgrade.test_upgrade import CLIENTS


def versions(*clusters):
    return {cluster.insist(node, "GET", "sys/seal-status")["version"] for cluster in clusters for node in cluster.nodes}


def secrets(cluster):
    names = cluster.get(cluster.leader(), f"{MOUNT}/metadata?scan=true")["keys"]
    return {name: cluster.read(cluster.leader(), name) for name in names}


def upgrade_by_the_guide(cluster, run):
    for node in [*cluster.standbys(), last := cluster.leader()]:
        if node is last:
            cluster.step_down(node)
        with run.fault("upgrade", node):
            assert node.end(signal.SIGTERM) == 0
            node.more_environment = {}
            node.start()
            cluster.unseal(node)
            cluster.wait_whole()


@pytest.mark.long
def test_both_clusters_are_upgraded_under_load_without_a_failed_request(tmp_path):
    released = {"is_forked": False, "more_environment": last_program(tmp_path)}
    with regions.paired(tmp_path, size=3, **released) as (east, west):
        assert SERVED_VERSION not in versions(east, west)
        write(east, f"{MOUNT}/config", max_versions=VERSIONS_MAX)
        load = Load(places_of(east.nodes), east.token, canary="canary-of-an-upgrade", seed=1, clients=CLIENTS)
        with load, no_alarm([*east.nodes, *west.nodes]):
            run = Run(east, load, None, NodeRuntime({}, {}, {}), random.Random(1))
            upgrade_by_the_guide(west, run)
            upgrade_by_the_guide(east, run)
            verdict = run.finish()
        written = secrets(east)
        regions.catch_up(west, east)
        regions.switch_over(east, west)

        assert versions(east, west) == {SERVED_VERSION}
        assert secrets(west) == written != {}
    restarts = {event.node: event for event in verdict.events}
    failures = load.history.failures_between(0, float("inf"))
    assert verdict.complaints == []
    assert [each for each in failures if not restarts[each.node].at <= each.at <= restarts[each.node].ended_at] == []
