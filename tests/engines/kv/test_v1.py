"""conclave/engines/kv/v1.py through a whole server: one value a path, kept as it was sent."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from conclave.sdk.engine import Response
from tests.clients import Client, client, is_done, rejection


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as started:
        started.write("sys/mounts/kv", {"type": "kv"})
        yield started


def test_a_secret_is_written_read_and_deleted(vault: Client) -> None:
    assert is_done(vault.write("kv/a/b", {"foo": "bar"}))
    assert vault.data("kv/a/b") == {"foo": "bar"}

    assert is_done(vault.delete("kv/a/b"))
    assert rejection(vault.read("kv/a/b")) == "NotFound"


def test_a_body_is_kept_as_it_was_sent(vault: Client) -> None:
    vault.write("kv/n", msgspec.Raw(b'{"x":1.50,"big":123456789012345678901234567890}'))

    response = vault.read("kv/n")

    assert isinstance(response, Response)
    assert bytes(response.data) == b'{"big":123456789012345678901234567890,"x":1.50}'


@pytest.mark.parametrize(
    ("fields", "seconds"),
    [
        ({"ttl": "1h"}, 3600),
        ({"lease": "10m"}, 600),
        ({"ttl": 5}, 5),
        ({"ttl": "0"}, 0),
        ({"ttl": 0, "lease": "10m"}, 0),
        ({"ttl": ""}, 0),
        ({"ttl": None}, 0),
        ({"ttl": "junk"}, 2_764_800),
        ({"ttl": True}, 2_764_800),
        ({"x": "ttl"}, 2_764_800),
        ({"x": 1}, 2_764_800),
    ],
)
def test_a_secret_may_say_how_long_to_keep_it(vault: Client, fields: dict[str, Any], seconds: int) -> None:
    vault.write("kv/a", fields)

    response = vault.read("kv/a")

    assert isinstance(response, Response)
    assert response.lease is not None
    assert (response.lease.lease_id, response.lease.duration_seconds, response.lease.renewable) == ("", seconds, False)


@pytest.mark.parametrize("fields", [{}, None])
def test_a_write_without_fields_is_rejected(vault: Client, fields: Any) -> None:
    assert rejection(vault.write("kv/a", fields)) == "InvalidRequest: missing data fields"


def test_a_name_ends_in_no_slash(vault: Client) -> None:
    assert rejection(vault.write("kv/a/", {"x": 1})) == "InvalidRequest: cannot write to a path ending in '/'"


def test_names_are_listed_level_by_level(vault: Client) -> None:
    for path in ("a/b", "c"):
        vault.write(f"kv/{path}", {"x": 1})

    assert vault.keys("kv") == ["a/", "c"]
    assert vault.keys("kv/a/") == ["b"]
    assert rejection(vault.list("kv/none")) == "NotFound"


def test_a_ttl_beyond_all_floats_does_not_prevent_a_read(vault: Client) -> None:
    vault.write("kv/a", {"ttl": msgspec.Raw(b"1e999")})

    assert msgspec.json.encode(vault.read("kv/a").data) == b'{"ttl":1e999}'


def test_a_secret_is_not_patched(vault: Client) -> None:
    vault.write("kv/a", {"x": 1})

    assert rejection(vault.patch("kv/a", {"x": 2})).startswith("UnsupportedOperation")


def test_a_name_and_a_directory_can_be_called_alike(vault: Client) -> None:
    vault.write("kv/a", {"x": 1})
    vault.write("kv/a/b", {"x": 2})

    assert vault.keys("kv") == ["a", "a/"]
    assert vault.data("kv/a") == {"x": 1}
