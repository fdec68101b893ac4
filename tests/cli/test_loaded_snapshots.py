"""The commands of loaded snapshots: their repeated requests and exit codes."""

import pytest

from tests.cli.conftest import Shell
from tests.support.fake_api import FakeServer


def test_a_folder_is_continued_and_a_denied_secret_is_an_error(shell: Shell, server: FakeServer) -> None:
    report = {"recovered": 2, "unchanged": 0, "denied": 0, "failed": {}, "next": ""}
    server.respond("PUT /v1/kv/f/?recover_snapshot_id=a", body={"data": report | {"denied": 1, "next": "3"}})
    server.respond("PUT /v1/kv/f/?after=3&recover_snapshot_id=a", body={"data": report})

    run = shell("recover", "-snapshot-id=a", "-recursive", "-field=recovered", "kv/f")

    assert (run.code, run.out) == (2, "4")
    assert "permission denied for 1" in run.err


def test_a_mount_is_requested_until_it_is_recovered(shell: Shell, server: FakeServer) -> None:
    for code, status in ((202, "copying"), (200, "recovered")):
        server.respond("PUT /v1/sys/mounts/pki?recover_snapshot_id=a", code, {"data": {"records": 1, "status": status}})

    assert shell("recover", "-snapshot-id=a", "-field=status", "sys/mounts/pki/").out == "recovered"


def test_loading_waits_and_reports_a_failure(shell: Shell, server: FakeServer) -> None:
    raft = "/v1/sys/storage/raft"
    server.respond(
        f"POST {raft}/snapshot-auto/snapshot-load/x", body={"data": {"snapshot_id": "a", "status": "loading"}}
    )
    server.respond(f"GET {raft}/snapshot-load/a", body={"data": {"status": "error", "error": "it is damaged"}})

    run = shell("operator", "raft", "snapshot", "load", "-archive=x")

    assert (run.code, run.err) == (2, "Error loading the snapshot: it is damaged\n")


@pytest.mark.parametrize("command", ["read", "list", "recover"])
def test_an_empty_id_does_not_reach_the_live_state(shell: Shell, server: FakeServer, command: str) -> None:
    assert (shell(command, "-snapshot-id=", "kv/a").code, server.seen) == (1, [])


def test_a_relative_time_is_sent_as_a_date(shell: Shell, server: FakeServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("time.time_ns", lambda: 3600 * 10**9)
    load = ("operator", "raft", "snapshot", "load", "-archive=x")

    shell(*load, "-time=10 minutes ago")

    assert shell(*load, "-time=soon").code == 2
    assert [each.body for each in server.seen] == [{"time": "1970-01-01T00:50:00Z"}]
