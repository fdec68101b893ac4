"""Backups of Vault and OpenBao, and the fields that only Vault has.

`transit_backups.json` was recorded from Vault 2.0.1 and OpenBao 2.7.2 with throwaway keys. Each entry has a backup, that
server's description of the key, and the ciphertexts, signatures and HMACs that it made of "hi" with each version.
"""

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.clients import Client, client, is_done, rejection
from tests.support.fakes import data_of

HI = "aGk="
RECORDED = json.loads(Path(__file__).with_name("transit_backups.json").read_text())


@pytest.fixture(scope="module")
def vault() -> Iterator[Client]:
    with client() as opened:
        opened.write("sys/mounts/transit", {"type": "transit"})
        opened.write("transit/keys/aes", {})
        opened.write("transit/keys/ed", {"type": "ed25519"})
        yield opened


def restore(vault: Client, backup: str) -> Any:
    return vault.write("transit/restore/k", {"backup": backup, "force": True})


def changed(name: str, policy: dict[str, Any], version: dict[str, Any]) -> str:
    document = json.loads(base64.b64decode(RECORDED[name]["backup"]))
    document["policy"]["keys"]["1"] |= version
    document["policy"] |= policy
    return base64.b64encode(json.dumps(document).encode()).decode()


def works(vault: Client, use: dict[str, str]) -> bool:
    if "ciphertext" in use:
        return bool(data_of(vault.write("transit/decrypt/k", use))["plaintext"] == HI)
    return bool(data_of(vault.write("transit/verify/k", use | {"input": HI}))["valid"])


@pytest.mark.parametrize("name", RECORDED)
def test_a_restored_key_has_its_settings_and_opens_what_each_version_made(vault: Client, name: str) -> None:
    recorded = RECORDED[name]

    assert is_done(restore(vault, recorded["backup"]))

    read, expected = vault.data("transit/keys/k"), recorded["read"] | {"name": "k"}
    for version in expected.get("keys", {}).values():
        if isinstance(version, dict):
            version.setdefault("hybrid_public_key", "")  # OpenBao lacks it.
    assert {field: read.get(field) for field in expected} == expected
    vault.write("transit/keys/k/config", {"min_decryption_version": read["min_available_version"]})
    assert all(works(vault, use) for use in recorded["uses"])


@pytest.mark.parametrize("name", ["vault convergent", "openbao convergent"])
def test_a_restored_convergent_key_repeats_its_ciphertexts(vault: Client, name: str) -> None:
    restore(vault, RECORDED[name]["backup"])

    made = data_of(vault.write("transit/encrypt/k", {"plaintext": HI, "context": HI, "key_version": 1}))

    assert made["ciphertext"] == RECORDED[name]["uses"][0]["ciphertext"]


@pytest.mark.parametrize("name", ["vault hmac", "vault counter-kdf", "openbao xchacha20-poly1305"])
def test_a_restored_key_can_be_rotated_and_backed_up_again(vault: Client, name: str) -> None:
    restore(vault, f"\ufeff{RECORDED[name]['backup']}\r\n")

    assert data_of(vault.write("transit/keys/k/rotate", {}))["latest_version"] == 3
    assert is_done(restore(vault, vault.data("transit/backup/k")["backup"]))
    assert works(vault, RECORDED[name]["uses"][0])


def test_a_version_without_an_hmac_key_gets_a_secret_one(vault: Client) -> None:
    restore(vault, changed("vault aes256-gcm96", {}, {"hmac_key": None}))

    assert len(base64.b64decode(vault.data("transit/export/hmac-key/k/1")["keys"]["1"])) == 32


@pytest.mark.parametrize(
    ("name", "policy", "version", "message"),
    [
        ("aes256-gcm96", {"type": 10}, {}, "type 10"),
        ("aes256-gcm96", {"latest_version": 9}, {}, "corrupt"),
        ("aes256-gcm96", {"min_decryption_version": 9}, {}, "corrupt"),
        ("aes256-gcm96", {"keys": 1}, {}, "corrupt"),
        ("aes256-gcm96", {"version_template": "x{{version}}"}, {}, "version_template"),
        ("aes256-gcm96", {"padding": [0] * 200_000}, {}, "at most 4096 versions"),
        ("aes256-gcm96", {}, {"key": HI}, "invalid key"),
        ("aes256-gcm96", {}, {"time": "9999-01-01T00:00:00Z"}, "corrupt"),
        ("convergent", {}, {"convergent_version": 1}, "first scheme"),
        ("convergent", {"latest_version": 1}, {"convergent_version": 2}, "unsafe scheme"),
        ("ecdsa-p256", {}, {"ec_d": 5}, "corrupt"),
        ("ecdsa-p256", {}, {"ec_d": -5}, "corrupt"),
        ("ecdsa-p256", {"derived": True, "kdf": 1}, {}, "corrupt"),
        ("ed25519", {}, {"key": HI}, "corrupt"),
        ("rsa-2048", {"type": 4}, {}, "invalid key"),
        ("rsa-2048", {}, {"rsa_key": {"N": 2**8000, "E": 3}}, "corrupt"),
        ("rsa-2048", {}, {"rsa_key": {"N": 15, "E": 3, "D": 3, "Primes": [3]}}, "corrupt"),
    ],
)
def test_a_corrupt_or_unsupported_backup_is_rejected(
    vault: Client, name: str, policy: dict[str, Any], version: dict[str, Any], message: str
) -> None:
    assert message in rejection(restore(vault, changed(f"vault {name}", policy, version)))


def test_a_nonce_of_the_client_is_rejected(vault: Client) -> None:
    sealed = data_of(vault.write("transit/encrypt/aes", {"plaintext": HI}))["ciphertext"]
    fields = {"plaintext": HI, "ciphertext": sealed, "nonce": "A" * 16}

    for path in ("encrypt/aes", "encrypt/new", "rewrap/aes", "datakey/wrapped/aes"):
        assert "provided nonce not allowed" in rejection(vault.write(f"transit/{path}", fields))
    for path in ("encrypt/aes", "rewrap/aes"):
        (result,) = data_of(vault.write(f"transit/{path}", {"batch_input": [fields]}))["batch_results"]
        assert result["error"] == "provided nonce not allowed for this key"
    assert data_of(vault.write("transit/decrypt/aes", fields))["plaintext"] == HI


@pytest.mark.parametrize("path", ["sign", "verify"])
@pytest.mark.parametrize("fields", [{"prehashed": True}, {"signature_context": HI}])
@pytest.mark.parametrize("is_batch", [False, True])
def test_ed25519_has_only_its_pure_scheme(vault: Client, path: str, fields: dict[str, Any], is_batch: bool) -> None:
    item = {"input": HI, "signature": data_of(vault.write("transit/sign/ed", {"input": HI}))["signature"]}

    outcome = vault.write(f"transit/{path}/ed", fields | ({"batch_input": [item]} if is_batch else item))

    assert f"{next(iter(fields))} must be" in rejection(outcome)


def test_a_key_outside_the_vault_is_rejected(vault: Client) -> None:
    assert "managed keys" in rejection(vault.write("transit/keys/hsm", {"managed_key_name": "hsm"}))


@pytest.mark.parametrize("field", ["managed_key_name", "managed_key_id"])
def test_a_rotation_to_a_key_outside_the_vault_is_rejected(vault: Client, field: str) -> None:
    vault.write("transit/keys/own")

    assert "managed keys" in rejection(vault.write("transit/keys/own/rotate", {field: "hsm"}))
    assert vault.data("transit/keys/own")["latest_version"] == 1
