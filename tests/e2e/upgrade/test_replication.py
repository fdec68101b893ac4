"""A pair of clusters that release 0.3.0 has set up."""

import random
import shutil
import signal

import pytest

from conclave import SERVED_VERSION
from tests.e2e.backup.archives import CONFIG, wait_archived, write
from tests.e2e.processes.chaos import VERSIONS_MAX, NodeRuntime, Run
from tests.e2e.processes.load import MOUNT, Load, places_of
from tests.e2e.replication import regions
from tests.e2e.upgrade.alarms import no_alarm
from tests.e2e.upgrade.released import packs, program_of, unpacked
from tests.e2e.upgrade.test_rotation import BEFORE_EPOCHS, key_status, rotate_all
from tests.e2e.upgrade.test_upgrade import CLIENTS
from tests.support.harness import wait_until


def upgrade(cluster):
    cluster.stop(signal.SIGTERM)
    cluster.configure(more_environment={})
    cluster.start_nodes()
    cluster.unseal(*cluster.nodes)


@pytest.mark.slow
def test_an_upgraded_secondary_gets_the_settings_and_outranks_its_stale_primary(tmp_path):
    unpacked(next(each for each in packs() if each.name.startswith("format-8")), tmp_path / "release")
    with regions.paired(tmp_path, is_forked=False, more_environment=program_of(tmp_path / "release")) as (new, old):
        regions.switch_over(new, old)
        write(old, CONFIG, retain=1000)
        regions.catch_up(new, old)

        upgrade(new)
        old.write(old.leader(), "a", value="before")
        regions.catch_up(new, old)
        wait_until(lambda: new.get(new.leader(), CONFIG)["retain"] == 1000, "the secondary has the retention")
        old.stop()
        shutil.rmtree(archive := tmp_path / "archives" / regions.ARCHIVE)
        archive.mkdir()
        regions.dr(new, "secondary/promote", force=True)
        write(new, CONFIG, path_prefix=str(archive))
        wait_archived(new)
        upgrade(old)

        regions.wait_status(old, mode="secondary")
        regions.follow(old, new)
        regions.switch_over(new, old)
        assert old.read(old.leader(), "a") == {"value": "before"}


@pytest.mark.slow
def test_a_secondary_that_is_upgraded_last_waits_and_then_follows_the_rotation(tmp_path):
    unpacked(BEFORE_EPOCHS, tmp_path / "release")
    with regions.paired(tmp_path, is_forked=False, more_environment=program_of(tmp_path / "release")) as (east, west):
        east.write(east.leader(), "a", value="before")
        upgrade(east)
        rotate_all(east)
        wait_archived(east)
        regions.wait_status(west, lambda found: "upgrade every node of this cluster" in str(found))
        term = key_status(east)["oldest_term"]

        upgrade(west)
        regions.catch_up(west, east)
        regions.switch_over(east, west)

        wait_until(lambda: key_status(west)["oldest_term"] == term, "the earlier key terms have ended")
        assert west.read(west.leader(), "a") == {"value": "before"}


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
    unpacked(packs()[-1], tmp_path / "release")
    released = {"is_forked": False, "more_environment": program_of(tmp_path / "release")}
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
