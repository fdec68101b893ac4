"""The totp engine as generator and as provider. RFC 6238's codes are in tests/vectors."""

import base64
from collections.abc import Iterator
from typing import Any

import pytest

from tests.clients import Client, client, is_done, rejection
from tests.support.fakes import data_of

SECRET = "GEZDGNBVGY3TQOJQGE"
GENERATE = {"generate": True, "issuer": "Shop: A & B", "account_name": "ada@example.com"}


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as opened:
        opened.write("sys/mounts/totp", {"type": "totp"})
        opened.write("totp/keys/k", {"key": SECRET})
        yield opened


def code(vault: Client, name: str = "k") -> dict[str, str]:
    return {"code": vault.data(f"totp/code/{name}")["code"]}


def test_the_url_of_a_generated_key_gives_the_same_key(vault: Client) -> None:
    shown = data_of(vault.write("totp/keys/own", GENERATE | {"digits": 8, "algorithm": "SHA512", "period": "1m"}))

    vault.write("totp/keys/app", {"url": shown["url"]})

    assert vault.data("totp/keys/app") == vault.data("totp/keys/own")
    assert data_of(vault.write("totp/code/own", code(vault, "app"))) == {"valid": True}
    assert base64.b64decode(shown["barcode"]).startswith(b"\x89PNG")


def test_a_key_that_is_not_exported_is_never_shown(vault: Client) -> None:
    assert is_done(vault.write("totp/keys/k", GENERATE | {"exported": False}))
    assert set(vault.data("totp/keys/k")) == {"account_name", "algorithm", "digits", "issuer", "period"}


@pytest.mark.parametrize(("skew", "seconds", "is_valid"), [(1, 30, True), (1, 60, False), (0, 0, True), (0, 30, False)])
def test_a_code_is_valid_within_the_skew(vault: Client, skew: int, seconds: int, is_valid: bool) -> None:
    vault.write("totp/keys/k", {"key": SECRET, "skew": skew})
    entered = code(vault)

    vault.fake.clock.advance(seconds)

    assert data_of(vault.write("totp/code/k", entered)) == {"valid": is_valid}


def test_a_used_code_stays_used_in_any_spelling_and_after_other_writes(vault: Client) -> None:
    entered = code(vault)
    vault.write("totp/code/k", entered)

    vault.fake.clock.advance(30)
    vault.write("totp/code/k", code(vault))
    vault.write("totp/keys/k", {"key": SECRET})

    assert "already used" in rejection(vault.write("totp/code/k", entered))
    assert "already used" in rejection(vault.write("totp/code/k", {"code": " ".join(entered["code"]) + "\n"}))


def test_a_wrong_code_is_not_remembered(vault: Client) -> None:
    assert [data_of(vault.write("totp/code/k", {"code": "wrongé"})) for _ in range(2)] == [{"valid": False}] * 2


@pytest.mark.parametrize("pasted", ["gezd gnbv gy3t qojq ge", f"\ufeff{SECRET}======\r\n"])
def test_a_pasted_secret_gives_the_same_codes(vault: Client, pasted: str) -> None:
    vault.write("totp/keys/pasted", {"key": pasted})

    assert code(vault, "pasted") == code(vault)


@pytest.mark.parametrize(
    ("start", "issuer"), [("ada?", ""), ("A:ada?", "A"), ("A%3A%20ada?", "A"), ("A:ada?issuer=B&", "B")]
)
def test_names_are_taken_from_the_url(vault: Client, start: str, issuer: str) -> None:
    vault.write("totp/keys/k", {"url": f"otpauth://totp/{start}secret={SECRET}"})

    assert vault.data("totp/keys/k").items() >= {"account_name": "ada", "issuer": issuer}.items()


def test_a_deleted_key_has_no_codes(vault: Client) -> None:
    assert vault.keys("totp/keys") == ["k"]

    vault.delete("totp/keys/k")

    assert rejection(vault.read("totp/code/k")) == "InvalidRequest: unknown key: k"
    assert rejection(vault.read("totp/keys/k")) == "NotFound"


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({}, "key value is required"),
        ({"key": "1ü"}, "base32"),
        ({"url": "otpauth://[/"}, "parsing url"),
        ({"url": f"otpauth://hotp/a?secret={SECRET}"}, "counter-based"),
        ({"url": f"otpauth://totp/a?secret={SECRET}&period=x"}, "parsing period"),
        ({"url": f"otpauth://totp/a?secret={SECRET}&period=0"}, "greater than zero"),
        (GENERATE | {"key": SECRET}, "should not be passed"),
        (GENERATE | {"issuer": ""}, "issuer value is required"),
        (GENERATE | {"digits": 7}, "6 or 8"),
        (GENERATE | {"algorithm": "MD5"}, "algorithm"),
        (GENERATE | {"skew": 2}, "0 or 1"),
        (GENERATE | {"key_size": 0}, "key_size"),
        (GENERATE | {"key_size": 10**9}, "key_size"),
        (GENERATE | {"qr_size": 10**9}, "qr_size"),
    ],
)
def test_an_invalid_key_leaves_the_old_one(vault: Client, fields: dict[str, Any], message: str) -> None:
    before = code(vault)

    assert message in rejection(vault.write("totp/keys/k", fields))
    assert code(vault) == before
