"""`operator raft snapshot restore`: its warnings and its dry run."""

import json

import pytest

ROUTE = "/v1/sys/storage/raft/snapshot"
REPORT = {"warnings": ["2 revoked tokens are valid again"], "data": {"setbacks": []}}


@pytest.fixture
def restore(shell, tmp_path):
    (tmp_path / "s.snap").write_bytes(b"file")
    return lambda *flags: shell("operator", "raft", "snapshot", "restore", *flags, str(tmp_path / "s.snap"))


@pytest.mark.parametrize(
    ("flags", "end"),
    [
        ([], "?report=true"),
        (["-force"], "-force?report=true"),
        (["-dry-run"], "-dry-run"),
        (["-dry-run", "-force"], "-dry-run?force=true"),
    ],
)
def test_the_report_is_printed(server, restore, flags, end):
    server.respond(f"POST {ROUTE}{end}", body=REPORT)

    assert "2 revoked tokens" in restore(*flags).err
    assert json.loads(restore("-format=json", *flags).out) == REPORT


def test_a_restore_without_a_report_prints_nothing(server, restore):
    server.respond(f"POST {ROUTE}?report=true", 204)

    assert restore() == restore("-format=json") == (0, "", "")


@pytest.mark.parametrize(("status", "error"), [(404, "unsupported path"), (400, "failed to parse JSON input")])
def test_a_server_without_a_dry_run_is_not_asked_to_restore(server, restore, status, error):
    server.respond(f"POST {ROUTE}-dry-run", status, {"errors": [error]})

    code, _, err = restore("-dry-run")

    assert (code, [each.path for each in server.seen if each.method != "GET"]) == (2, [f"{ROUTE}-dry-run"])
    assert "has no dry run" in err
