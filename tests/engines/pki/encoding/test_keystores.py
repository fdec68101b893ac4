"""The formats `pkcs12_bundle` and `jks_bundle`."""

import hashlib
import io
from base64 import b64decode
from itertools import accumulate
from typing import Any

import pytest
from asn1crypto import keys
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, load_der_private_key, load_pem_private_key, pkcs12

from tests.engines.pki.world import Mount, csr


def der_of(text: str) -> bytes:
    return x509.load_pem_x509_certificate(text.encode()).public_bytes(Encoding.DER)


def chain_of(pki: Mount, response: Any) -> list[bytes]:
    return [der_of(pki.read(f"cert/{response['serial_number']}")["certificate"]), der_of(response["issuing_ca"])]


def read_jks(text: str, password: str) -> dict[str, list[bytes]]:
    """Return the content of each alias: a decrypted key with its chain, or one certificate."""
    data, secret = b64decode(text), password.encode("utf-16-be")
    assert hashlib.sha1(secret + b"Mighty Aphrodite" + data[:-20]).digest() == data[-20:]
    file, found = io.BytesIO(data[8:]), {}

    def number(size: int) -> int:
        return int.from_bytes(file.read(size))

    def certificate() -> bytes:
        assert file.read(number(2)) == b"X.509"
        return file.read(number(4))

    def key() -> bytes:
        sealed = keys.EncryptedPrivateKeyInfo.load(file.read(number(4)))["encrypted_data"].native
        blocks = accumulate(range(200), lambda last, _: hashlib.sha1(secret + last).digest(), initial=sealed[:20])
        return bytes(a ^ b for a, b in zip(sealed[20:-20], b"".join(blocks)[20:], strict=False))

    for _ in range(number(4)):
        kind, alias, _ = number(4), file.read(number(2)).decode(), number(8)
        found[alias] = [key(), *(certificate() for _ in range(number(4)))] if kind == 1 else [certificate()]
    return found


@pytest.mark.parametrize("encoder", ["modern2026", "modern2023"])
@pytest.mark.parametrize("password", [None, "", "pässword " * 9])
def test_pkcs12_has_the_key_and_the_chain(pki: Mount, encoder: str, password: str | None) -> None:
    response = pki.issue(format="pkcs12_bundle", pkcs12_encoder=encoder, pkcs12_password=password)

    file = b64decode(response["certificate"])
    key, leaf, others = pkcs12.load_key_and_certificates(file, ("changeit" if password is None else password).encode())
    assert key is not None
    assert leaf is not None
    assert (
        key.public_key()
        == leaf.public_key()
        == load_pem_private_key(response["private_key"].encode(), None).public_key()
    )
    assert [each.public_bytes(Encoding.DER) for each in (leaf, *others)] == chain_of(pki, response)
    assert (bytes.fromhex("2a864886f70d01050e") in file) == (encoder == "modern2026")  # PBMAC1
    with pytest.raises(ValueError, match="Invalid password"):
        pkcs12.load_key_and_certificates(file, b"wrong")


@pytest.mark.parametrize("path", ["sign/any", "sign-verbatim", "root/sign-intermediate"])
def test_signing_returns_a_trust_store(pki: Mount, path: str) -> None:
    first, second = (pki.write(path, csr=csr("CN=a"), format=form) for form in ("pkcs12_bundle", "jks_bundle"))

    key, _, certificates = pkcs12.load_key_and_certificates(b64decode(first["certificate"]), b"changeit")
    assert (key, [each.public_bytes(Encoding.DER) for each in certificates]) == (None, chain_of(pki, first))
    leaf, root = chain_of(pki, second)
    assert read_jks(second["certificate"], "changeit") == {"1": [leaf], "2": [root]}


def test_jks_has_the_key_under_its_alias(pki: Mount) -> None:
    response = pki.issue(format="jks_bundle", jks_password="secret", jks_private_key_alias="Server")

    key, *chain = read_jks(response["certificate"], "secret")["server"]
    assert chain == chain_of(pki, response)
    assert load_der_private_key(key, None).public_key() == x509.load_der_x509_certificate(chain[0]).public_key()


@pytest.mark.parametrize(("kind", "entries"), [("internal", 1), ("exported", 2)])
def test_only_an_exported_root_has_its_key_in_the_file(pki: Mount, kind: str, entries: int) -> None:
    assert len(read_jks(pki.root("next", kind, format="jks_bundle")["certificate"], "changeit")["1"]) == entries


@pytest.mark.parametrize(
    ("path", "fields", "message"),
    [
        ("issue/any", {"format": "pkcs12_bundle", "pkcs12_encoder": "legacy"}, "pkcs12_encoder"),
        ("issue/any", {"format": "jks_bundle", "jks_private_key_alias": "a\0"}, "jks_private_key_alias"),
        ("intermediate/generate/exported", {"format": "pkcs12_bundle"}, "no certificate"),
    ],
)
def test_invalid_options_are_rejected(pki: Mount, path: str, fields: dict[str, str], message: str) -> None:
    assert message in pki.rejection(path, common_name="a", **fields)
