"""`backup drill`, with its node."""

import base64
import json
import os
import pkgutil
import shutil
import signal
import socket
import subprocess

import pytest

from conclave.formats.timestamps import parse_rfc3339
from conclave.storage.archive.replay import Replay
from conclave.storage.errors import SnapshotMismatch
from tests.e2e.backup.archives import CONFIG, status, wait_archived, write
from tests.support.harness import Cluster, conclave, wait_until

pytestmark = pytest.mark.servers
SEAL = 'seal "static" {{\n current_key_id = "a"\n current_key = "{}"\n}}'


@pytest.fixture
def keys(backup, cluster, place, tmp_path):
    """Enable backups, and return the flag with the shares."""
    backup("enable", place)
    (tmp_path / "shares").write_text(cluster.key)
    return f"-unseal-keys-file={tmp_path}/shares"


def test_a_drill_counts_the_secrets_of_a_time_in_all_namespaces(backup, cluster, keys):
    write(cluster, "sys/namespaces/team")
    write(cluster, "team/sys/mounts/kv", type="kv")
    safe = write(cluster, "sys/namespaces/safe", seal='seal "shamir" {\n shares = 1\n threshold = 1\n}')
    write(cluster, "sys/namespaces/safe/unseal", key=safe["data"]["key_shares"][0])
    for path in ("secret/data/a", "secret/data/a", "secret/data/b/c", "team/kv/a"):
        write(cluster, path, data={"password": "x"})
    time = wait_archived(cluster)["newest_time"]
    write(cluster, "team/kv/later", password="x")
    wait_archived(cluster)

    run = backup("drill", keys, f"-time={time}", "-format=json")

    assert (run.code, run.err) == (0, "")
    report = json.loads(run.out)
    assert {each["path"]: each["secrets"] for each in report["mounts"]} == {"secret/": 2, "team/kv/": 1}
    assert (report["time"], report["sealed_namespaces"]) == (time, ["safe/"])


def test_a_drill_uses_no_socket_audit_file_or_archive(backup, cluster, keys, place, tmp_path, monkeypatch):
    audit, used = tmp_path / "audit.log", []
    write(cluster, "sys/audit/file", type="file", options={"file_path": str(audit)})
    time = wait_archived(cluster)["newest_time"]
    for path in (CONFIG, "sys/audit/file"):
        cluster.insist(cluster.leader(), "DELETE", path)
    audit.unlink()
    before = set(place.rglob("*.snap"))

    with monkeypatch.context() as patch:
        for method in ("connect", "bind"):
            patch.setattr(socket.socket, method, lambda _, address: used.append(address))
        run = backup("drill", place, keys, f"-time={time}")

    assert (run.code, used, audit.exists(), set(place.rglob("*.snap"))) == (0, [], False, before)
    assert f"file/ (file {audit})" in run.err


@pytest.mark.usefixtures("keys")
def test_shares_are_asked_for_only_at_a_terminal(backup, cluster, monkeypatch):
    typed = iter(["typo", cluster.key])
    monkeypatch.setattr("getpass.getpass", lambda *_, **__: next(typed))

    assert "-unseal-keys-file" in backup("drill").err
    assert "Success!" in backup("drill", is_terminal=True).out


def test_an_intact_backup_of_a_failing_archive_is_no_success(backup, cluster, keys, place):
    time = wait_archived(cluster)["newest_time"]
    write(cluster, CONFIG, local_max_space=sum(each.stat().st_size for each in place.rglob("*.s*")) + 20_000)
    write(cluster, "cubbyhole/large", value=os.urandom(100_000).hex())
    wait_until(lambda: status(cluster)["state"] == "failing", "the directory is full")

    run = backup("drill", keys)

    assert (run.code, "Success" in run.out, "is failing" in run.err) == (2, False, True)
    assert "is failing" in backup("restore", "-dry-run").err
    assert backup("drill", keys, f"-time={time}").code == 0


def test_an_outdated_copy_of_the_archive_is_no_success(backup, cluster, keys, place, tmp_path, monkeypatch):
    wait_archived(cluster)
    copy = shutil.copytree(place, tmp_path / "copy")
    write(cluster, "cubbyhole/later", value="x")
    wait_archived(cluster)
    monkeypatch.setattr("conclave.cli.backup.fetching.url_of", lambda _: copy.as_uri())

    run = backup("drill", keys, "-format=json")

    assert (run.code, "ends earlier" in json.loads(run.out)["fault"]) == (2, True)


def test_the_age_of_an_old_backup_is_a_warning(backup, cluster, keys, place, monkeypatch):
    later_ns = parse_rfc3339(wait_archived(cluster)["newest_time"]) + 50 * 3600 * 10**9
    monkeypatch.setattr("time.time_ns", lambda: later_ns)

    run = backup("drill", place, keys)

    assert (run.code, "The newest backup is 2d" in run.err) == (0, True)


def test_wrong_shares_fail_the_drill(backup, keys, tmp_path):
    (tmp_path / "shares").write_bytes(base64.b64encode(b"x" * 32))

    run = backup("drill", keys)

    assert (run.code, run.out, "do not open the backup" in run.err) == (2, "", True)


def test_a_file_that_the_cluster_has_not_written_fails_the_drill(backup, keys, monkeypatch):
    def reject(*_):
        raise SnapshotMismatch("a wrong tag")

    monkeypatch.setattr(Replay, "authenticate", reject)

    assert "failed: a wrong tag" in backup("drill", keys).err


def test_an_automatic_seal_needs_its_block(backup, place, tmp_path):
    allowed = f'snapshots {{ allowed_paths = ["{tmp_path}"] }}'
    (tmp_path / "wrong.hcl").write_text(SEAL.format("cd" * 32))
    with Cluster(tmp_path, "s", seal=SEAL.format("ab" * 32), more_config=allowed, is_forked=True) as lost:
        lost.start()
        write(lost, CONFIG, storage_type="local", path_prefix=str(place), interval="1h")
        wait_archived(lost)

    assert "secret/" in backup("drill", place, f"-seal-config={lost.nodes[0].config}").out
    assert backup("drill", place, f"-seal-config={tmp_path}/wrong.hcl").code == 2
    assert 'has seal "static"' in backup("drill", place).err


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("step", ["system.backup.founding.portions_of", "server.drill.contents.paths_below"])
def test_a_signal_removes_the_node(backup, keys, monkeypatch, step, number):
    real = pkgutil.resolve_name(f"conclave.{step}")
    monkeypatch.setattr(
        f"conclave.{step}", lambda *given, **named: signal.raise_signal(number) or real(*given, **named)
    )

    assert backup("drill", keys) == (130, "", "")


@pytest.mark.usefixtures("keys")
def test_ctrl_c_at_the_prompt_removes_the_node(backup, monkeypatch):
    monkeypatch.setattr("getpass.getpass", lambda *_, **__: signal.raise_signal(signal.SIGINT))

    assert backup("drill", is_terminal=True) == (130, "", "")


@pytest.mark.usefixtures("keys")
def test_shares_come_through_a_pipe_and_the_node_logs_nothing(cluster):
    words = conclave("backup", "drill", "-unseal-keys-file=-", "-format=json")

    done = subprocess.run(words, input=cluster.key, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.usefixtures("keys")
@pytest.mark.parametrize("target", ["fetched.snap", "/dev/null"])
def test_fetch_names_the_cluster_whose_shares_are_needed(shell, cluster, place, tmp_path, target):
    run = shell("operator", "raft", "snapshot", "fetch", place.as_uri(), str(tmp_path / target))

    assert f"the cluster of a (127.0.0.1:{cluster.nodes[0].cluster_port})" in run.out + run.err
