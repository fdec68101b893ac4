"""Disks, certificates, clocks, limits and stores."""

import contextlib
import os
import signal
from datetime import UTC, datetime, timedelta

import pytest

from tests.e2e.backup.archives import write
from tests.e2e.processes.faults import BALLAST, WallClock
from tests.e2e.processes.worker_watch import workers_of
from tests.support.certificates import LOOPBACK, Holder, issue
from tests.support.harness import wait_until
from tests.support.state_damage import plant_record, records_of

pytestmark = pytest.mark.suite("emergencies")


def test_a_spare_audit_device_replaces_those_on_a_full_disk(deploy, small_disk, tmp_path):
    disk = small_disk(tmp_path / "log")
    cluster, operator = deploy("audit-fails", 2)
    write(cluster, "sys/audit/second", type="file", options={"file_path": f"{disk.directory}/second.log"})
    (standby,) = cluster.standbys()
    disk.fill()

    operator.at(standby).sees("audit", f"Failing on {standby.name}: main/, second/", beside=["disk_space"])
    assert "No space left" in operator.run("journalctl")
    spare = operator.setting().replace("/var/log/conclave", str(tmp_path))
    for node in cluster.nodes:
        node.configure(more_config=node.more_config + spare)
        operator.at(node).run("reload")
    operator.sees("audit_device", "main/", beside=["disk_space"])
    operator.run("audit disable", NAME="second")
    for node in cluster.nodes:
        node.configure(more_config=spare)
        operator.at(node).run("reload")

    operator.sees_health()


def test_a_disk_warns_before_it_is_full(deploy, small_disk, tmp_path):
    disk = small_disk(tmp_path / "data-node-3")
    cluster, operator = deploy("node-unhealthy", 3)
    space = os.statvfs(disk.directory)
    with (disk.directory / BALLAST).open("wb") as ballast:
        os.posix_fallocate(ballast.fileno(), 0, space.f_bavail * space.f_frsize - (28 << 20))

    operator.sees("disk_space", "the data directory is almost full")
    assert str(disk.directory) in operator.at(cluster.nodes[2]).run("df", "journalctl")
    disk.fill()
    write(cluster, "secret/data/large", data={"value": "x" * 500_000})
    operator.at(cluster.leader()).sees("data_disk", "node-3")
    disk.free()

    operator.sees_health()


@pytest.mark.parametrize(("days", "cause"), [(2, "expires soon"), (-1, "has expired")])
def test_a_certificate_is_replaced_without_a_restart(deploy, days, cause):
    _, operator = deploy("node-unhealthy")
    node, now = operator.node, datetime.now(UTC)
    issuer = Holder(node.tls.certificate, node.tls.key)
    old = issue("CN=old", issuer, LOOPBACK, valid=(now - timedelta(365), now + timedelta(days)))
    node.certificate.write_text(old.pem)
    node.key_file.write_text(old.key_pem)
    node.send(signal.SIGHUP)

    operator.sees("certificate", cause)
    assert str(node.certificate) in operator.run("journalctl")
    node.tls.issue(node.name)
    operator.run("reload")

    operator.sees_health()


def clock_of(node):
    clock = WallClock(node.directory / "clock")
    node.configure(is_forked=False, more_environment=clock.environment)
    return clock


def test_one_wrong_clock_is_corrected(deploy, machines):
    cluster = machines(3)
    clock = clock_of(cluster.nodes[2])
    _, operator = deploy("clock-wrong", cluster=cluster)
    clock.jump(3600)

    operator.sees("clock", "node-3")
    operator.run("read sys/clock")
    clock.back()

    operator.sees_health()


def test_the_time_of_a_cluster_is_reset_in_both_directions(deploy, machines):
    cluster = machines()
    clock = clock_of(cluster.nodes[0])
    _, operator = deploy("clock-wrong", cluster=cluster)

    clock.jump(3600)
    operator.sees("cluster_time", "the wall clock has stepped forward")
    operator.run("revoke_expired")
    operator.sees_health()

    clock.back()
    operator.sees("cluster_time", "ahead of the wall clock")
    operator.run("-f sys/clock/reset")
    operator.sees_health()


def test_workers_that_keep_ending_are_an_overload(deploy):
    _, operator = deploy("slow", workers=2)
    node = operator.node

    def end_workers():
        for pid in workers_of(node):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return "overload" in node.conditions()

    wait_until(end_workers, "the node notices", poll_seconds=2)

    operator.sees("overload", "workers of this node end repeatedly")
    assert "exit_code=-9" in operator.run("journalctl")
    operator.sees_health()


def test_a_corrupt_state_is_salvaged_and_rebuilt(deploy, tmp_path):
    cluster, operator = deploy("state-corrupt")
    node = operator.node
    write(cluster, "secret/data/large", data={"value": "x" * 100_000})
    [(key, value)] = wait_until(
        lambda: [each for each in records_of(node.state).items() if len(each[1]) > 100_000], "the secret is flushed"
    )
    node.end(signal.SIGTERM)
    plant_record(node.state, key, value[:-16] + bytes(16))
    node.start()
    cluster.enter_key(node)

    operator.sees("state", "corrupt")
    operator.run("journalctl", "-salvage")
    node.end(signal.SIGTERM)
    node.state.rename(tmp_path / "moved")
    node.start()
    cluster.unseal(node)

    operator.sees_health()
    assert cluster.read(node, "large") == {"value": "x" * 100_000}


def test_the_nodes_resume_when_their_store_returns(deploy, store):
    server, block = store
    cause = "etcd is unreachable" if "etcd" in block else "connection refused"
    _, operator = deploy("store-unavailable", 2, storage=block)
    getattr(server, "crash", server.stop)()

    operator.sees("store", cause)
    assert cause in operator.run("diagnose", code=4)
    server.resume()

    operator.sees_health()


def test_a_store_that_has_gone_back_is_taken_over(deploy, etcd, tmp_path):
    cluster, operator = deploy("store-unavailable", 2, storage=etcd.block())
    etcd.ask("snapshot", "save", tmp_path / "snapshot")
    write(cluster, "secret/data/app", data={"password": "lost"})
    etcd.stop()
    etcd.members[0].restore(tmp_path / "snapshot")
    etcd.resume()

    operator.sees("store", "the store has gone back in time")
    assert "Success" in operator.run("take-over")
    for node in cluster.nodes:
        operator.at(node).run("restart")
        wait_until(lambda: operator.node.status().get("initialized"), "it has loaded the state")
        operator.run("unseal")
    cluster.wait_whole()
    operator.run("rotate")

    operator.sees_health()
    assert cluster.read(cluster.leader(), "app") == {"password": "first"}
