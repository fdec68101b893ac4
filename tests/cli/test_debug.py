"""`monitor` and `debug`: the log as it comes, and a bundle of what a node tells about itself."""

import json
import tarfile
from pathlib import Path
from typing import Any

import pytest

from tests.cli.conftest import Shell

LOG = "GET /v1/sys/monitor?log_format=standard&log_level="


def test_the_log_is_printed_until_the_server_ends_it(shell: Shell) -> None:
    shell.server.respond(f"{LOG}debug", body=b"one\ntwo\n")

    assert shell("monitor", "-log-level=DEBUG") == (0, "one\ntwo\n", "")


def test_a_log_that_may_not_be_read_is_rejected(shell: Shell) -> None:
    shell.server.respond(f"{LOG}info", 403, {"errors": ["permission denied"]})

    run = shell("monitor")

    assert run.code == 2
    assert "Error starting monitor: " in run.err
    assert "* permission denied" in run.err


@pytest.fixture
def node(shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shell:
    monkeypatch.chdir(tmp_path)
    shell.server.respond(f"{LOG}debug", body=b"a line\n")
    shell.server.respond("GET /v1/sys/config/state/sanitized", body={"data": {"log_level": "info"}})
    shell.server.respond("GET /v1/sys/metrics", body={"Gauges": []})
    return shell


def read(bundle: Path) -> dict[str, Any]:
    with tarfile.open(bundle) as archive:
        files = {member.name: archive.extractfile(member) for member in archive}
        return {name: file.read().decode() for name, file in files.items() if file is not None}


def test_a_bundle_has_what_the_node_tells_and_names_what_it_does_not(node: Shell, tmp_path: Path) -> None:
    run = node("debug", "-duration=0", "-output=out")

    assert (run.code, run.out) == (0, "Success! Bundle written to: out.tar.gz\n")
    files = read(tmp_path / "out.tar.gz")
    assert files["out/conclave.log"] == "a line\n"
    assert json.loads(files["out/config.json"])[0]["answer"] == {"log_level": "info"}
    assert json.loads(files["out/metrics.json"])[0]["answer"] == {"Gauges": []}
    rejected = {each["target"] for each in json.loads(files["out/index.json"])["errors"]}
    assert {"host: sys/host-info", "members: sys/storage/raft/configuration"} <= rejected
    assert "hvs.test" not in str(files)


def test_a_bundle_can_be_a_directory_with_some_targets(node: Shell, tmp_path: Path) -> None:
    run = node("debug", "-duration=0", "-compress=false", "-output=out", "-target=config")

    assert run.code == 0
    assert sorted(path.name for path in (tmp_path / "out").iterdir()) == ["config.json", "index.json"]


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        (("-target=pprof",), "Unknown targets: pprof; valid targets are config,"),
        (("-output=taken",), "taken.tar.gz exists"),
    ],
)
def test_a_bundle_that_cannot_be_made_is_rejected_at_once(
    node: Shell, tmp_path: Path, words: tuple[str, ...], cause: str
) -> None:
    (tmp_path / "taken.tar.gz").touch()

    run = node("debug", *words)

    assert (run.code, run.out) == (1, "")
    assert cause in run.err
    assert node.server.seen == []


@pytest.mark.parametrize(
    ("path", "shown"),
    [
        ("/v1/team/kv/data/db/password", "/v1/team/kv/"),
        ("/v1/hidden/db/password", "/v1/hidden/"),
        ("/v1/auth/staff/login/ann", "/v1/auth/staff/"),
        ("/v1/auth/hidden/login/ann", "/v1/auth/hidden/"),
        ("/v1/sys/internal/ui/mounts/team/kv/db/password", "/v1/sys/internal/"),
        ("/v1/sys/seal", "/v1/sys/seal/"),
    ],
)
def test_a_bundle_names_no_path_of_a_secret(node: Shell, tmp_path: Path, path: str, shown: str) -> None:
    mounts: dict[str, Any] = {"secret": {"team/": {}, "team/kv/": {}, "sys/": {}}, "auth": {"staff/": {}}}
    node.server.respond("GET /v1/sys/internal/ui/mounts", body={"data": mounts})
    node.server.respond("GET /v1/sys/in-flight-req", body={"r": {"request_path": path, "request_method": "GET"}})

    node("debug", "-duration=0", "-output=out", "-target=requests")

    (sample,) = json.loads(read(tmp_path / "out.tar.gz")["out/requests.json"])
    assert sample["answer"] == {"r": {"request_path": shown, "request_method": "GET"}}
