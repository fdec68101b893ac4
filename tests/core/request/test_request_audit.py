"""The audit log on a request's way: a record of the request, one of its response, and none without devices."""

import gc
import weakref
from pathlib import Path
from typing import Any

import msgspec
import pytest

from conclave.core.audit.devices import DeviceFailed
from conclave.core.audit.file_device import FileDevice
from conclave.sdk.engine import Response
from conclave.sdk.errors import InternalError, InvalidRequest, PermissionDenied, RequestError
from conclave.system.lifecycle import UnsafeOptions
from tests.clients import INVALID_TOKEN
from tests.core.node.test_vault import Slow
from tests.support.fakes import FakeVault, on_loop, on_real_loop, started_vault


class Log:
    """One audit log in a file."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "audit.log"
        self.seen = 0

    async def enable(self, fake: FakeVault, name: str = "file") -> None:
        fields = {"type": "file", "options": {"file_path": str(self.path)}}
        assert isinstance(await fake.write(f"sys/audit/{name}", fields), Response)
        self.news()

    def news(self) -> list[dict[str, Any]]:
        """Return the records that have come since the last call."""
        records = [msgspec.json.decode(line) for line in self.path.read_bytes().splitlines()]
        news, self.seen = records[self.seen :], len(records)
        return news


@on_real_loop
async def test_a_request_is_recorded_and_so_is_its_response(tmp_path: Path) -> None:
    async with started_vault() as fake:
        log = Log(tmp_path)
        await log.enable(fake)

        await fake.write("secret/data/canary", {"data": {"a": "canary-value"}})

        request, response = log.news()
        assert (request["type"], response["type"]) == ("request", "response")
        assert request["request"]["path"] == "secret/data/canary"
        assert request["request"]["operation"] == "create"
        assert "canary-value" not in log.path.read_text()
        assert fake.root not in log.path.read_text()


@on_real_loop
async def test_a_read_is_recorded_too(tmp_path: Path) -> None:
    async with started_vault() as fake:
        log = Log(tmp_path)
        await log.enable(fake)

        await fake.read("secret/data/none")

        request, response = log.news()
        assert "error" not in request
        assert response["type"] == "response"


@on_real_loop
async def test_a_read_that_calculates_in_a_thread_is_recorded_when_it_is_answered(tmp_path: Path) -> None:
    async with started_vault(engines={"slow": Slow()}) as fake:
        await fake.mount("slow/", "slow")
        log = Log(tmp_path)
        await log.enable(fake)

        await fake.read("slow/calculated/none")

        request, response = log.news()
        assert "error" not in request
        assert response["error"].startswith("InvalidRequest: ")


@on_real_loop
async def test_both_records_of_what_was_not_admitted_have_the_reason(tmp_path: Path) -> None:
    async with started_vault() as fake:
        log = Log(tmp_path)
        await log.enable(fake)

        await fake.read("secret/data/a", token="hvs.nobody")
        await fake.write("secret/data/a", {"data": {}}, token="")

        records = log.news()
        assert [(record["type"], record["error"]) for record in records] == [
            ("request", INVALID_TOKEN),
            ("response", INVALID_TOKEN),
            ("request", "permission denied"),
            ("response", "permission denied"),
        ]


def disk_full(*_: object) -> None:
    raise DeviceFailed("the disk is full")


@on_real_loop
async def test_metrics_are_authorized_and_served_while_no_device_works(tmp_path, monkeypatch, caplog):
    async with started_vault() as fake:
        await Log(tmp_path).enable(fake)
        monkeypatch.setattr(FileDevice, "write", disk_full)

        assert isinstance(await fake.read("sys/metrics"), Response)
        assert "a request was not audited" in caplog.text
        assert isinstance(await fake.read("sys/metrics", token="hvs.nobody"), PermissionDenied)
        assert isinstance(await fake.read("sys/metrics", wrap_ttl_seconds=60), InternalError)
        assert isinstance(await fake.write("sys/seal", {}), InternalError)


@on_real_loop
async def test_what_no_device_records_does_not_happen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with started_vault() as fake:
        await Log(tmp_path).enable(fake)
        monkeypatch.setattr(FileDevice, "write", disk_full)

        written = await fake.write("secret/data/a", {"data": {}})
        read = await fake.read("sys/mounts")

        assert isinstance(written, InternalError)
        assert isinstance(read, InternalError)
        fake.vault.audit_broker.close()
        assert isinstance(await fake.read("secret/data/a"), RequestError)


@on_loop
async def test_requests_make_no_device_unless_the_configuration_says_so(tmp_path: Path) -> None:
    async with started_vault() as fake:
        fake.lifecycle.unsafe_options = UnsafeOptions()

        rejected = await fake.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "log")}})

        assert isinstance(rejected, InvalidRequest)
        assert rejected.messages[0].startswith("cannot enable audit device via API")
        assert not (tmp_path / "log").exists()


@on_real_loop
async def test_devices_follow_the_log_and_end_with_sealing(tmp_path: Path) -> None:
    async with started_vault() as fake:
        audit_broker = fake.vault.audit_broker
        await Log(tmp_path).enable(fake)
        has_devices = [audit_broker.has_devices]
        fake.vault.seal()
        has_devices.append(audit_broker.has_devices)
        await fake.unseal()
        has_devices.append(audit_broker.has_devices)

        await fake.delete("sys/audit/file")
        has_devices.append(audit_broker.has_devices)

        assert has_devices == [True, False, True, False]


class Query(dict[str, str]):
    """Something that each request has, and whose end can be seen."""


@pytest.mark.parametrize("path", ["secret/data/a", "transit/keys/k", "nowhere"])
@on_loop
async def test_a_request_that_was_rejected_is_forgotten_at_once(path: str) -> None:
    async with started_vault() as fake:
        await fake.write("sys/mounts/transit", {"type": "transit"})
        query = Query()
        is_there = weakref.ref(query)
        fields = {"data": 1, "type": "none"}
        gc.disable()
        try:
            outcome = await fake.write(path, fields, query=query)
            del query

            assert isinstance(outcome, RequestError)
            assert is_there() is None
        finally:
            gc.enable()
