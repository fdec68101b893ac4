"""What takes long to hash keeps nobody else waiting, and is recorded like everything else."""

import threading
from pathlib import Path
from typing import Any

import msgspec
import pytest

from conclave.core.audit import broker
from conclave.core.audit.hashing import Hide, hasher
from conclave.core.audit.large_records import LARGE_BODY_BYTES, LARGE_MEMBERS, is_large_response
from conclave.sdk.engine import Response
from tests.support.fakes import FakeVault, on_real_loop, started_vault

SMALL = "dGV4dA=="


class Hashing:
    """Remembers which texts were hashed on the event loop."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.on_loop: list[str] = []
        monkeypatch.setattr(broker, "hasher", self._hasher)

    def _hasher(self, key: bytes) -> Hide:
        hide, loop_thread = hasher(key), threading.current_thread()

        def hide_and_note(text: str) -> str:
            if threading.current_thread() is loop_thread:
                self.on_loop.append(text)
            return hide(text)

        return hide_and_note


def records(log: Path) -> list[dict[str, Any]]:
    return [msgspec.json.decode(line) for line in log.read_bytes().splitlines()]


async def recorded(fake: FakeVault, log: Path, path: str, fields: dict[str, Any]) -> list[dict[str, Any]]:
    """Write, and return the records of that."""
    before = len(records(log))
    assert isinstance(await fake.write(path, fields), Response)
    return records(log)[before:]


@on_real_loop
async def test_large_requests_and_answers_are_hashed_in_a_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hashing, log = Hashing(monkeypatch), tmp_path / "audit.log"
    many = [{"plaintext": SMALL}] * (LARGE_BODY_BYTES // len(SMALL))
    async with started_vault() as fake:
        await fake.write("sys/mounts/transit", {"type": "transit"})
        await fake.write("transit/keys/k", {})
        await fake.write("sys/audit/file", {"type": "file", "options": {"file_path": str(log)}})

        few_records = await recorded(fake, log, "transit/encrypt/k", {"batch_input": many[:1]})
        assert SMALL in hashing.on_loop
        hashing.on_loop.clear()
        many_records = await recorded(fake, log, "transit/encrypt/k", {"batch_input": many})

        assert SMALL not in hashing.on_loop
        assert not [text for text in hashing.on_loop if text.startswith("vault:v1:")]
        assert [record["type"] for record in many_records] == ["request", "response"]
        assert many_records[0]["request"]["data"]["batch_input"] == few_records[0]["request"]["data"][
            "batch_input"
        ] * len(many)
        assert len(many_records[1]["response"]["data"]["batch_results"]) == len(many)
        assert not fake.vault.audit_broker._hashed._fields, "what was answered is forgotten"


@pytest.mark.parametrize(
    ("data", "is_large"),
    [
        (None, False),
        ({"keys": ["a"] * 3}, False),
        ({"keys": ["a"] * (LARGE_MEMBERS + 1)}, True),
        (dict.fromkeys(map(str, range(LARGE_MEMBERS + 1))), True),
        (msgspec.Raw(b"{}"), False),
        (msgspec.Raw(b"1" * (LARGE_BODY_BYTES + 1)), True),
    ],
)
def test_a_response_is_large_by_its_members_or_bytes(data: Any, is_large: bool) -> None:
    assert is_large_response(Response(data)) is is_large
