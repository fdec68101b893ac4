"""Backups, restores and replication."""

import shutil
import signal

import pytest

from conclave.status.judging import LAG_SECONDS_MAX
from tests.e2e.backup.archives import wait_archived, write
from tests.e2e.replication.regions import become_primary, catch_up, start_secondary, token_with
from tests.support.harness import STATIC_SEAL

pytestmark = pytest.mark.suite("emergencies")


def back_up(operator, bucket):
    operator.variables |= bucket.variables
    operator.type(f"conclave backup enable {bucket.url()}")
    return wait_archived(operator.cluster)["newest_time"]


def pair(operator, machines, archive):
    east, west = operator.cluster, machines(name="west", seal=STATIC_SEAL)
    become_primary(east, archive)
    start_secondary(west, east)
    operator.variables |= {"EAST": east.nodes[0].address, "WEST": west.nodes[0].address}
    operator.at(west.leader()).sees_health()
    return west


def test_backups_move_away_from_a_lost_directory(deploy, bucket, tmp_path):
    cluster, operator = deploy("backup-fails")
    operator.run("backup enable", URL=tmp_path / "backups/vault")
    (tmp_path / "backups").rename(tmp_path / "lost")
    (tmp_path / "backups").touch()
    write(cluster, "secret/data/app", data={})

    operator.sees("archive", "offsite is failing", code=2)
    operator.variables |= bucket.variables
    operator.run("snapshot save", "backup enable", "-interval", "drill", "backup status", URL=bucket.url())

    operator.sees_health()


def test_a_paused_archive_is_taken_over(deploy, machines, bucket):
    cluster, operator = deploy("backup-fails")
    back_up(operator, bucket)
    cluster.stop()
    (new,) = machines(name="new").nodes
    new.start()
    operator.at(new).type(f"conclave backup restore -yes {bucket.url()}")
    cluster.unseal(new)

    operator.sees("archive", "offsite is paused", code=2)
    operator.run("take-over")

    operator.sees_health()


def test_a_lost_cluster_is_restored(deploy, machines, bucket):
    cluster, operator = deploy("restore")
    back_up(operator, bucket)
    cluster.stop()
    (new,), url = machines(name="new").nodes, {"s3://example-backups/vault": bucket.url()}
    new.start()

    operator.sees("no_response", "connection refused")
    operator.at(new).sees("uninitialized", "not initialised")
    operator.run("drill", "restore s3:", "unseal", "login", "rotate", "take-over", **url)

    operator.sees_health()
    assert cluster.read(new, "app") == {"password": "first"}


def test_a_running_cluster_goes_back_and_returns(deploy, bucket):
    cluster, operator = deploy("restore")
    before = back_up(operator, bucket)
    write(cluster, "secret/data/app", data={"password": "second"})

    operator.run("snapshot save", "-time", **{"10 minutes ago": before})
    assert cluster.read(operator.node, "app") == {"password": "first"}
    operator.run("snapshot restore", FILE="present.snap")

    operator.sees_health()
    assert cluster.read(operator.node, "app") == {"password": "second"}


@pytest.mark.parametrize("kept", ["first", "second"])
def test_a_cluster_on_an_old_disk_waits_for_the_decision(deploy, bucket, tmp_path, kept):
    cluster, operator = deploy("restore")
    node = operator.node
    back_up(operator, bucket)
    node.send(signal.SIGSTOP)
    shutil.copytree(node.data, tmp_path / "old")
    node.send(signal.SIGCONT)
    write(cluster, "secret/data/app", data={"password": "second"})
    wait_archived(cluster)
    node.configure(data=tmp_path / "old")
    cluster.restart_nodes()
    cluster.enter_key(node)

    assert "are given up" in operator.sees("lost_writes", "gone back in time")
    shown = operator.run("take-over") if kept == "first" else operator.run("backup restore")

    operator.sees_health()
    assert cluster.read(node, "app") == {"password": kept}, shown


def test_the_secondary_of_a_lost_primary_is_promoted(deploy, machines, bucket, tmp_path):
    east, operator = deploy("promote")
    rules = {"sys/replication/dr/secondary/promote": "update", "sys/replication/dr/readiness": "read sudo"}
    (tmp_path / "promote.token").write_text(token_with(east, "promote", rules))
    west = pair(operator, machines, bucket.config())
    east.stop()
    operator.seconds_max += LAG_SECONDS_MAX

    operator.at(east.nodes[0]).sees("no_response", "connection refused")
    operator.at(west.leader()).sees("behind", "The primary may be down")
    operator.run("promote.token")

    operator.sees_health()
    assert operator.last["replication"]["mode"] == "primary"
    assert west.read(west.leader(), "app") == {"password": "first"}


def test_a_revoked_secondary_is_paired_again(deploy, machines, bucket):
    east, operator = deploy("replication-fails")
    west = pair(operator, machines, bucket.config())
    write(east, "sys/replication/dr/primary/revoke-secondary", id=west.directory.name)

    operator.sees("replication", "revoked", code=2)
    operator.run("pair")

    catch_up(west, east)
    operator.sees_health()


def test_replication_moves_away_from_a_lost_bucket(deploy, machines, s3, bucket, stack):
    east, operator = deploy("replication-fails")
    west, new = pair(operator, machines, bucket.config()), stack.enter_context(s3.bucket())
    with s3.turn:
        for name in bucket.names():
            bucket.delete(name)
        s3.client.delete_bucket(Bucket=bucket.name)

    operator.sees("replication", "cannot read the archive", code=2)
    operator.at(east.leader()).sees("ownership", "cannot read its archive", beside=["archive"], code=2)
    assert "Success" in operator.run("take-over")
    operator.run("primary/disable", "aws_s3_bucket", "-archive", NEW=new.name)

    operator.sees_health()
    operator.at(west.leader()).sees_health()
