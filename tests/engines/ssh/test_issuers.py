"""Issuers are generated, imported, renamed, chosen and deleted."""

from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat

from conclave.engines.ssh import issuers, keys
from conclave.sdk.engine import Response
from tests.clients import Client, rejection
from tests.support.fakes import data_of

KEY = ed25519.Ed25519PrivateKey.generate()
PAIR = {"private_key": keys.private_text(KEY), "public_key": keys.public_line(KEY)}
LINE = PAIR["public_key"].strip()
ENCRYPTION = PrivateFormat.OpenSSH.encryption_builder().kdf_rounds(1).build(b"phrase")


def test_a_further_issuer_becomes_the_default_only_on_request(vault: Client) -> None:
    second = data_of(vault.write("ssh/issuers/import/second", PAIR))
    assert vault.data("ssh/config/ca")["issuer_name"] == "first"

    vault.write("ssh/config/issuers", {"default": "second"})

    assert vault.data("ssh/config/ca") == second
    assert vault.data("ssh/config/issuers") == {"default": second["issuer_id"]}
    assert data_of(vault.list("ssh/issuers"))["key_info"][second["issuer_id"]]["is_default"]
    assert vault.read("ssh/public_key", token="") == Response(
        raw=PAIR["public_key"].encode(), content_type="text/plain"
    )


@pytest.mark.parametrize("line_end", ["\r\n", " ", "\\n"])
def test_a_pasted_key_is_the_same_issuer(vault: Client, line_end: str) -> None:
    issuer = data_of(vault.write("ssh/issuers/import", PAIR))

    pasted = "\ufeff" + PAIR["private_key"].replace("\n", line_end)

    assert data_of(vault.write("ssh/issuers/import", PAIR | {"private_key": pasted})) == issuer


@pytest.mark.parametrize("fields", [{"generate_signing_key": True}, {}, PAIR])
def test_a_second_configuration_does_not_replace_the_authority(vault: Client, fields: dict[str, Any]) -> None:
    before = data_of(vault.list("ssh/issuers"))

    assert "keys are already configured" in rejection(vault.write("ssh/config/ca", fields))
    assert data_of(vault.list("ssh/issuers")) == before


@pytest.mark.parametrize(
    ("text", "is_a_line"),
    [
        (f"{LINE} ca@example.com\n", True),
        (f"{LINE} two words\r\n", True),
        (LINE, True),
        (LINE.split()[1], False),
        (f"\ufeff{LINE}\n", False),
        (f"{LINE} first\n{LINE} second\n", False),
    ],
    ids=["comment", "crlf", "no line end", "base64", "bom", "two lines"],
)
def test_an_imported_public_key_comes_back_unchanged(vault: Client, text: str, is_a_line: bool) -> None:
    vault.delete("ssh/config/ca")

    written = data_of(vault.write("ssh/config/ca", PAIR | {"public_key": text}))

    assert written["public_key"] == vault.data("ssh/config/ca")["public_key"] == text
    file = text if is_a_line else PAIR["public_key"]
    assert vault.read("ssh/public_key", token="") == Response(raw=file.encode(), content_type="text/plain")


def test_a_renamed_issuer_keeps_its_id_and_key(vault: Client) -> None:
    before = vault.data("ssh/issuer/first")

    vault.write("ssh/issuer/first", {"issuer_name": "old"})

    assert vault.data(f"ssh/issuer/{before['issuer_id']}") == before | {"issuer_name": "old"}
    assert "unable to find" in rejection(vault.read("ssh/issuer/first"))


def test_no_issuer_replaces_a_deleted_default(vault: Client) -> None:
    second = data_of(vault.write("ssh/issuers/import", PAIR))

    vault.delete("ssh/issuer/default")

    assert vault.keys("ssh/issuers") == [second["issuer_id"]]
    assert "no default issuer" in rejection(vault.read("ssh/config/ca"))


def test_all_issuers_are_deleted_at_once(vault: Client) -> None:
    vault.write("ssh/issuers/import", PAIR)

    vault.delete("ssh/config/ca")

    assert rejection(vault.list("ssh/issuers")) == "NotFound"


def test_the_number_of_issuers_is_limited(vault: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(issuers, "ISSUERS_MAX", 1)

    assert "at most 1 issuers" in rejection(vault.write("ssh/issuers/import", PAIR))


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"key_bits": 1024}, "weak"),
        ({"key_bits": 1 << 20}, "at most 4096"),
        ({"key_type": "ec", "key_bits": 224}, "unknown ECDSA"),
        ({"key_type": "dsa"}, "unknown ssh key pair"),
        ({"generate_signing_key": False}, "missing public_key"),
        (PAIR | {"generate_signing_key": True}, "must not be set"),
        (PAIR | {"private_key": keys.private_text(ec.generate_private_key(ec.SECP256R1()))}, "not a pair"),
        (PAIR | {"private_key": keys.private_text(ec.generate_private_key(ec.SECP224R1()))}, "does not support"),
        (
            PAIR | {"private_key": KEY.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, ENCRYPTION).decode()},
            "passphrase",
        ),
        (PAIR | {"private_key": PAIR["private_key"][:100]}, "truncated"),
        (PAIR | {"issuer_name": "first"}, "already in use"),
        (PAIR | {"issuer_name": "Default"}, "reserved"),
        (PAIR | {"issuer_name": "a/b"}, "invalid characters"),
    ],
)
def test_an_invalid_issuer_changes_nothing(vault: Client, fields: dict[str, Any], message: str) -> None:
    before = data_of(vault.list("ssh/issuers"))

    assert message in rejection(vault.write("ssh/issuers/import", fields))
    assert data_of(vault.list("ssh/issuers")) == before
