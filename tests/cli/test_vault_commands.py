"""Commands and flags of Vault's client for plugins, usage and the server, and those that Conclave does not have."""

from typing import Any

import pytest

from conclave.cli.registry import ABSENT
from conclave.config.schema import InmemStorage, ServerConfig
from conclave.server.main import log_rotation
from conclave.server.options import Options
from conclave.telemetry.log_files import Rotation
from tests.cli.conftest import Shell

PLUGINS = [{"name": "ldap", "type": "auth", "version": "v1"}, {"name": "redis", "type": "database", "version": "v2"}]


@pytest.mark.parametrize("name", [*ABSENT, "server -recovery"])
def test_an_absent_command_says_what_to_do_instead(shell: Shell, name: str) -> None:
    run = shell(*name.split())

    assert run.code == 1
    assert "is not supported: " in run.err


def test_plugins_are_listed_by_type(shell: Shell) -> None:
    shell.server.respond("GET /v1/sys/plugins/catalog", body={"data": {"detailed": PLUGINS}})

    assert shell("plugin", "list", "database").out.split() == ["Name", "Version", "----", "-------", "redis", "v2"]
    assert shell("plugin", "list", "other").code == 1


def test_a_plugin_is_described(shell: Shell) -> None:
    shell.server.respond("GET /v1/sys/plugins/catalog/auth/ldap", body={"data": PLUGINS[0]})

    assert shell("plugin", "info", "-field=version", "auth", "ldap").out == "v1"
    assert shell("plugin", "info", "auth", "other").code == 2


@pytest.mark.parametrize(
    ("flags", "path", "body"),
    [
        (["-plugin=kv"], "backend", {"plugin": "kv"}),
        (["-mounts=a/, b/", "-scope=global"], "backend", {"mounts": ["a/", "b/"], "scope": "global"}),
        (["-plugin=kv", "-type=secret"], "secret/kv", {}),
    ],
)
def test_plugins_are_reloaded(shell: Shell, flags: list[str], path: str, body: dict[str, Any]) -> None:
    shell.server.respond(f"PUT /v1/sys/plugins/reload/{path}", body={"data": {"reload_id": "r"}})

    assert shell("plugin", "reload", *flags).code == 0
    assert shell.server.seen[0].body == body


def test_no_runtimes_are_an_empty_table(shell: Shell) -> None:
    run = shell("plugin", "runtime", "list")

    assert (run.code, len(run.out.splitlines())) == (0, 2)


def test_usage_is_a_table_by_namespace(shell: Shell) -> None:
    counts = {"entity_clients": 2, "non_entity_clients": 1, "clients": 3}
    data = {"by_namespace": [{"namespace_path": "", "counts": counts}], "total": counts}
    query = "start_time=2026-01-01T00%3A00%3A00Z"
    shell.server.respond(f"GET /v1/sys/internal/counters/activity?{query}", body={"data": data})

    lines = shell("operator", "usage", "-start-time=2026-01").out.splitlines()

    assert [line.split() for line in lines[-2:]] == [[title, "2", "1", "0", "0", "3"] for title in ("[root]", "Total")]
    assert shell("operator", "usage", "-end-time=soon").code == 1


def test_stored_shares_are_taken_with_a_warning(shell: Shell) -> None:
    shell.server.respond("GET /v1/sys/seal-status", body={"sealed": True})
    shell.server.respond("PUT /v1/sys/init", body={"keys_base64": ["a"], "root_token": "t"})

    run = shell("operator", "init", "-stored-shares=1")

    assert (run.code, run.err) == (0, "-stored-shares has no effect: key shares are never stored\n")


def test_the_flags_for_log_rotation_override_the_configuration(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    started: list[Options] = []
    monkeypatch.setattr("conclave.cli.commands.server.main", started.append)
    config = ServerConfig(InmemStorage(), (), log_rotate_bytes=5, log_rotate_max_files=9)

    shell("server", "-log-rotate-duration=1m", "-log-rotate-max-files=0")

    assert log_rotation(config, started[0]) == Rotation(5, 60, 0)
