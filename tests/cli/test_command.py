"""What a command prints to a terminal."""

import json
from io import StringIO

import pytest

from conclave.cli.main import main

STORED = "a\x1b[2J\rb\x9b\u202e"
ESCAPED = r"a\x1b[2J\rb\x9b\u202e"


class Terminal(StringIO):
    def isatty(self):
        return True


@pytest.fixture
def on_terminal(shell, monkeypatch):
    def run(*words):
        monkeypatch.setattr("sys.stdout", terminal := Terminal())
        monkeypatch.setattr("sys.stderr", terminal)
        main(words)
        return terminal.getvalue()

    shell.server.respond("GET /v1/a", body={"data": {"key": STORED, STORED: "x\r\ny\tz"}, "warnings": ["\x1b[1m"]})
    return run


def test_tables_and_warnings_escape_control_characters_but_keep_lines(on_terminal):
    shown = on_terminal("read", "a")

    assert (shown.count(ESCAPED), "\x1b" in shown, "x\r\ny\tz" in shown) == (2, False, True)


def test_a_list_of_mounts_escapes_them(on_terminal, server):
    server.respond("GET /v1/sys/mounts", body={"data": {"a/": {"type": "kv", "accessor": "a", "description": STORED}}})

    assert ESCAPED in on_terminal("secrets", "list")


@pytest.mark.parametrize("flag", ["-field=key", "-field=nope", "-format=json", "-format=yaml", "-format=raw"])
def test_no_format_lets_stored_text_control_the_terminal(on_terminal, flag):
    assert not set(on_terminal("read", flag, "a")) & set("\x1b\x9b\u202e")


def test_json_at_a_terminal_keeps_its_meaning(on_terminal):
    assert json.loads(on_terminal("read", "-format=json", "a"))["data"]["key"] == STORED


def test_an_error_of_the_server_cannot_control_the_terminal(on_terminal, server):
    server.respond("GET /v1/b", 400, body={"errors": [STORED]})

    assert ESCAPED in on_terminal("read", "b")


@pytest.mark.usefixtures("on_terminal")
def test_a_pipe_gets_the_stored_text_and_warnings_go_to_stderr(shell):
    done = shell("read", "-field=key", "a")

    assert (done.out, "WARNING!" in done.err) == (STORED, True)
    assert STORED in shell("read", "a").out
