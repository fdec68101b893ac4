"""Whatever is typed: one sentence that names the cause, never a traceback, a secret or a corrupt file."""

import contextlib
import os
import pty
import shlex
import stat
import subprocess
from pathlib import Path

import pytest

from tests.cli.conftest import Shell
from tests.cli.test_commands import snapshot
from tests.support.harness import conclave, environment

SECRET = "hunter2"
SNAPSHOT = snapshot()
NOT_UTF_8 = "a\udcffb"
"""What Python makes of the bytes `a FF b` of a command line."""


@pytest.mark.parametrize(
    "words",
    [
        ("kv", "put", f"secret/{NOT_UTF_8}", f"password={SECRET}"),
        ("write", "secret/a", f"password={SECRET}{NOT_UTF_8}"),
        ("write", "secret/a", f"{NOT_UTF_8}={SECRET}"),
        ("read", "secret/a", f"x={NOT_UTF_8}"),
        ("token", "lookup", SECRET + NOT_UTF_8),
        ("operator", "unseal", SECRET + NOT_UTF_8),
        ("policy", "read", NOT_UTF_8),
    ],
    ids=lambda words: " ".join(words[:2]),
)
def test_an_argument_that_is_no_utf_8_is_rejected(shell: Shell, words: tuple[str, ...]) -> None:
    run = shell(*words)

    assert run == (1, "", "Error: an argument or a value is not valid UTF-8\n")


def test_half_a_character_in_json_is_rejected(shell: Shell) -> None:
    run = shell("write", "secret/a", "-", stdin=f'{{"password": "{SECRET}\\ud800"}}')

    assert (run.code, run.out) == (1, "")
    assert "UTF-8" in run.err
    assert SECRET not in run.err


@pytest.mark.parametrize(
    ("address", "cause"),
    [
        ("http://[::1", "its host is invalid"),
        ("http://127.0.0.1:abc", "its port is not a number"),
        ("http://127.0.0.1:99999", "its port is not a number"),
        ("http://a b", "its host is invalid"),
        (f"http://{'a' * 64}.test", "its host is invalid"),
        ("http://ä..test", "its host is invalid"),
    ],
)
def test_an_address_that_is_no_url_is_rejected_with_its_cause(shell: Shell, address: str, cause: str) -> None:
    run = shell("read", f"-address={address}", "secret/a")

    assert run.code == 2
    assert "the address of the server is not a URL like https://127.0.0.1:8200: " in run.err
    assert cause in run.err


@pytest.mark.parametrize(
    "address", [f"http://127.0.0.1:1\rBAO_TOKEN={SECRET}", f"http://me:{SECRET}@127.0.0.1:1", f"http://a b:{SECRET}@c"]
)
def test_a_secret_in_an_address_is_not_shown(shell: Shell, address: str) -> None:
    run = shell("read", f"-address={address}", "secret/a")

    assert run.code == 2
    assert SECRET not in run.out + run.err


def test_a_script_without_its_key_share_is_rejected_and_nobody_asked(shell: Shell) -> None:
    run = shell("operator", "unseal", "-non-interactive", "")

    assert run == (1, "", "input is required, but -non-interactive forbids prompts\n")
    assert shell.server.seen == []


@pytest.mark.parametrize(
    ("typed", "cause"), [(b"\x04", "no input"), (SECRET.encode() + b"\xff\n", "the input is not UTF-8")]
)
def test_a_question_may_get_no_response(tmp_path: Path, typed: bytes, cause: str) -> None:
    variables = environment(tmp_path, VAULT_ADDR="http://127.0.0.1:1", PYTHONIOENCODING="utf-8:strict")
    terminal, inner = pty.openpty()
    with subprocess.Popen(
        conclave("login"), stdin=inner, stdout=inner, stderr=inner, env=variables, start_new_session=True
    ) as process:
        os.close(inner)
        shown = b""
        while b"hidden" not in shown:
            shown += os.read(terminal, 1 << 10)
        os.write(terminal, typed)
        with contextlib.suppress(OSError):  # which is how Linux tells that nobody is left at the other end
            while piece := os.read(terminal, 1 << 10):
                shown += piece
    os.close(terminal)

    assert process.returncode == 1
    assert cause.encode() in shown
    assert SECRET.encode() not in shown


@pytest.mark.parametrize("words", ["version", "-h", "kv -h", "print token"])
@pytest.mark.parametrize(("redirection", "code"), [(">&-", 0), (">/dev/full", 1), ("2>&-", 0), ("<&-", 0)])
def test_streams_may_be_closed_or_full(tmp_path: Path, words: str, redirection: str, code: int) -> None:
    command = f"{shlex.join(conclave())} {words} {redirection}"
    variables = environment(tmp_path, VAULT_TOKEN=SECRET)

    done = subprocess.run(["sh", "-c", command], env=variables, capture_output=True, text=True, check=False)

    told = "Error: the output cannot be written: No space left on device\n" if code else ""
    assert (done.returncode, done.stderr) == (code, told)


@pytest.mark.parametrize("name", ["", "Ä", "a b", "a:"])
def test_a_header_needs_a_name_that_http_has(shell: Shell, name: str) -> None:
    run = shell("read", f"-header={name}={SECRET}", "secret/a")

    assert run == (2, "", f"Error reading secret/a: {name!r} is not a valid header name\n")


def test_an_encoded_token_that_is_no_base64_is_rejected(shell: Shell) -> None:
    run = shell("operator", "generate-root", "-decode=ä", "-otp=x")

    assert run == (1, "", "Error decoding root token: it does not belong to this one-time password\n")


@pytest.fixture
def saving(shell: Shell) -> Shell:
    shell.server.respond("GET /v1/sys/storage/raft/snapshot", body=SNAPSHOT)
    return shell


@pytest.mark.parametrize("name", ["", "/", "."])
def test_a_snapshot_is_no_directory(saving: Shell, name: str) -> None:
    run = saving("operator", "raft", "snapshot", "save", name)

    assert run.code == 1
    assert run.err.endswith(" is a directory\n")


def test_a_snapshot_is_written_into_a_pipe_which_stays_one(saving: Shell, tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)

    run = saving("operator", "raft", "snapshot", "save", str(pipe))

    assert run == (0, "", "")
    assert os.read(reader, 1 << 16) == SNAPSHOT
    os.close(reader)
    assert stat.S_ISFIFO(pipe.stat().st_mode)


def test_a_snapshot_is_written_through_a_link_which_stays_one(saving: Shell, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"older")
    link = tmp_path / "newest.snap"
    link.symlink_to("file")

    assert saving("operator", "raft", "snapshot", "save", str(link)).code == 0

    assert link.is_symlink()
    assert (tmp_path / "file").read_bytes() == SNAPSHOT
