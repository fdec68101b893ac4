"""sys/config: which web pages may call, which headers are audited or sent; every wrong value is rejected with its name."""

from typing import Any

import msgspec
import pytest

from conclave.core.state.cluster_settings import CORS_HEADERS, ENTRIES_MAX, Cors, HeaderNames, QuotaSettings, UiHeaders
from conclave.sdk.engine import Operation
from tests.clients import client, is_done, rejection


def test_web_pages_are_allowed_by_origin_and_shown() -> None:
    with client() as vault:
        assert vault.data("sys/config/cors") == {"enabled": False}

        sent = {"allowed_origins": ["https://a.example", "http://b"], "allowed_headers": "X-Own"}
        assert is_done(vault.write("sys/config/cors", sent))

        assert vault.data("sys/config/cors") == {
            "allow_credentials": False,
            "allowed_headers": [*CORS_HEADERS, "X-Own"],
            "allowed_origins": ["https://a.example", "http://b"],
            "enabled": True,
        }
        assert is_done(vault.delete("sys/config/cors"))
        assert vault.data("sys/config/cors") == {"enabled": False}


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({}, "at least one origin or the wildcard must be provided"),
        ({"allowed_origins": ["*", "http://a"]}, "to allow all origins the '*' must be the only value"),
        ({"allowed_origins": ["http://a\r\nSet-Cookie: x"]}, "contains invalid characters"),
        ({"allowed_origins": ["*"], "allowed_headers": ["a b"]}, "'a b' is not a valid header name"),
        ({"allowed_origins": [f"http://{n}" for n in range(ENTRIES_MAX + 1)]}, f"at most {ENTRIES_MAX} entries"),
    ],
)
def test_origins_that_make_no_sense_are_rejected(fields: dict[str, Any], cause: str) -> None:
    with client() as vault:
        assert cause in rejection(vault.write("sys/config/cors", fields))
        assert vault.data("sys/config/cors") == {"enabled": False}


def test_audited_headers_are_kept_in_lower_case_and_shown_as_they_are_asked_for() -> None:
    path = "sys/config/auditing/request-headers"
    with client() as vault:
        assert vault.data(f"{path}/user-agent") == {"user-agent": {"hmac": False}}
        for default in ("Correlation-Id", "User-Agent", "X-Correlation-Id"):
            vault.delete(f"{path}/{default}")
        vault.write(f"{path}/X-Forwarded-For", {"hmac": True})
        vault.write(f"{path}/X-B")

        assert vault.data(path) == {"headers": {"x-b": {"hmac": False}, "x-forwarded-for": {"hmac": True}}}
        assert vault.data(f"{path}/X-Forwarded-For") == {"X-Forwarded-For": {"hmac": True}}
        assert vault.data(f"{path}/x-FORWARDED-for") == {"x-FORWARDED-for": {"hmac": True}}
        assert is_done(vault.delete(f"{path}/X-B"))
        assert rejection(vault.read(f"{path}/x-b")) == "InvalidRequest: Could not find header in config"


def test_headers_of_the_interface_have_one_or_several_values() -> None:
    path = "sys/config/ui/headers"
    with client() as vault:
        vault.write(f"{path}/x-own", {"values": ["a", "b"]})

        assert vault.keys(path) == ["X-Own"]
        assert vault.data(f"{path}/X-OWN") == {"value": "a"}
        assert vault.data(f"{path}/x-own", query={"multivalue": "true"}) == {"values": ["a", "b"]}
        assert rejection(vault.write(f"{path}/X-Vault-Y", {"values": "a"})) == (
            "InvalidRequest: X-Vault headers cannot be set"
        )
        assert rejection(vault.write(f"{path}/X-C")) == "InvalidRequest: header and values must be specified"
        assert is_done(vault.delete(f"{path}/X-Own"))
        assert rejection(vault.list(path)) == "NotFound"


def test_a_vault_without_a_server_has_nothing_to_reload() -> None:
    with client() as vault:
        outcome = vault.ask(Operation.UPDATE, "sys/config/reload/listener")

        assert rejection(outcome) == "InvalidRequest: this server has no configuration to reload"


@pytest.mark.parametrize(
    ("value", "written"),
    [
        (Cors(["*"], ["X-A"], allow_credentials=True), "9391a12a91a3582d41c3"),
        (HeaderNames({"x-a": True}), "9281a3782d61c390"),
        (UiHeaders({"X-A": ["b"]}), "9181a3582d4191a162"),
        (QuotaSettings(is_rejection_audited=True, exempt_paths=["a/"]), "94c3c291a2612f90"),
    ],
)
def test_settings_are_stored_like_this(value: msgspec.Struct, written: str) -> None:
    assert msgspec.msgpack.encode(value).hex() == written
    assert msgspec.msgpack.decode(bytes.fromhex(written), type=type(value)) == value
