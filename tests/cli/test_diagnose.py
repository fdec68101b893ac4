"""`operator diagnose` on real directories, certificates and sockets."""

import json
import resource
import shutil
import socket
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pytest

from conclave.cluster.membership.records import Member, MembershipRecord
from conclave.cluster.raft import ConfState
from conclave.setup.data import has_cluster
from conclave.setup.machine import Directory
from conclave.storage.barrier.seal import SEAL_CONFIG_KEY, SealConfig, StoredKey
from conclave.storage.environment import Environment
from conclave.storage.state.store import TABLES, Applied, LmdbState
from tests.cli.conftest import Run, Shell
from tests.support.certificates import ALWAYS, LOOPBACK, issue

NOW, DAY = datetime.now(UTC), timedelta(days=1)
STATIC = f'seal "static" {{\ncurrent_key = "{"ab" * 32}"\ncurrent_key_id = "a"\n}}'


class Node:
    """The files of a node with which all is well, until a test changes them."""

    def __init__(self, shell: Shell) -> None:
        self.shell, self.data, self.pem = shell, shell.home / "data", shell.home / "tls.pem"
        self.address = "127.0.0.1:0"
        self.certify(ALWAYS)

    def certify(self, valid: tuple[datetime, datetime]) -> None:
        issue("CN=node", None, LOOPBACK, valid=valid).save(self.pem).chmod(0o600)

    def store(self, *others: str, seal: SealConfig | None = None) -> None:
        """Give it a state, with voters at these addresses beside itself."""
        members = tuple(Member(n, f"n{n}", address, "", b"") for n, address in enumerate(("127.0.0.1:0", *others), 1))
        record = MembershipRecord(conf_state=ConfState(voters=tuple(each.raft_id for each in members)), members=members)
        state = LmdbState(self.data / "state")
        state.flush({SEAL_CONFIG_KEY: seal.encode()} if seal else {}, Applied(1, 1, 1, msgspec.msgpack.encode(record)))
        state.close()

    def diagnose(self, *flags: str, more: str = "") -> Run:
        file = self.shell.home / "node.hcl"
        file.write_text(f"""
            storage "raft" {{ path = "{self.data}", node_id = "n1" }}
            listener "tcp" {{
              address = "{self.address}", cluster_address = "127.0.0.1:0"
              tls_cert_file = "{self.pem}", tls_key_file = "{self.pem}"
            }}
            {more}""")
        return self.shell("operator", "diagnose", f"-config={file}", *flags)


@pytest.fixture
def node(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> Node:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: (1 << 40, 0, 1 << 40))
    monkeypatch.setattr(resource, "getrlimit", lambda _: (65536, 65536))
    return Node(shell)


@pytest.fixture
def listening() -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as opened:
        yield f"127.0.0.1:{opened.getsockname()[1]}"


@pytest.fixture
def rejecting() -> Iterator[str]:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


def test_a_good_configuration_passes_and_nothing_is_created(node: Node) -> None:
    run = node.diagnose("-debug", more=STATIC)

    assert run.code == 0, run.out
    assert '[ success ] Check Autounseal Encryption: seal "static" encrypts' in run.out
    assert not node.data.exists()
    assert "ab" * 32 not in run.out + run.err


@pytest.mark.parametrize(
    ("more", "code", "text"),
    [
        ("log_levle = 1", 2, "did you mean log_level?"),
        ("log_level = {", 4, "[ failure ] Parse Configuration"),
        ('pid_file = "/nonexistent/pid"', 1, "pid_file: the directory /nonexistent does not exist"),
        ('audit "file" "a" {}', 1, "file_path"),
        ('listener "tcp" { address = "127.0.0.1:0", tls_disable = true }', 2, "TLS is disabled"),
        ('listener "tcp" { address = "127.0.0.1:0", tls_cert_file = "/no", tls_key_file = "/no" }', 1, "/no"),
        ('api_addr = "https://other.example:0"', 2, "not valid for other.example"),
    ],
)
def test_a_mistake_is_named_and_sets_the_exit_code(node: Node, more: str, code: int, text: str) -> None:
    run = node.diagnose(more=more)

    assert (run.code, text in run.out) == (code, True), run.out


@pytest.mark.parametrize(
    ("host", "port", "warns"), [("other.example", 443, True), ("other.example", 8200, False), ("127.0.0.1", 443, False)]
)
def test_an_api_addr_without_a_port_names_the_listener_on_443(node: Node, host: str, port: int, *, warns: bool) -> None:
    node.address = f"127.0.0.1:{port}"
    without_sockets = ("-skip=create listeners", "-skip=health")  # The port is not this test's own.

    run = node.diagnose(*without_sockets, more=f'api_addr = "https://{host}"')

    assert (run.code, f"not valid for {host}" in run.out) == (2 if warns else 0, warns), run.out


@pytest.mark.parametrize(
    ("days", "code", "text"),
    [((-9, -1), 1, "has expired"), ((-9, 9), 2, "expires soon"), ((1, 99), 1, "not valid before")],
)
def test_the_validity_of_certificates_is_checked(node: Node, days: tuple[int, int], code: int, text: str) -> None:
    node.certify((NOW + days[0] * DAY, NOW + days[1] * DAY))

    run = node.diagnose()

    assert (run.code, text in run.out) == (code, True), run.out


def test_an_address_in_use_fails_unless_listeners_are_skipped(
    node: Node, listening: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave.server.diagnose.running_node.RESPONSE_SECONDS_MAX", 0.05)  # nobody responds
    node.address = listening

    assert "already in use" in node.diagnose().out
    assert [node.diagnose(*flags).code for flags in ([], ["-skip=listener"], ["-skip=create listeners"])] == [1, 0, 0]


def test_a_low_limit_and_a_full_disk_are_reported(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: (1 << 40, 1 << 40, 0))
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 1024))

    report: Any = json.loads(node.diagnose("-format=json").out)

    assert report["status"] == "fail"
    assert [each["status"] for each in report["children"][1]["children"]] == ["warn", "fail"]


def test_unusable_storage_exits_with_code_4(node: Node) -> None:
    node.data.write_text("a file")
    assert node.diagnose().code == 4

    node.data.unlink()
    node.store()
    (node.data / "state" / "data.mdb").write_bytes(b"damaged" * 4096)
    assert node.diagnose().code == 4


@pytest.mark.parametrize("table_count", [None, *range(len(TABLES))])
def test_a_state_whose_creation_is_unfinished_counts_as_empty(node: Node, table_count: int | None) -> None:
    state = node.data / "state"
    Environment(state, TABLES[:table_count]).close()
    if table_count is None:
        (state / "data.mdb").write_bytes(b"")

    run = node.diagnose()

    assert (run.code, "cannot be read" in run.out) == (0, False), run.out
    assert not has_cluster(Directory(node.shell.home, {}))


@pytest.mark.parametrize(("running", "code"), [(2, 0), (1, 2), (0, 1)])
def test_the_quorum_is_counted(node: Node, listening: str, rejecting: str, running: int, code: int) -> None:
    node.store(*[listening] * running, *[rejecting] * (2 - running))

    run = node.diagnose()

    assert (run.code, f"{running + 1} of 3 voters are reachable" in run.out) == (code, True), run.out


def test_an_unreachable_seal_fails_unless_it_is_skipped(node: Node, rejecting: str) -> None:
    seal = f'seal "transit" {{ address = "http://{rejecting}", token = "t", key_name = "k", mount_path = "transit" }}'

    assert [node.diagnose(*flags, more=seal).code for flags in ([], ["-skip=storage,autounseal"])] == [1, 0]


@pytest.mark.parametrize(("more", "text"), [("", "configuration lacks"), (STATIC, "cannot decrypt")])
def test_a_seal_that_does_not_open_the_data_fails(node: Node, more: str, text: str) -> None:
    node.store(seal=SealConfig(0, 0, "static", stored_key=StoredKey(bytes(60), "a", b""), recovery_hash=b"x"))

    run = node.diagnose(more=more)

    assert (run.code, text in run.out) == (1, True), run.out


@pytest.mark.parametrize("flags", [[], ["-unknown"]])
def test_wrong_usage_exits_with_code_3(shell: Shell, flags: list[str]) -> None:
    assert shell("operator", "diagnose", *flags).code == 3


def test_client_certificates_without_a_ca_fail(node: Node) -> None:
    files = f'tls_cert_file = "{node.pem}", tls_key_file = "{node.pem}"'
    listener = f'listener "tcp" {{ address = "127.0.0.2:0", {files}, tls_require_and_verify_client_cert = true }}'

    run = node.diagnose(more=listener)

    assert run.code == 4
    assert "needs tls_client_ca_file" in run.out
