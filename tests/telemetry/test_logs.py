"""One event, one line."""

import io
import json
import logging
import re
import stat
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from conclave.telemetry import logs
from conclave.telemetry.logs import JsonFormatter, TextFormatter, configure, reopen, say, set_level, watch


def record(message: str, **extra: object) -> logging.LogRecord:
    logger = logging.getLogger("conclave.core.node.vault")
    made = logger.makeRecord(logger.name, logging.INFO, "", 0, message, (), None, extra=extra)
    made.created = 1_769_860_800.125
    return made


@pytest.fixture
def _root_logger() -> Iterator[None]:
    """Take off again what a test has put on the root logger."""
    root = logging.getLogger()
    level = root.level
    yield
    for handler in root.handlers[:]:
        if isinstance(handler.formatter, TextFormatter | JsonFormatter):
            root.removeHandler(handler)
            handler.close()
    root.setLevel(level)


def flush() -> None:
    for handler in logging.getLogger().handlers:
        handler.flush()


class Stuck(io.StringIO):
    """A terminal that nobody reads until `go_on` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.go_on = threading.Event()

    def write(self, text: str) -> int:
        self.go_on.wait()
        return super().write(text)


def test_a_line_for_people_has_time_level_module_message_and_fields() -> None:
    line = TextFormatter().format(record("became leader", raft_term=3, why="no leader"))

    assert line == '2026-01-31T12:00:00.125Z [INFO]  core.node.vault: became leader: raft_term=3 why="no leader"'


def test_an_object_for_machines_has_the_same() -> None:
    line = JsonFormatter().format(record("became leader", raft_term=3))

    assert json.loads(line) == {
        "@level": "info",
        "@message": "became leader",
        "@module": "core.node.vault",
        "@timestamp": "2026-01-31T12:00:00.125000Z",
        "raft_term": 3,
    }


@pytest.mark.parametrize("formatter", [TextFormatter(), JsonFormatter()])
def test_no_value_can_begin_a_line_of_its_own(formatter: logging.Formatter) -> None:
    line = formatter.format(record("one\ntwo", value="three\r\nfour"))

    assert "\n" not in line
    assert "\r" not in line


def test_a_traceback_follows_its_line_indented() -> None:
    made = record("a request failed")
    try:
        int("broken")
    except ValueError:
        made.exc_info = sys.exc_info()

    lines = TextFormatter().format(made).splitlines()

    assert len(lines) > 1
    assert all(line.startswith("  ") for line in lines[1:])


@pytest.mark.usefixtures("_root_logger")
def test_the_log_file_is_private_whatever_its_mode_was(tmp_path: Path) -> None:
    file = tmp_path / "conclave.log"
    file.touch(mode=0o644)

    configure("info", "json", str(file))
    logging.getLogger("conclave.test").info("hello")
    flush()

    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert json.loads(file.read_text())["@message"] == "hello"


@pytest.mark.usefixtures("_root_logger")
def test_the_level_can_be_changed_while_running(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = io.StringIO()
    monkeypatch.setattr(sys, "stderr", stream)
    configure("warn", "standard")
    logging.getLogger("conclave.test").info("unheard")

    set_level("debug")
    logging.getLogger("conclave.test").debug("heard")
    flush()

    assert re.findall(r"test: (\w+)", stream.getvalue()) == ["heard"]


@pytest.mark.usefixtures("_root_logger")
def test_a_log_file_that_was_moved_away_is_begun_again(tmp_path: Path) -> None:
    file = tmp_path / "conclave.log"
    configure("info", "standard", str(file))
    logging.getLogger("conclave.test").info("before")
    flush()
    file.rename(tmp_path / "conclave.log.1")

    reopen()
    logging.getLogger("conclave.test").info("after")
    flush()

    assert "before" in (tmp_path / "conclave.log.1").read_text()
    assert file.read_text().endswith("test: after\n")


@pytest.mark.usefixtures("_root_logger")
def test_a_log_that_nobody_reads_holds_nobody_up_and_counts_what_it_drops(monkeypatch: pytest.MonkeyPatch) -> None:
    stuck = Stuck()
    monkeypatch.setattr(sys, "stderr", stuck)
    monkeypatch.setattr(logs, "LINES_MAX", 5)
    configure("info", "standard")

    for number in range(20):
        logging.getLogger("conclave.test").info("line %d", number)
    stuck.go_on.set()
    flush()

    dropped = [int(count) for count in re.findall(r"lines were dropped: count=(\d+)", stuck.getvalue())]
    assert dropped
    assert stuck.getvalue().count("test: line") + sum(dropped) == 20


@pytest.mark.usefixtures("_root_logger")
def test_a_watch_sees_more_than_the_log_and_ends_when_it_is_asked_to(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = io.StringIO()
    monkeypatch.setattr(sys, "stderr", stream)
    configure("warn", "standard")
    seen: list[str] = []

    end = watch("debug", "json", seen.append)
    logging.getLogger("conclave.test").debug("one")
    end()
    logging.getLogger("conclave.test").debug("two")
    flush()

    assert [json.loads(line)["@message"] for line in seen] == ["one"]
    assert stream.getvalue() == ""


@pytest.mark.usefixtures("_root_logger")
def test_what_an_operator_asks_for_is_logged_at_any_level(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = io.StringIO()
    monkeypatch.setattr(sys, "stderr", stream)
    configure("error", "standard")

    say(logging.getLogger("conclave.test"), "asked for", response=1)
    flush()

    assert stream.getvalue().endswith("[INFO]  test: asked for: response=1\n")


@pytest.mark.parametrize("form", ["standard", "json"])
def test_a_line_has_no_credential_in_its_message_fields_or_traceback(form: str) -> None:
    address = "https://reader:canary@host/keys"
    event = record(f"cannot reach {address}", reason=OSError(address), addresses=[address], count=1)
    event.exc_info = (OSError, OSError(address), None)

    line = logs.formatter(form).format(event)

    assert ("canary" in line, line.count("https://host/keys")) == (False, 4)


def test_the_name_info_keeps_its_level():
    assert logging.getLevelNamesMapping()["INFO"] == logging.INFO
    assert logging.getLevelName(logs.ALWAYS) == "INFO"


def test_a_warning_about_clients_has_a_limit_for_each_reason(caplog, monkeypatch):
    warning = logs.ClientWarning(logging.getLogger("listener"), "failed")

    for reason in ["check"] * 100 + ["expired"]:
        warning.log(reason, "192.0.2.1")
    monkeypatch.setattr(warning, "_reset_seconds", 0)
    warning.log("check", "192.0.2.1")

    assert [each.reason for each in caplog.records] == ["check"] * logs.REPEATS_MAX + ["expired", "check"]
    assert [getattr(each, "omitted", 0) for each in caplog.records[-2:]] == [0, 100 - logs.REPEATS_MAX]
