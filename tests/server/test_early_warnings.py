"""The conditions that come before an expired certificate and a full disk."""

import asyncio
import contextlib
import os
import threading
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from conclave.api.listener import ListenerSettings, ListenerState
from conclave.api.sockets.tls import TlsFiles, TlsSettings
from conclave.cluster.health import Check, Health
from conclave.server import early_warnings
from conclave.server.early_warnings import EarlyWarnings
from tests.support.certificates import issue
from tests.support.loops import on_real_loop, until

MIB, GIB = 1 << 20, 1 << 30


def pem(first_day, last_day, name="node"):
    now = datetime.now(UTC)
    return issue(f"CN={name}", None, valid=(now + timedelta(first_day), now + timedelta(last_day))).pem


def warning_for(chain, authorities=""):
    tls, health = TlsSettings("cert.pem", "key.pem", "ca.pem"), Health()
    states = [
        ListenerState(ListenerSettings(), None),
        ListenerState(ListenerSettings(tls=tls), TlsFiles(chain, "", authorities)),
    ]
    watch = EarlyWarnings(health, lambda: states, dict)
    watch.check_certificates()
    watch.check_certificates()
    return health.message(Check.CERTIFICATE)


@pytest.mark.parametrize(
    ("days", "text"),
    [((-336, 29), "expires soon"), ((-0.9, 0.1), "expires soon"), ((-366, -1), "has expired"), ((1, 9), "not valid")],
)
def test_a_certificate_near_or_beyond_its_dates_is_reported_and_logged_once(days, text, caplog):
    assert text in warning_for(pem(*days))
    assert [record.path for record in caplog.records] == ["cert.pem"]


@pytest.mark.parametrize("days", [(-334, 31), (-61, 29), (-75, 15), (-0.7, 0.3)])
def test_a_certificate_that_is_renewed_normally_gets_no_warning(days):
    assert warning_for(pem(*days)) == ""


def test_the_first_expiry_of_a_chain_is_reported():
    assert "'CN=issuer' in tls_cert_file" in warning_for(pem(-360, 5) + pem(-999, 2, "issuer"))


def test_a_client_ca_is_reported_unless_its_renewal_is_there():
    own, old = pem(-1, 99), pem(-999, 2, "ca")

    assert "'CN=ca' in tls_client_ca_file" in warning_for(own, old + pem(-1, 999, "other"))
    assert warning_for(own, pem(-1, 999, "ca") + old) == ""


@pytest.fixture
def disk(monkeypatch):
    found = SimpleNamespace(f_frsize=1, f_blocks=1000 * MIB, f_bavail=0)
    monkeypatch.setattr(os, "statvfs", lambda _: found)
    monkeypatch.setattr(early_warnings, "CHECK_SECONDS", 0.001)
    return found


@contextlib.asynccontextmanager
async def watching(paths):
    health = Health()
    watch = EarlyWarnings(health, list, lambda: paths)
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(watch.run())
        await until(lambda: watch.free_bytes)
        yield watch, health
        task.cancel()


@pytest.mark.parametrize(
    ("total", "free", "is_low"),
    [
        (10 * GIB, GIB, True),
        (10 * GIB, 2 * GIB, False),
        (999 * GIB, 5 * GIB, False),
        (999 * GIB, 3 * GIB, True),
        (64 * MIB, 30 * MIB, True),
    ],
)
@on_real_loop
async def test_the_limit_depends_on_the_size_of_the_disk(disk, total, free, is_low):
    disk.f_blocks, disk.f_bavail = total, free

    async with watching({"/": "the data"}) as (_, health):
        assert ("the disk for the data is almost full" in health.message(Check.DISK_SPACE)) == is_low


@pytest.mark.parametrize(("free", "is_low"), [(155 * MIB, True), (170 * MIB, False)])
@on_real_loop
async def test_a_warning_ends_only_well_above_the_limit(disk, free, is_low):
    async with watching({"/": "the data"}) as (watch, health):
        disk.f_bavail = free
        await until(lambda: watch.free_bytes == {"/": free})

        assert bool(health.conditions) == is_low


@pytest.mark.usefixtures("disk")
@on_real_loop
async def test_a_path_that_is_no_longer_written_is_forgotten():
    paths = {"/": "the audit log"}
    async with watching(paths) as (watch, health):
        paths.clear()

        await until(lambda: not (health.conditions or watch.free_bytes))


@on_real_loop
async def test_a_hung_disk_holds_one_thread_and_hides_no_other_disk(disk, tmp_path, monkeypatch, request):
    calls, released = [], threading.Event()
    request.addfinalizer(released.set)

    def statvfs(path):
        calls.append(path)
        if path == tmp_path:
            released.wait()
        return disk

    monkeypatch.setattr(os, "statvfs", statvfs)

    async with watching({str(tmp_path): "the snapshots", "/": "the data"}) as (_, health):
        await until(lambda: len(calls) > 5 and tmp_path in calls)

        assert (calls.count(tmp_path), len(health.conditions)) == (1, 1)
