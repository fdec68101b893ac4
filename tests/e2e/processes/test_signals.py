"""What signals do to a real server, and what the service manager that started it hears."""

import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.harness import Node, conclave, wait_until

OPERATORS = (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    """Tests of how the process itself starts and ends turn `is_forked` off."""
    made = Node(tmp_path, "a", is_forked=True)
    yield made
    made.end()


def test_signals_that_come_while_it_starts_are_obeyed_once_it_serves(node: Node) -> None:
    with node.log.open("ab") as log:
        node.process = subprocess.Popen(conclave("server", f"-config={node.config}"), stdout=log, stderr=log)
    wait_until(lambda: "is starting" in node.log.read_text(), "it has said that it is there")

    for number in OPERATORS:
        node.send(number)

    wait_until(lambda: "reloaded: " in node.log.read_text(), "it has reloaded")
    assert "telemetry.stack_dumps: thread MainThread: stack=" in node.log.read_text()
    assert "vault_core_unsealed 0" in node.log.read_text()
    assert node.health() == 501


def test_a_node_shows_what_it_does_and_goes_on_serving(node: Node) -> None:
    node.is_forked = False
    node.start()

    node.send(signal.SIGUSR2)
    wait_until(lambda: "stack=" in node.log.read_text(), "it shows its stacks")
    node.send(signal.SIGUSR1)
    wait_until(lambda: "vault_core_active 0" in node.log.read_text(), "it shows its metrics")

    assert "api/listener.py" in node.log.read_text()
    assert node.health() == 501


def test_systemd_hears_when_it_serves_reloads_and_stops(node: Node, tmp_path: Path) -> None:
    node.is_forked = False
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(30)
        node.more_environment = {"NOTIFY_SOCKET": str(tmp_path / "notify")}

        def hear(word: str) -> str:
            while word not in (told := manager.recv(4096).decode()):
                pass
            return told

        node.start()
        assert hear("READY=1") == "READY=1\nSTATUS=uninitialized"
        made = node.request("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})[1]
        hear("STATUS=sealed")
        node.request("PUT", "sys/unseal", {"key": made["keys"][0]})
        hear("STATUS=active")
        node.send(signal.SIGHUP)
        hear("RELOADING=1")
        hear("READY=1")
        assert node.end(signal.SIGTERM) == 0
        hear("STOPPING=1")


def test_a_log_file_that_was_moved_away_is_begun_again_at_sighup(node: Node, tmp_path: Path) -> None:
    file = tmp_path / "conclave.log"
    node.configure(more_config=f'log_file = "{file}"\n')
    node.start()
    file.rename(tmp_path / "conclave.log.1")

    node.send(signal.SIGHUP)

    wait_until(lambda: file.exists() and "reloaded" in file.read_text(), "it writes the new file")


def test_an_audit_block_makes_a_device_that_goes_with_it_at_sighup(node: Node, tmp_path: Path) -> None:
    without = node.config.read_text().replace("unsafe_allow_api_audit_creation = true", "")
    log = tmp_path / "logs" / "audit.log"
    node.config.write_text(f'{without}\naudit "file" "declared" {{\n  options {{ file_path = "{log}" }}\n}}\n')
    node.start()
    made = node.request("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})[1]
    node.request("PUT", "sys/unseal", {"key": made["keys"][0]})
    wait_until(lambda: node.health() == 200, "it leads")
    token = made["root_token"]

    wait_until(lambda: "declared/" in node.request("GET", "sys/audit", token=token)[1]["data"], "it is there")
    assert '"path":"sys/audit"' in log.read_text()
    assert node.request("DELETE", "sys/audit/declared", token=token)[0] == 400
    log.unlink()
    assert node.request("POST", "sys/config/reload/audit", token=token)[0] == 204
    assert '"path":"sys/config/reload/audit"' in log.read_text()
    assert "these can: audit, listener, log" in str(node.request("POST", "sys/config/reload/license", token=token))
    log.unlink()
    node.config.write_text(f'{without}\naudit "file" "declared" {{\n  options {{ mode = "0600" }}\n}}\n')
    assert node.request("POST", "sys/config/reload/audit", token=token)[0] == 400
    assert log.exists()
    node.config.write_text(without)
    node.send(signal.SIGHUP)
    wait_until(lambda: not node.request("GET", "sys/audit", token=token)[1]["data"], "it is gone")


def test_lifetimes_and_lockouts_change_without_a_restart(node: Node) -> None:
    node.start()
    made = node.request("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})[1]
    node.request("PUT", "sys/unseal", {"key": made["keys"][0]})
    wait_until(lambda: node.health() == 200, "it leads")
    token = made["root_token"]
    node.request("POST", "sys/auth/userpass", {"type": "userpass"}, token)
    node.request("POST", "auth/userpass/users/ann", {"password": "training"}, token)
    login, right = "auth/userpass/login/ann", {"password": "training"}
    assert node.request("POST", login, right)[1]["auth"]["lease_duration"] == 768 * 3600

    with node.config.open("a") as config:
        config.write('max_lease_ttl = "2h"\ndefault_lease_ttl = "1h"\nuser_lockout "all" { lockout_threshold = 1 }\n')
    node.send(signal.SIGHUP)
    wait_until(lambda: "reloaded" in node.log.read_text(), "it has reloaded")

    assert node.request("POST", login, right)[1]["auth"]["lease_duration"] == 3600
    node.request("POST", login, {"password": "wrong"})
    assert node.request("POST", login, right)[0] == 403
    shown = node.request("GET", "sys/config/state/sanitized", token=token)[1]["data"]
    assert shown["max_lease_ttl"] == 7200


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_further_signals_do_not_kill_a_node_that_stops(node: Node, number: signal.Signals) -> None:
    node.is_forked = False
    node.start()
    wait_until(lambda: "server started" in node.log.read_text(), "it has started")

    def has_ended() -> bool:
        node.send(number)
        return node.process is not None and node.process.poll() is not None

    node.send(signal.SIGTERM)
    wait_until(has_ended, "it has ended")

    assert node.end() == 0
    assert "Traceback" not in node.log.read_text()
