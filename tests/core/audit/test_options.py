"""No option is taken that makes no sense, nor one that does nothing without a word."""

from pathlib import Path

import pytest

from conclave.core.audit.options import WRITE_SECONDS_MAX, check_options, is_switched_on, write_seconds_max
from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest
from tests.clients import client, rejection


@pytest.mark.parametrize(
    ("kind", "options", "problem"),
    [
        ("http", {}, 'unknown backend type: "http"'),
        ("file", {"format": "xml"}, "format 'xml' is not supported"),
        ("file", {"log_raw": "x"}, "log_raw: 'x' is neither true nor false"),
        ("file", {"hmac_accessor": "no"}, "hmac_accessor: 'no' is neither true nor false"),
        ("file", {"mode": "9"}, "mode '9' is not an octal number"),
        ("file", {"mode": "04755"}, "mode '04755' is not a file mode"),
        ("socket", {"write_timeout": "x"}, "write_timeout: time: invalid duration"),
        ("socket", {"write_timeout": "0"}, "write_timeout must be above 0"),
    ],
)
def test_an_option_that_makes_no_sense_is_named(kind: str, options: dict[str, str], problem: str) -> None:
    with pytest.raises(InvalidRequest, match=problem):
        check_options(kind, options)


def test_options_of_another_type_or_of_none_have_no_effect() -> None:
    options = {"file_path": "a", "format": "json", "log_raw": "T", "mode": "0640", "tag": "a", "fallback": "true"}

    assert check_options("file", options) == ["fallback", "tag"]


@pytest.mark.parametrize(
    ("text", "by_default", "is_on"), [("true", 0, 1), ("T", 0, 1), ("0", 1, 0), ("", 1, 1), ("", 0, 0)]
)
def test_a_switch_is_read_as_go_does(text: str, by_default: int, is_on: int) -> None:
    assert is_switched_on({"a": text}, "a", default=bool(by_default)) is bool(is_on)


def test_a_writes_time_can_be_chosen() -> None:
    assert write_seconds_max({"write_timeout": "500ms"}) == 0.5
    assert write_seconds_max({}) == WRITE_SECONDS_MAX


def test_a_client_hears_of_options_without_effect(tmp_path: Path) -> None:
    fields = {"type": "file", "options": {"file_path": str(tmp_path / "log"), "fallback": "true"}}
    with client() as vault:
        made = vault.write("sys/audit/a", fields)
        rejected = vault.write("sys/audit/b", fields | {"options": {"file_path": str(tmp_path / "b"), "log_raw": "x"}})

    assert isinstance(made, Response)
    assert made.warnings == ["options without effect: fallback"]
    assert "log_raw" in rejection(rejected)
    assert not (tmp_path / "b").exists()
