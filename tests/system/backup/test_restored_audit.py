"""A restore names the audit devices that it changes, and does not leave the cluster with only failing ones."""

import math
import socket

import pytest

from conclave.core.audit.broker import AuditDevice
from conclave.core.audit.devices import DeviceFailed
from conclave.core.audit.trial import _open_any, devices_after
from conclave.sdk.errors import InvalidRequest
from tests.clients import client
from tests.support.fakes import data_of
from tests.system.snapshot_files import DRY_RUN, FORCE, PATH, names_in, reported, restore, saved


@pytest.fixture
def vault():
    with client() as vault:
        yield vault


def enable(vault, file):
    data_of(vault.write(f"sys/audit/{file.name}", {"type": "file", "options": {"file_path": str(file)}}))


def saved_with_lost_device(vault, file):
    enable(vault, file)
    content = vault.run(saved(vault.fake))
    vault.delete(f"sys/audit/{file.name}")
    file.unlink()
    file.mkdir()
    return content


def test_changed_devices_are_named_also_to_a_script(vault, tmp_path):
    enable(vault, tmp_path / "old")
    content = vault.run(saved(vault.fake))
    vault.delete("sys/audit/old")
    enable(vault, tmp_path / "new")

    report = vault.run(reported(vault.fake, content))

    assert names_in(report) == {"audit_devices": ["new/"], "disabled_audit_devices": ["old/"]}
    assert "stop recording" in report.warnings[0]


@pytest.mark.parametrize("path", [PATH, FORCE, DRY_RUN])
def test_a_snapshot_whose_devices_all_fail_is_rejected(vault, tmp_path, path):
    content = saved_with_lost_device(vault, tmp_path / "old")

    outcome = vault.run(restore(vault.fake, content, path))

    assert isinstance(outcome, InvalidRequest)
    assert str(tmp_path / "old") in str(outcome)
    assert not data_of(vault.read("sys/audit"))


def test_a_device_that_stays_does_not_count_while_it_fails(vault, tmp_path):
    enable(vault, tmp_path / "old")
    content, broker = vault.run(saved(vault.fake)), vault.fake.vault.audit_broker
    enable(vault, tmp_path / "new")
    broker._open["old/"].monitor.failed(DeviceFailed("it opens, but accepts no record"), math.inf)

    outcome = vault.run(restore(vault.fake, content))

    assert isinstance(outcome, InvalidRequest)
    assert "old/: it is failing" in str(outcome)
    assert "new/" in data_of(vault.read("sys/audit"))


def test_one_device_that_stays_is_enough(vault, tmp_path):
    enable(vault, tmp_path / "kept")
    content = saved_with_lost_device(vault, tmp_path / "old")

    assert names_in(vault.run(reported(vault.fake, content))) == {"disabled_audit_devices": ["old/"]}


def test_the_present_blocks_apply_unless_the_snapshot_takes_their_path():
    kept, displaced, removed = (AuditDevice(path, "file", "", {}, b"", is_declared=True) for path in ("a/", "b/", "c/"))
    created = AuditDevice("b/", "socket", "", {}, b"")

    assert devices_after([kept, displaced], [created, removed]) == [created, kept]


def test_a_collector_counts_only_if_it_listens():
    with socket.socket() as collector:
        collector.bind(("127.0.0.1", 0))
        device = AuditDevice("a/", "socket", "", {"address": f"127.0.0.1:{collector.getsockname()[1]}"}, b"")

        assert "a/: cannot connect" in _open_any([device], [], [])
        collector.listen()
        assert _open_any([device], [], []) == ""


def test_a_dry_run_creates_no_audit_file(vault, tmp_path):
    content = saved_with_lost_device(vault, tmp_path / "old")
    (tmp_path / "old").rmdir()

    vault.run(reported(vault.fake, content, DRY_RUN))

    assert not (tmp_path / "old").exists()


def test_the_error_and_the_seal_status_name_the_rescue(vault, tmp_path):
    async def use_lost_device():
        vault.fake.vault.audit_broker.use([AuditDevice("a/", "file", "", {"file_path": str(tmp_path)}, b"")])

    vault.run(use_lost_device())

    assert "SIGHUP" in str(vault.read("sys/mounts"))
    assert "SIGHUP" in data_of(vault.read("sys/seal-status"))["warnings"][0]
