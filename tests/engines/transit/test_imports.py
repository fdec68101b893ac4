"""Keys from outside: wrapped as a client does it, then used and compared with what the same key does outside."""

import base64
import os
from typing import Any

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.keywrap import aes_key_wrap_with_padding

from conclave.engines.transit import imports, primitives
from conclave.engines.transit.primitives import KEY_TYPES, PrivateKey
from conclave.sdk.engine import Response
from tests.clients import Client, client, rejection
from tests.support.fakes import data_of

HELLO = base64.b64encode(b"hello").decode()
RSA = rsa.generate_private_key(65537, 2048)
P256 = ec.generate_private_key(ec.SECP256R1())


@pytest.fixture(autouse=True)
def _quick_wrapping_key(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the wrapping key be shorter: one of 4096 bits takes seconds."""
    monkeypatch.setattr(imports, "WRAPPING_KEY_BITS", 2048)


def der(key: PrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def wrapped(vault: Client, key: bytes, algorithm: hashes.HashAlgorithm | None = None, ephemeral_bytes: int = 32) -> str:
    """Return a key as a client sends it."""
    algorithm = algorithm or hashes.SHA256()
    wrapping_key = serialization.load_pem_public_key(vault.data("transit/wrapping_key")["public_key"].encode())
    assert isinstance(wrapping_key, rsa.RSAPublicKey)
    ephemeral = os.urandom(ephemeral_bytes)
    sealed = wrapping_key.encrypt(ephemeral, padding.OAEP(padding.MGF1(algorithm), algorithm, None))
    return base64.b64encode(sealed + aes_key_wrap_with_padding(ephemeral, key)).decode()


def mounted(vault: Client) -> Client:
    vault.write("sys/mounts/transit", {"type": "transit"})
    return vault


def imported(vault: Client, key: bytes, **fields: Any) -> Any:
    return vault.write("transit/keys/k/import", {"ciphertext": wrapped(vault, key), **fields})


def key_of(kind: str) -> bytes:
    """Return a key of a type as it is made outside."""
    described = KEY_TYPES[kind]
    return os.urandom(described.key_bytes or 64) if described.generate is None else der(described.generate())


@pytest.mark.parametrize("kind", [name for name in KEY_TYPES if name not in ("rsa-3072", "rsa-4096")])
def test_a_key_of_every_type_can_be_imported_and_used(kind: str) -> None:
    with client() as vault:
        outcome = imported(mounted(vault), key_of(kind), type=kind)

        assert isinstance(outcome, Response), outcome
        shown = vault.data("transit/keys/k")
        assert (shown["imported_key"], shown["imported_key_allow_rotation"], shown["type"]) == (True, False, kind)
        path, field = ("sign", "input") if KEY_TYPES[kind].signs else ("encrypt", "plaintext")
        path, field = ("hmac", "input") if kind == "hmac" else (path, field)
        assert isinstance(vault.write(f"transit/{path}/k", {field: HELLO}), Response)


def test_an_imported_key_opens_what_was_encrypted_outside() -> None:
    with client() as vault:
        key, nonce = os.urandom(32), os.urandom(12)
        imported(mounted(vault), key)

        outside = base64.b64encode(nonce + AESGCM(key).encrypt(nonce, b"hello", None)).decode()

        assert data_of(vault.write("transit/decrypt/k", {"ciphertext": f"vault:v1:{outside}"}))["plaintext"] == HELLO


def test_an_imported_key_signs_as_it_does_outside() -> None:
    with client() as vault:
        imported(mounted(vault), der(RSA), type="rsa-2048")

        signed = data_of(vault.write("transit/sign/k", {"input": HELLO, "signature_algorithm": "pkcs1v15"}))

        outside = base64.b64encode(RSA.sign(b"hello", padding.PKCS1v15(), hashes.SHA256())).decode()
        assert signed["signature"] == f"vault:v1:{outside}"


@pytest.mark.parametrize(
    ("name", "algorithm"),
    [("SHA1", hashes.SHA1()), ("SHA224", hashes.SHA224()), ("sha384", hashes.SHA384()), ("SHA512", hashes.SHA512())],
)
def test_the_hash_function_of_the_wrapping_can_be_named(name: str, algorithm: hashes.HashAlgorithm) -> None:
    with client() as vault:
        ciphertext = wrapped(mounted(vault), os.urandom(32), algorithm)

        named = vault.write("transit/keys/a/import", {"ciphertext": ciphertext, "hash_function": name})
        other = vault.write("transit/keys/b/import", {"ciphertext": ciphertext})

        assert isinstance(named, Response)
        assert "cannot decrypt the AES key" in rejection(other)


@pytest.mark.parametrize(
    ("kind", "key", "message"),
    [
        ("aes256-gcm96", bytes(16), "error importing key: invalid key size 16 bytes for key type aes256-gcm96"),
        ("aes128-gcm96", bytes(32), "invalid key size 32 bytes"),
        ("hmac", bytes(16), "invalid key size 16 bytes for key type hmac"),
        ("hmac", bytes(600), "invalid key size 600 bytes for key type hmac"),
        ("rsa-3072", der(RSA), "invalid key type: expected rsa-3072, got rsa-2048"),
        ("ecdsa-p384", der(P256), "invalid key type: expected ecdsa-p384, got ecdsa-p256"),
        ("rsa-2048", der(P256), "invalid key type: expected rsa-2048, got ecdsa-p256"),
        ("ed25519", bytes(32), "it must be PKCS #8 in DER, not encrypted, and sound"),
        ("rsa-2048", bytes(5000), "longer than any of these types"),
    ],
)
def test_a_key_of_another_type_or_size_is_rejected(kind: str, key: bytes, message: str) -> None:
    with client() as vault:
        assert message in rejection(imported(mounted(vault), key, type=kind))


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({}, "neither a 'ciphertext' nor a 'public_key' was given"),
        ({"ciphertext": "!!"}, "illegal base64 data at input byte 0"),
        ({"ciphertext": HELLO}, "provided ciphertext is too short"),
        ({"ciphertext": base64.b64encode(bytes(300)).decode()}, "cannot decrypt the AES key"),
        ({"ciphertext": "A" * 20_000}, "at most 16384 characters"),
        ({"type": "zz"}, "unknown key type: zz"),
        ({"hash_function": "SHA-256", "ciphertext": HELLO}, "unknown hash function: SHA-256"),
        ({"convergent_encryption": True, "derived": True}, "convergent encryption enabled"),
        ({"auto_rotate_period": "24h"}, "allow_rotation must be set to true if auto-rotation is enabled"),
        ({"public_key": "x"}, "provided type does not support public_key import"),
    ],
)
def test_an_import_that_cannot_be_is_rejected_with_the_reason(fields: dict[str, Any], message: str) -> None:
    with client() as vault:
        mounted(vault).read("transit/wrapping_key")

        assert message in rejection(vault.write("transit/keys/k/import", fields))


def test_the_aes_key_must_have_256_bits() -> None:
    with client() as vault:
        ciphertext = wrapped(mounted(vault), os.urandom(32), ephemeral_bytes=16)

        outcome = vault.write("transit/keys/k/import", {"ciphertext": ciphertext})

        assert rejection(outcome) == "InvalidRequest: expected ephemeral AES key to be 256-bit"


def test_the_wrapping_key_stays_the_same() -> None:
    with client() as vault:
        assert mounted(vault).data("transit/wrapping_key") == vault.data("transit/wrapping_key")


def test_an_imported_key_is_rotated_here_only_if_that_was_allowed() -> None:
    with client() as vault:
        imported(mounted(vault), os.urandom(32))
        rejected = vault.write("transit/keys/k/rotate")
        vault.write("transit/keys/own/import", {"ciphertext": wrapped(vault, os.urandom(32)), "allow_rotation": True})
        rotated = data_of(vault.write("transit/keys/own/rotate"))

        assert "does not allow rotation" in rejection(rejected)
        assert (rotated["latest_version"], rotated["imported_key"]) == (2, False)


def test_an_imported_key_gets_further_versions_from_outside() -> None:
    with client() as vault:
        imported(mounted(vault), os.urandom(32))

        outcome = vault.write("transit/keys/k/import_version", {"ciphertext": wrapped(vault, os.urandom(32))})

        assert isinstance(outcome, Response)
        assert data_of(vault.write("transit/encrypt/k", {"plaintext": HELLO}))["key_version"] == 2


def test_a_key_that_was_made_here_takes_no_version_from_outside() -> None:
    with client() as vault:
        mounted(vault).write("transit/keys/made", {})
        fields = {"ciphertext": wrapped(vault, os.urandom(32))}

        assert "only be used with an imported key" in rejection(vault.write("transit/keys/made/import_version", fields))
        assert "cannot be used with an existing key" in rejection(vault.write("transit/keys/made/import", fields))
        assert "no key found with name none" in rejection(vault.write("transit/keys/none/import_version", fields))


def test_a_public_key_encrypts_and_verifies_and_gets_its_private_half_later() -> None:
    with client() as vault:
        public = primitives.public_text(RSA.public_key())
        mounted(vault).write("transit/keys/k/import", {"type": "rsa-2048", "public_key": public})
        sealed = data_of(vault.write("transit/encrypt/k", {"plaintext": HELLO}))
        rejected = vault.write("transit/decrypt/k", sealed)
        other = vault.write("transit/keys/k/import_version", {"ciphertext": wrapped(vault, key_of("rsa-2048"))})

        completed = vault.write("transit/keys/k/import_version", {"ciphertext": wrapped(vault, der(RSA))})

        assert rejection(rejected) == "InvalidRequest: version 1 of this key does not have a private part"
        assert rejection(other) == "InvalidRequest: cannot import key, key pair does not match"
        assert isinstance(completed, Response)
        assert data_of(vault.write("transit/decrypt/k", sealed))["plaintext"] == HELLO
        assert vault.data("transit/keys/k")["latest_version"] == 1


def test_a_public_ed25519_key_verifies() -> None:
    with client() as vault:
        key = ed25519.Ed25519PrivateKey.generate()
        pem = key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
        mounted(vault).write("transit/keys/k/import", {"type": "ed25519", "public_key": pem.decode()})
        signature = "vault:v1:" + base64.b64encode(key.sign(b"hello")).decode()

        assert data_of(vault.write("transit/verify/k", {"input": HELLO, "signature": signature})) == {"valid": True}


def test_a_backup_of_an_imported_key_restores_it() -> None:
    with client() as vault:
        imported(mounted(vault), os.urandom(32), exportable=True, allow_plaintext_backup=True)
        backup = vault.data("transit/backup/k")["backup"]
        sealed = data_of(vault.write("transit/encrypt/k", {"plaintext": HELLO}))
        assert isinstance(vault.write("transit/restore/copy", {"backup": backup}), Response)
        assert data_of(vault.write("transit/decrypt/copy", sealed))["plaintext"] == HELLO
        assert vault.data("transit/keys/copy")["imported_key"]
