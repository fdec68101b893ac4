"""The work of `sys/access/revoke` does not grow with other people's entities."""

from conclave.system.access.reader import Reader
from conclave.testing.server import Server


def test_a_revocation_lists_no_entities(monkeypatch):
    monkeypatch.delattr(Reader, "ids")
    with Server() as vault:
        vault.write("sys/namespaces/team")
        vault.write("identity/entity", {"name": "dave"})
        assert vault.write("sys/access/revoke", {"name": "dave"}).data["actions"][0]["status"] == "done"
