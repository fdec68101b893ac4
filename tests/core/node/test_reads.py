"""The read lease of a read that waits for its audit records."""

import asyncio
import json

from tests.workers.harness import started_worker

PATH = "secret/data/a"


def test_one_check_of_the_lease_serves_a_batch(tmp_path, monkeypatch):
    file, lease = tmp_path / "audit.log", [True]

    def has_read_lease():
        had_it = bool(lease)
        lease.clear()
        return had_it

    with started_worker({}) as node:
        node.main.write(PATH, {"data": {"v": 1}})
        node.main.write("sys/audit/file", {"type": "file", "options": {"file_path": str(file)}})
        monkeypatch.setattr(node.fake.vault.replica, "has_read_lease", has_read_lease)

        async def read_twice():
            await asyncio.gather(node.fake.read(PATH), node.fake.read(PATH))

        barriers = node.fake.replica.barriers
        node.run(read_twice())
        assert node.fake.replica.barriers == barriers

    records = map(json.loads, file.read_text().splitlines())
    assert [each["type"] for each in records if each["request"]["path"] == PATH] == ["request", "response"] * 2
