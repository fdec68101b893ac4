"""Which devices a record goes to."""

from pathlib import Path

import pytest

from conclave.core.audit.broker import REOPEN_SECONDS, AuditBroker, AuditDevice
from conclave.core.audit.records import Subject
from conclave.sdk.engine import Operation, Request
from conclave.sdk.errors import InternalError
from tests.support.fakes import Clock

SUBJECT = Subject(Request("id", Operation.READ, "secret/a"), Operation.READ)


def test_a_device_whose_directory_comes_later_is_opened_then(tmp_path: Path) -> None:
    clock, directory = Clock(), tmp_path / "mounted later"
    directory.write_bytes(b"")
    audit_broker = AuditBroker([], clock.wall_ns, clock.monotonic_seconds)
    audit_broker.use([AuditDevice("file/", "file", "", {"file_path": f"{directory}/audit.log"}, b"k" * 32)])
    with pytest.raises(InternalError):
        audit_broker.request(SUBJECT)

    directory.unlink()
    clock.advance(REOPEN_SECONDS)
    audit_broker.request(SUBJECT)
    audit_broker.close()

    assert (directory / "audit.log").read_bytes().count(b"\n") == 1


def test_a_device_that_cannot_be_opened_is_tried_now_and_then(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    clock = Clock()
    audit_broker = AuditBroker([tmp_path], clock.wall_ns, clock.monotonic_seconds)
    audit_broker.use([AuditDevice("file/", "file", "", {"file_path": f"{tmp_path}/audit.log"}, b"k" * 32)])

    for _ in range(10):
        with pytest.raises(InternalError):
            audit_broker.request(SUBJECT)

    assert caplog.text.count("cannot open") == 1
