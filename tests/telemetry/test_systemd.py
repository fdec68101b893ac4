"""Notifications for the service manager, on a socket like its own."""

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from conclave.telemetry.systemd import Notifier
from tests.support.fakes import on_real_loop


@pytest.fixture
def manager(tmp_path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as made:
        made.bind(str(tmp_path / "notify"))
        made.settimeout(5)
        yield made


def heard(manager: socket.socket) -> list[str]:
    return manager.recv(4096).decode().splitlines()


def test_it_hears_of_readiness_of_a_reload_and_of_the_end(manager: socket.socket) -> None:
    notifier = Notifier({"NOTIFY_SOCKET": manager.getsockname()}, lambda: "sealed")

    notifier.ready()
    notifier.reloading()
    notifier.stopping()

    assert heard(manager) == ["READY=1", "STATUS=sealed"]
    reloading = heard(manager)
    assert reloading[0] == "RELOADING=1"
    assert int(reloading[1].removeprefix("MONOTONIC_USEC=")) > 0
    assert heard(manager)[0] == "STOPPING=1"


def test_an_abstract_socket_is_found(tmp_path: Path) -> None:
    name = f"conclave{tmp_path}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        manager.settimeout(5)

        Notifier({"NOTIFY_SOCKET": f"@{name}"}, lambda: "active").ready()

        assert heard(manager)[0] == "READY=1"


@on_real_loop
async def test_it_hears_of_a_change_of_the_status_and_of_signs_of_life(manager: socket.socket) -> None:
    statuses = iter(["sealed", "active"])
    environment = {"NOTIFY_SOCKET": manager.getsockname(), "WATCHDOG_USEC": "2000"}
    following = asyncio.create_task(Notifier(environment, lambda: next(statuses, "active")).follow())

    told = [await asyncio.to_thread(heard, manager) for _ in range(5)]
    following.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await following

    assert told == [["WATCHDOG=1"], ["STATUS=sealed"], ["WATCHDOG=1"], ["STATUS=active"], ["WATCHDOG=1"]]


def test_without_a_manager_nothing_is_sent_and_a_dead_one_does_no_harm(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    Notifier({}, lambda: "active").ready()
    assert caplog.messages == []

    Notifier({"NOTIFY_SOCKET": str(tmp_path / "gone")}, lambda: "active").ready()

    assert caplog.messages == ["cannot notify systemd"]
