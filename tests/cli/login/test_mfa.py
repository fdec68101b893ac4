"""Logins that the server holds back until it gets MFA codes."""

from io import StringIO

import pytest

from conclave.cli.main import main
from tests.cli.conftest import Shell
from tests.support.fake_api import FakeServer

PHONE, CARD = {"id": "m1", "name": "phone"}, {"id": "m2"}
REQUIREMENT = {"mfa_request_id": "r1", "mfa_constraints": {"a": {"any": [PHONE, CARD]}, "b": {"any": [CARD]}}}
COMMANDS = [
    ("write", "auth/userpass/login/alice", "password=pw"),
    ("login", "-method=userpass", "username=alice", "password=pw"),
]
pytestmark = pytest.mark.parametrize("words", COMMANDS)


class Terminal(StringIO):
    def isatty(self) -> bool:
        return True


@pytest.fixture(autouse=True)
def responses(server: FakeServer) -> None:
    server.respond("PUT /v1/auth/userpass/login/alice", body={"auth": {"mfa_requirement": REQUIREMENT}})
    server.respond("PUT /v1/sys/mfa/validate", body={"auth": {"client_token": "hvs.new"}})


def test_a_terminal_is_asked_until_each_enforcement_has_a_code(
    shell: Shell, words: tuple[str, ...], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    typed = iter(["", "123456"])
    monkeypatch.setattr("sys.stdin", Terminal())
    monkeypatch.setattr("getpass.getpass", lambda *_, **__: next(typed))

    assert main(words) == 0
    assert shell.server.seen[-1].body == {"mfa_request_id": "r1", "mfa_payload": {"m2": ["123456"]}}
    assert "hvs.new" in capsys.readouterr().out


def test_without_a_terminal_the_next_command_is_shown(shell: Shell, words: tuple[str, ...]) -> None:
    assert "conclave write sys/mfa/validate mfa_request_id=r1 mfa_payload=m1:CODE,m2:CODE\n" in shell(*words).out


def test_a_script_gets_the_request_id_but_no_empty_token(shell: Shell, words: tuple[str, ...]) -> None:
    run = shell(words[0], "-field=token", *words[1:])

    assert (run.code, run.out) == (1, "")
    assert "-mfa=METHOD:CODE" in run.err
    assert shell(words[0], "-field=mfa_request_id", *words[1:]).out == "r1"
