"""The read lease of a read that waits for its audit records."""

import asyncio
import json

import pytest

from tests.workers.harness import started_worker

PATH = "secret/data/a"


@pytest.mark.parametrize(("lapses_in_handler", "executions"), [(True, 2), (False, 1)])
def test_a_read_is_repeated_only_if_the_lease_lapses_in_its_handler(
    tmp_path, monkeypatch, lapses_in_handler, executions
):
    file, lease = tmp_path / "audit.log", [True]

    def has_read_lease():
        had_it = bool(lease)
        if lapses_in_handler:
            lease.clear()
        else:
            asyncio.get_running_loop().call_soon(lease.clear)
        return had_it

    with started_worker({}) as node:
        node.main.write(PATH, {"data": {"v": 1}})
        node.main.write("sys/audit/file", {"type": "file", "options": {"file_path": str(file)}})
        monkeypatch.setattr(node.fake.vault.replica, "has_read_lease", has_read_lease)

        node.run(node.fake.read(PATH))

    records = map(json.loads, file.read_text().splitlines())
    assert [each["type"] for each in records if each["request"]["path"] == PATH] == ["request", "response"] * executions
