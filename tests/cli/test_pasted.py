"""What people paste, save and pipe into the command line: as clean input, or a sentence with the cause."""

import json
from io import BytesIO, TextIOWrapper
from pathlib import Path

import pytest

from conclave.cli import reading
from conclave.client.api import Client
from conclave.formats.text import TextError
from tests.cli.conftest import Shell

LOOKUP = "GET /v1/auth/token/lookup-self"
TOKEN = "hvs.CAESIJ"


@pytest.fixture
def looking(shell: Shell) -> Shell:
    shell.server.respond(LOOKUP, body={"data": {"id": TOKEN}})
    return shell


@pytest.mark.parametrize("around", ["{}\n", "{}\r\n", " {}\t", "\ufeff{}", "\u00a0{}\u200b"])
def test_a_token_is_sent_without_what_surrounds_it(looking: Shell, around: str) -> None:
    looking.set(BAO_TOKEN=around.format(TOKEN))

    assert looking("token", "lookup").code == 0
    assert looking.server.seen[-1].headers["X-Vault-Token"] == TOKEN


@pytest.mark.parametrize("content", [b"\xef\xbb\xbf%s\r\n", b"%s", b"\n%s\n\n"])
def test_a_token_file_may_have_been_edited(looking: Shell, content: bytes) -> None:
    looking.set(BAO_TOKEN="")
    (looking.home / ".vault-token").write_bytes(content % TOKEN.encode())

    assert looking("token", "lookup").code == 0
    assert looking.server.seen[-1].headers["X-Vault-Token"] == TOKEN


@pytest.mark.parametrize("token", [f"{TOKEN}\nsecond", f"{TOKEN}\tx", f"{TOKEN}\x7f"])
def test_a_token_that_cannot_be_sent_is_not_printed(looking: Shell, token: str) -> None:
    looking.set(BAO_TOKEN=token)

    run = looking("token", "lookup")

    assert (run.code, run.out) == (2, "")
    assert "the token contains unprintable characters" in run.err
    assert TOKEN not in run.err
    assert looking.server.seen == []


def test_an_address_from_a_file_with_windows_line_ends_is_reached(looking: Shell) -> None:
    looking.set(BAO_ADDR=looking.server.address + "\r")

    assert looking("token", "lookup").code == 0


def test_a_key_may_begin_with_an_at_sign(shell: Shell) -> None:
    shell.server.respond("PUT /v1/kv/a", 204)

    assert shell("write", "kv/a", "@someone=x").code == 0
    assert shell.server.seen[-1].body == {"@someone": "x"}


def test_a_file_becomes_a_value_to_the_byte(shell: Shell, tmp_path: Path) -> None:
    file = tmp_path / "windows.txt"
    file.write_bytes(b"one\r\ntwo\r\n")
    shell.server.respond("PUT /v1/kv/a", 204)

    assert shell("write", "kv/a", f"text=@{file}").code == 0
    assert shell.server.seen[-1].body == {"text": "one\r\ntwo\r\n"}


def test_a_value_with_a_byte_order_mark_is_kept_and_named(shell: Shell, tmp_path: Path) -> None:
    file = tmp_path / "marked.txt"
    file.write_bytes(b"\xef\xbb\xbfs3cret")
    shell.server.respond("PUT /v1/kv/a", 204)

    run = shell("write", "kv/a", f"text=@{file}")

    assert shell.server.seen[-1].body == {"text": "\ufeffs3cret"}
    assert run.err == "The value of 'text' begins with a byte-order mark, which is stored as part of it.\n"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_an_object_may_be_saved_in_any_encoding_that_names_itself(shell: Shell, tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "data.json"
    file.write_text('{\r\n  "word": "größer",\r\n}\r\n', encoding=encoding, newline="")
    shell.server.respond("PUT /v1/kv/a", 204)

    assert shell("write", "kv/a", f"@{file}").code == 0
    assert shell.server.seen[-1].body == {"word": "größer"}


@pytest.mark.parametrize(
    ("words", "code"),
    [
        (("write", "kv/a", "text=@{}"), 1),
        (("write", "kv/a", "@{}"), 1),
        (("kv", "put", "-mount=kv", "a", "@{}"), 1),
        (("policy", "write", "p", "{}"), 2),
        (("policy", "fmt", "{}"), 2),
    ],
)
def test_a_file_in_a_code_page_is_named(shell: Shell, tmp_path: Path, words: tuple[str, ...], code: int) -> None:
    file = tmp_path / "old.txt"
    file.write_bytes('path "gr\xfc\xdfe" {}'.encode("latin-1"))

    run = shell(*(word.format(file) for word in words))

    assert (run.code, run.out) == (code, "")
    assert f"{file}: it is not valid UTF-8" in run.err


def test_stdin_in_a_code_page_is_named() -> None:
    with pytest.raises(TextError, match="standard input: it is not valid UTF-8"):
        reading.secret("-", TextIOWrapper(BytesIO(b"ab\n\xe9"), "latin-1"))


def test_a_server_may_send_text_that_cannot_be_encoded(shell: Shell) -> None:
    shell.server.respond("GET /v1/kv/a", body=b'{"data": {"odd": "\\ud800", "word": "\xe6\xbc\xa2"}}')

    assert json.loads(shell("read", "-format=json", "kv/a").out)["data"]["word"] == "漢"


def test_a_login_whose_token_cannot_be_kept_shows_it(shell: Shell) -> None:
    auth = {"client_token": TOKEN, "accessor": "a", "policies": ["default"], "lease_duration": 60}
    shell.server.respond("PUT /v1/auth/userpass/login/ci", body={"auth": auth})
    shell.set(HOME="/proc", BAO_TOKEN="")

    run = shell("login", "-method=userpass", "username=ci", "password=x")

    assert run.code == 2
    assert TOKEN in run.out
    assert "Error storing token" in run.err
    assert TOKEN not in shell("login", "-no-print", "-method=userpass", "username=ci", "password=x").out


def test_a_password_from_a_pipe_has_no_line_end(shell: Shell) -> None:
    shell.server.respond("PUT /v1/auth/userpass/login/ci", body={"auth": {"client_token": TOKEN}})

    shell("login", "-no-store", "-method=userpass", "username=ci", "-", stdin="s3cret\n")

    assert shell.server.seen[-1].body == {"password": "s3cret"}


def test_a_fault_of_the_program_shows_its_place_and_no_traceback(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    def failing(*_: object, **__: object) -> None:
        raise ValueError(f"of {TOKEN}")

    monkeypatch.setattr(Client, "request", failing)

    run = shell("token", "lookup")

    assert run.code == 1
    assert "or conclave has a bug (ValueError at " in run.err
    assert TOKEN not in run.err


@pytest.mark.parametrize("encoding", ["UTF-16", "UTF-32"])
def test_a_value_in_a_wide_encoding_is_rejected(shell: Shell, encoding: str) -> None:
    (shell.home / "pin").write_text("1234", encoding)

    run = shell("write", "a", f"pin=@{shell.home}/pin")

    assert (run.code, "it is not valid UTF-8; save it as UTF-8" in run.err) == (1, True)
