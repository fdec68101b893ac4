"""The commands of the guide "Backups", with the events that it describes between them."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.e2e.backup.archives import wait_archived, write
from tests.support.harness import Cluster, environment

pytestmark = pytest.mark.slow
PAGE = Path(__file__).resolve().parents[3] / "docs/guides/operate/backups.md"
SECTIONS = dict(re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", PAGE.read_text("utf-8"), re.DOTALL | re.MULTILINE))


def blocks(section, kind="sh"):
    return "".join(re.findall(rf"^```{kind}\n(.*?)^```", SECTIONS[section], re.DOTALL | re.MULTILINE))


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, "a", is_forked=True) as one:
        one.start()
        yield one


@pytest.fixture
def follow(bucket, cluster, tmp_path):
    """Set up the archive; return a function that runs a section at a node, and returns its output."""

    def run(section, node=cluster.nodes[0], time=""):
        script = blocks(section).replace("example-backups", bucket.name).replace("2027-03-01T14:30:00Z", time)
        for command, typed in {"operator unseal": cluster.key, "conclave login": cluster.token}.items():
            script = script.replace(command, f"{command} {typed}")
        variables = environment(tmp_path, VAULT_ADDR=node.address, VAULT_TOKEN=cluster.token, **bucket.variables)
        done = subprocess.run(
            ["bash", "-euc", script], cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    run("Set up")
    wait_archived(cluster)
    for name in ("database", "mail"):
        write(cluster, f"secret/data/team/{name}", data={"password": f"of-{name}"})
    return run


def test_a_drill_reads_a_secret_and_leaves_the_archive_to_production(follow, cluster, tmp_path):
    wait_archived(cluster)
    with Cluster(tmp_path, ["drill"], more_config=blocks("Run a drill", "hcl"), is_forked=True) as drill:
        drill.start_nodes()

        output = follow("Run a drill", *drill.nodes)

        assert drill.nodes[0].status()["pause_jobs"]
    assert re.search(r"of-database\npaused", output), output
    assert wait_archived(cluster)["gaps"] == []


def test_deleted_secrets_and_a_disabled_mount_are_recovered(follow, cluster):
    write(cluster, "sys/mounts/transit", type="transit")
    ciphertext = write(cluster, "transit/encrypt/app", plaintext="b25l")["data"]["ciphertext"]
    before, node = wait_archived(cluster)["newest_time"], cluster.leader()
    for path in ("secret/metadata/team/database", "secret/metadata/team/mail", "sys/mounts/transit"):
        cluster.insist(node, "DELETE", path)
    cluster.write(node, "team/newer", password="stays")

    assert "of-database" in follow("I deleted something", time=before)

    found = [
        cluster.read(node, path)["password"] for path in ("team/database", "old-database", "team/mail", "team/newer")
    ]
    assert found == ["of-database", "of-database", "of-mail", "stays"]
    assert write(cluster, "transit/decrypt/app", ciphertext=ciphertext)["data"]["plaintext"] == "b25l"


def test_a_restore_and_its_dry_run_name_a_revoked_token(follow, cluster):
    accessor = write(cluster, "auth/token/create", ttl="1h")["auth"]["accessor"]
    before = wait_archived(cluster)["newest_time"]
    write(cluster, "auth/token/revoke-accessor", accessor=accessor)
    cluster.write(cluster.leader(), "team/database", password="newer")

    assert follow("Restore", time=before).count(accessor) == 2

    assert cluster.read(cluster.leader(), "team/database") == {"password": "of-database"}
    wait_archived(cluster)


def test_a_lost_cluster_is_restored_and_continues_its_archive(follow, cluster, tmp_path):
    oldest = wait_archived(cluster)["oldest_time"]
    cluster.stop()
    with Cluster(tmp_path, "xy", is_forked=True) as new:
        (first, second), new.key, new.token = new.nodes, cluster.key, cluster.token
        new.start_nodes()

        follow("Restore a lost cluster", first)
        new.join(second, first)

        assert new.read(second, "team/database") == {"password": "of-database"}
        assert wait_archived(new)["oldest_time"] == oldest


def test_a_snapshot_file_is_saved_and_verified(follow):
    assert "Records" in follow("Snapshot files")
