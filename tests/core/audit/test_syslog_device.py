"""Records as messages, to a daemon that the test plays."""

import re
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from conclave.core.audit.devices import DeviceFailed
from conclave.core.audit.syslog_device import SyslogDevice
from conclave.sdk.errors import InvalidRequest


def listening(address: Path) -> socket.socket:
    made = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    made.bind(str(address))
    made.settimeout(5)
    return made


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[socket.socket]:
    with listening(tmp_path / "log") as made:
        yield made


def test_a_record_is_one_message_with_facility_time_and_tag(daemon: socket.socket) -> None:
    with closing(SyslogDevice("local3", "vault", b"@cee: ", daemon.getsockname())) as device:
        device.write(b'{"time":"t"}\n')

    message = daemon.recv(4096).decode()
    assert re.fullmatch(r'<158>[A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d vault\[\d+\]: @cee: \{"time":"t"\}', message)


def test_it_finds_a_daemon_that_was_restarted(daemon: socket.socket, tmp_path: Path) -> None:
    with closing(SyslogDevice("AUTH", "vault", address=daemon.getsockname())) as device:
        daemon.close()
        (tmp_path / "log").unlink()
        with pytest.raises(DeviceFailed, match="cannot send to the syslog daemon"):
            device.write(b"{}\n")

        with listening(tmp_path / "log") as restarted:
            device.write(b"{}\n")

            assert restarted.recv(4096).endswith(b": {}")


def test_a_daemon_that_does_not_read_makes_it_fail_instead_of_wait(daemon: socket.socket) -> None:
    def write_many(device: SyslogDevice) -> None:
        for _ in range(100_000):
            device.write(b"x" * 1000)

    device = SyslogDevice("AUTH", "vault", address=daemon.getsockname())
    with closing(device), pytest.raises(DeviceFailed, match="is too slow"):
        write_many(device)


@pytest.mark.parametrize(("facility", "tag"), [("", "vault"), ("NONE", "vault"), ("AUTH", ""), ("AUTH", "a b")])
def test_options_that_make_no_sense_are_rejected(facility: str, tag: str, daemon: socket.socket) -> None:
    with pytest.raises(InvalidRequest):
        SyslogDevice(facility, tag, address=daemon.getsockname())


def test_a_machine_without_a_daemon_is_named(tmp_path: Path) -> None:
    with pytest.raises(InvalidRequest, match="there is no syslog daemon at"):
        SyslogDevice("AUTH", "vault", address=str(tmp_path / "none"))
