"""Rows that are encoded early take every way that a response can take."""

import pytest

from conclave.testing.server import Server
from tests.support.approval_team import Team


@pytest.mark.parametrize(
    ("route", "fields", "key"), [("who", {"path": "secret/a"}, "holders"), ("show", {"name": "alice"}, "tokens")]
)
def test_an_approved_question_has_its_rows_and_the_log_only_their_hashes(tmp_path, route, fields, key):
    log = tmp_path / "audit.log"
    with Server() as vault:
        team = Team(vault)
        team.policy("common", 'path "*" { capabilities = ["read", "list", "update", "sudo"] }')
        team.guard("sys/access/*")
        info = team.approved(team.carol.write(f"sys/access/{route}", fields))
        vault.write("sys/audit/file", {"type": "file", "options": {"file_path": str(log)}})
        rows = team.unwrap(info).data[key]
    assert isinstance(rows[0], dict)
    assert "alice" not in log.read_text()
