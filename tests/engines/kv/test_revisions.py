"""The removal of a secret with check-and-set."""

import pytest

from conclave.engines.kv import records, v2
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.testing import Server

DATA = {"data": {"k": "v"}}


@pytest.fixture
def server():
    with Server() as started:
        started.mount("kv", "one")
        started.mount("kv-v2", "two")
        for path in ("one/a", *["two/data/a"] * 5):
            started.write(path, DATA)
        yield started


def revision(server, path):
    return {"revision": server.read(path, {"revision": True}).data["conclave_revision"]}


@pytest.mark.parametrize("removed_max", [2, records.REMOVED_MAX])
@pytest.mark.parametrize(
    ("path", "changed", "fields"),
    [
        ("one/a", "one/a", DATA),
        ("two/metadata/a", "two/data/a", DATA),
        ("two/metadata/a", "two/metadata/a", {"owner": "ops"}),
        ("two/metadata/a", "two/delete/a", {"versions": [1]}),
    ],
)
def test_a_secret_is_removed_only_with_its_newest_revision(server, monkeypatch, removed_max, path, changed, fields):
    for module in (records, v2):
        monkeypatch.setattr(module, "REMOVED_MAX", removed_max)
    outdated = revision(server, path)
    server.write(changed, fields)
    newest = revision(server, path)

    with pytest.raises(InvalidRequest, match="check-and-set"):
        server.delete(path, outdated)
    server.delete(path, newest)
    server.delete(path, newest)

    with pytest.raises(NotFound):
        server.read(path)


def test_only_a_read_that_asks_gets_the_revision(server):
    assert server.read("one/a", {"other": "x"}).data == DATA
    assert "conclave_revision" not in server.read("two/metadata/a").data
