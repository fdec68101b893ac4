"""A pair of clusters that release 0.3.0 has set up."""

import shutil
import signal

import pytest

from tests.e2e.backup.archives import CONFIG, wait_archived, write
from tests.e2e.replication import regions
from tests.e2e.upgrade.released import packs, program_of, unpacked
from tests.e2e.upgrade.test_rotation import BEFORE_EPOCHS, key_status, rotate_all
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
