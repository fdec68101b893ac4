from pathlib import Path

import pytest

from conclave.cli.command import HTTP_FLAGS
from conclave.cli.flags import parse_flags
from conclave.cli.settings import client_settings
from conclave.client.errors import UsageError
from conclave.client.settings import TIMEOUT_SECONDS, Settings
from conclave.client.stored_token import TokenStore


def settings(**environment: str) -> Settings:
    return client_settings(
        parse_flags(HTTP_FLAGS, [], environment).values, {"HOME": "/nonexistent"} | environment, pytest.fail
    )


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("", TIMEOUT_SECONDS), ("5", 5), ("1m30s", 90), ("500ms", 0.5), ("0", None), ("0s", None), ("-1", None)],
)
def test_a_timeout_of_0_or_less_is_none(text: str, seconds: float | None) -> None:
    assert settings(BAO_CLIENT_TIMEOUT=text).timeout_seconds == seconds


@pytest.mark.parametrize("text", ["x", "1.5", "9" * 20])
def test_a_timeout_that_is_no_duration_is_named(text: str) -> None:
    with pytest.raises(UsageError, match="BAO_CLIENT_TIMEOUT: time: "):
        settings(BAO_CLIENT_TIMEOUT=text)


@pytest.mark.parametrize("text", ["x", "-1", "1.5", "9" * 5000])
def test_retries_that_are_no_number_are_named(text: str) -> None:
    with pytest.raises(UsageError, match="BAO_MAX_RETRIES must be a number"):
        settings(BAO_MAX_RETRIES=text)


def test_the_token_may_be_kept_in_another_file(tmp_path: Path) -> None:
    environment = {"HOME": str(tmp_path), "VAULT_TOKEN_PATH": str(tmp_path / "mine")}

    TokenStore(environment, Settings()).write("hvs.x")

    assert [file.name for file in tmp_path.iterdir()] == ["mine"]
    assert settings(**environment).token == "hvs.x"
