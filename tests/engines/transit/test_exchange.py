"""Transit together with external systems: exports, certificates, agreed keys, Vault's derivations, and older nodes."""

import datetime as dt
import hmac
from base64 import b64decode
from collections.abc import Iterator
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from cryptography.hazmat.primitives.serialization import Encoding

from conclave.engines.transit import imports, keys, primitives
from conclave.engines.transit.keyset import Key
from conclave.formats.base64_text import encode
from tests.clients import Client, client, is_done, rejection
from tests.support.fakes import data_of

HI = encode(b"hi")
PEER = ec.generate_private_key(ec.SECP256R1())
AGREEMENT = {"base_key_name": "k", "peer_public_key": primitives.public_text(PEER.public_key())}
NAME = x509.Name.from_rfc4514_string("CN=shop")
SIGNING = ["ed25519", "ecdsa-p384", "rsa-2048", "mldsa-44"]


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as opened:
        opened.write("sys/mounts/transit", {"type": "transit"})
        yield opened


def post(vault: Client, path: str, **fields: Any) -> Any:
    return data_of(vault.write(f"transit/{path}", fields))


def exported(vault: Client, path: str, **query: str) -> Any:
    return vault.data(f"transit/export/{path}", query=query)["keys"]["1"]


def payload(text: str) -> bytes:
    return b64decode(text.removeprefix("vault:v1:"))


def certificate_for(public: Any) -> str:
    start = dt.datetime(2026, 1, 1, tzinfo=dt.UTC)
    builder = x509.CertificateBuilder(NAME, NAME, public, 1, start, start + dt.timedelta(1))
    return builder.sign(PEER, hashes.SHA256()).public_bytes(Encoding.PEM).decode()


@pytest.mark.parametrize("kind", SIGNING)
def test_all_formats_hold_the_same_key(vault: Client, kind: str) -> None:
    shown = primitives.load_public(post(vault, "keys/k", type=kind, exportable=True)["keys"]["1"]["public_key"])

    assert [
        serialization.load_pem_private_key(exported(vault, "signing-key/k", format="pem").encode(), None).public_key(),
        serialization.load_der_private_key(
            b64decode(exported(vault, "signing-key/k", format="der")), None
        ).public_key(),
        serialization.load_pem_public_key(exported(vault, "public-key/k/v1", format="pem").encode()),
        serialization.load_der_public_key(b64decode(exported(vault, "public-key/k", format="der"))),
    ] == [shown] * 4
    assert "invalid format" in rejection(vault.read("transit/export/hmac-key/k", query={"format": "pem"}))


@pytest.mark.parametrize(("kind", "use"), [("xchacha20-poly1305", "encryption-key"), ("mldsa-65", "signing-key")])
def test_a_wrapped_export_can_be_imported(vault: Client, monkeypatch: pytest.MonkeyPatch, kind: str, use: str) -> None:
    monkeypatch.setattr(imports, "WRAPPING_KEY_BITS", 2048)
    vault.write("transit/keys/receiver/import", {"type": "rsa-2048"} | vault.data("transit/wrapping_key"))
    post(vault, "keys/k", type=kind, exportable=True)

    wrapped = vault.data("transit/byok-export/receiver/k", query={"hash": "SHA384"})["keys"]["1"]
    vault.write(
        "transit/keys/copy/import", {"type": kind, "ciphertext": wrapped, "hash_function": "SHA384", "exportable": True}
    )

    assert exported(vault, f"{use}/copy") == exported(vault, f"{use}/k")
    assert "not exportable" in rejection(vault.read("transit/byok-export/receiver/receiver"))
    assert "must be an RSA key" in rejection(vault.read("transit/byok-export/k/k"))


def test_a_soft_deleted_key_is_not_exported(vault: Client) -> None:
    post(vault, "keys/k", exportable=True)

    vault.delete("transit/keys/k/soft-delete")

    assert "soft-deleted" in rejection(vault.read("transit/export/encryption-key/k"))


@pytest.mark.parametrize("kind", SIGNING)
def test_a_key_gets_a_certificate_by_its_signing_request(vault: Client, kind: str) -> None:
    post(vault, "keys/k", type=kind)
    names = x509.SubjectAlternativeName([x509.DNSName("shop.example.com")])
    template = (
        x509.CertificateSigningRequestBuilder(NAME).add_extension(names, critical=False).sign(PEER, hashes.SHA256())
    )

    pasted = template.public_bytes(Encoding.PEM).decode().replace("\n", " ")
    request = x509.load_pem_x509_csr(post(vault, "keys/k/csr", csr=pasted)["csr"].encode())
    chain = certificate_for(request.public_key())
    post(vault, "keys/k/set-certificate", certificate_chain=chain.replace("\n", "\r\n"))

    assert (request.is_signature_valid, request.subject, request.extensions[0].value) == (True, NAME, names)
    assert (
        exported(vault, "certificate-chain/k")
        == vault.data("transit/keys/k")["keys"]["1"]["certificate_chain"]
        == chain
    )


def test_a_peer_computes_the_same_agreed_key(vault: Client) -> None:
    own: Any = primitives.load_public(post(vault, "keys/k", type="ecdsa-p256")["keys"]["1"]["public_key"])

    assert is_done(vault.write("transit/derive-key/shared", AGREEMENT))

    post(vault, "keys/shared/config", exportable=True)
    expected = HKDF(hashes.SHA256(), 32, None, None).derive(PEER.exchange(ec.ECDH(), own))
    assert exported(vault, "encryption-key/shared") == encode(expected)


@pytest.mark.parametrize(
    ("path", "fields", "message"),
    [
        ("derive-key/k", AGREEMENT, "already exists"),
        ("derive-key/new", AGREEMENT, "expected ecdsa-p384"),
        ("derive-key/new", AGREEMENT | {"base_key_name": "a//b"}, "not found"),
        ("derive-key/new", AGREEMENT | {"derived_key_type": "hmac"}, "symmetric cipher"),
        ("keys/k/csr", {"csr": "text"}, "no certificate request"),
        ("keys/k/set-certificate", {"certificate_chain": "text"}, "no certificate"),
        ("keys/k/set-certificate", {"certificate_chain": certificate_for(PEER.public_key())}, "does not match"),
        ("keys/k/set-certificate", {"certificate_chain": certificate_for(PEER.public_key()) * 2}, "only the first"),
        ("verify/k", {"input": HI, "signature": "vault:v1:AAAA"}, "supplied signature is invalid"),
        ("sign/k/mldsa-mu", {"input": HI, "prehashed": True}, "ML-DSA key"),
        ("encrypt/new", {"batch_input": [{"plaintext": HI}, {"plaintext": HI, "context": HI}]}, "in all the request"),
        ("cache-config", {"size": 9}, "must be 0 or"),
        ("random", {"source": "dice"}, "unsupported entropy source"),
    ],
)
def test_a_mistake_is_named(vault: Client, path: str, fields: dict[str, Any], message: str) -> None:
    post(vault, "keys/k", type="ecdsa-p384")

    assert message in rejection(vault.write(f"transit/{path}", fields))


@pytest.mark.parametrize(("kind", "length"), [("aes128-gcm96", 12), ("xchacha20-poly1305", 24)])
def test_a_convergent_nonce_is_vaults_unless_there_is_associated_data(vault: Client, kind: str, length: int) -> None:
    post(vault, "keys/k", type=kind, derived=True, convergent_encryption=True, exportable=True)
    key = b64decode(exported(vault, "encryption-key/k"))
    nonce = hmac.digest(HKDF(hashes.SHA256(), len(key) + 32, None, b"hi").derive(key)[-32:], b"hi", "sha256")[:length]

    plain, bound = (post(vault, "encrypt/k", plaintext=HI, context=HI, associated_data=data) for data in ("", HI))

    assert payload(plain["ciphertext"])[:length] == nonce != payload(bound["ciphertext"])[:length]
    assert "authentication failed" in rejection(vault.write("transit/decrypt/k", bound | {"context": HI}))


def create_keys_of_the_first_release(monkeypatch):
    monkeypatch.setattr(keys, "Key", lambda *first, **more: Key(*first, **more | {"derives_like_vault": False}))


@pytest.mark.parametrize(("is_upgraded", "length"), [(True, 64), (False, 32)])
def test_a_signing_key_keeps_the_derivation_that_it_was_created_with(
    vault: Client, monkeypatch: pytest.MonkeyPatch, is_upgraded: bool, length: int
) -> None:
    if not is_upgraded:
        create_keys_of_the_first_release(monkeypatch)
    post(vault, "keys/k", type="ed25519", derived=True, exportable=True)
    monkeypatch.undo()

    signature = payload(post(vault, "sign/k", input=HI, context=HI)["signature"])

    seed = HKDF(hashes.SHA256(), 32, None, b"hi").derive(b64decode(exported(vault, "signing-key/k"))[:length])
    assert signature == ed25519.Ed25519PrivateKey.from_private_bytes(seed).sign(b"hi")


def test_a_convergent_key_from_before_an_upgrade_keeps_its_nonces(
    vault: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    create_keys_of_the_first_release(monkeypatch)
    post(vault, "keys/k", derived=True, convergent_encryption=True, exportable=True)
    monkeypatch.undo()

    sealed = payload(post(vault, "encrypt/k", plaintext=HI, context=HI)["ciphertext"])

    key = primitives.derive(b64decode(exported(vault, "encryption-key/k")), b"hi", 32)
    assert sealed[:12] == primitives.older_convergent_nonce(key, b"hi", b"")


def test_rsa_ciphertext_of_an_old_system_is_rewrapped_to_oaep(vault: Client) -> None:
    public: Any = primitives.load_public(post(vault, "keys/k", type="rsa-2048")["keys"]["1"]["public_key"])
    old = "vault:v1:" + encode(public.encrypt(b"hi", padding.PKCS1v15()))

    new = post(vault, "rewrap/k", ciphertext=old, decrypt_padding_scheme="pkcs1v15")["ciphertext"]

    assert post(vault, "decrypt/k", ciphertext=new) == {"plaintext": HI}
    assert post(vault, "decrypt/k", ciphertext=old, padding_scheme="pkcs1v15") == {"plaintext": HI}


@pytest.mark.parametrize("fields", [{}, {"context": HI}, {"associated_data": HI}, {"key_version": 1}])
def test_a_field_that_the_items_do_not_inherit_gets_a_warning(vault: Client, fields: dict[str, Any]) -> None:
    response: Any = vault.write("transit/encrypt/k", {"batch_input": [{"plaintext": HI}], **fields})

    assert [text.split("'")[1] for text in response.warnings or ()] == list(fields)


def test_a_batch_with_contexts_creates_a_derived_key(vault: Client) -> None:
    post(vault, "encrypt/k", batch_input=[{"plaintext": HI, "context": HI}])

    assert vault.data("transit/keys/k")["derived"]


@pytest.mark.parametrize(
    ("other", "code", "status"), [(HI, 207, 207), ("!", 207, 400), (HI, 9999, 400), (HI, 204, 400)]
)
def test_the_requested_status_is_for_partial_failures(vault: Client, other: str, code: int, status: int) -> None:
    fields = {"batch_input": [{"plaintext": "!"}, {"plaintext": other}], "partial_failure_response_code": code}

    response: Any = vault.write("transit/encrypt/k", fields)

    assert response.status == status
