"""Contexts of files as people save them, and what is said of those that cannot be used."""

import ssl
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization

from conclave.api.sockets.tls import TlsSettings, new_context, read_files
from tests.support.harness import Authority


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"))


def context_of(certificate: Path, key: Path, **settings: object) -> ssl.SSLContext:
    tls = TlsSettings(str(certificate), str(key), **settings)  # type: ignore[arg-type]  # each test's own
    return new_context(tls, read_files(tls))


def test_files_as_windows_saves_them_are_loaded(authority: Authority, tmp_path: Path) -> None:
    certificate, key = authority.issue("windows")
    for file in (certificate, key):
        text = file.read_text().replace("\n", "\r\n")
        (tmp_path / file.name).write_bytes(text.encode("utf-16"))

    context = context_of(tmp_path / certificate.name, tmp_path / key.name)

    assert context.minimum_version is ssl.TLSVersion.TLSv1_2


def test_a_key_of_another_certificate_is_named(authority: Authority) -> None:
    certificate, _ = authority.issue("one")
    _, key = authority.issue("other")

    with pytest.raises(ValueError, match=r"the key in tls_key_file .*other-key\.pem does not belong to .*one\.pem$"):
        context_of(certificate, key)


def test_a_chain_that_begins_with_the_authority_is_named(authority: Authority, tmp_path: Path) -> None:
    certificate, key = authority.issue("last")
    chain = tmp_path / "chain.pem"
    chain.write_text(authority.file.read_text() + certificate.read_text())

    with pytest.raises(ValueError, match=r"chain\.pem: the certificate for this server's key must come first"):
        context_of(chain, key)


@pytest.mark.parametrize(
    ("setting", "content", "problem"),
    [
        ("tls_cert_file", b"", "empty; expected a certificate in PEM form"),
        ("tls_cert_file", b"0\x82\x01\x00", "this is DER or PKCS#12"),
        ("tls_cert_file", b"-----BEGIN CERTIFICATE-----\nQUJD\n-----END CERTIFICATE-----\n", "not a valid certificate"),
        ("tls_key_file", b"-----BEGIN PRIVATE KEY-----\nQUJD\n-----END PRIVATE KEY-----\n", "this key cannot be used"),
        ("tls_key_file", None, "No such file or directory"),
    ],
)
def test_a_file_that_cannot_be_used_is_named_with_its_setting_or_path(
    authority: Authority, tmp_path: Path, setting: str, content: bytes | None, problem: str
) -> None:
    certificate, key = authority.issue("sound")
    broken = tmp_path / "broken.pem"
    if content is not None:
        broken.write_bytes(content)

    with pytest.raises(ValueError, match=r"broken\.pem") as rejection:
        context_of(broken if setting == "tls_cert_file" else certificate, broken if setting == "tls_key_file" else key)

    assert problem in str(rejection.value)


def test_an_encrypted_key_is_rejected_instead_of_asking_at_the_terminal(authority: Authority, tmp_path: Path) -> None:
    certificate, _ = authority.issue("sound")
    encrypted = tmp_path / "key.pem"
    encrypted.write_bytes(
        authority.key.private_bytes(
            serialization.Encoding.PEM,
            serialization.PrivateFormat.PKCS8,
            serialization.BestAvailableEncryption(b"secret"),
        )
    )

    with pytest.raises(ValueError, match="this private key is encrypted"):
        context_of(certificate, encrypted)


def test_cipher_suites_are_those_that_are_named(authority: Authority) -> None:
    pair = authority.issue("ciphers")
    chosen = ("TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384")

    context = context_of(*pair, cipher_suites=chosen, max_version="tls12")

    assert {each["name"] for each in context.get_ciphers() if each["protocol"] == "TLSv1.2"} == {
        "ECDHE-RSA-AES256-GCM-SHA384",
        "ECDHE-ECDSA-AES256-GCM-SHA384",
    }
    assert context.maximum_version is ssl.TLSVersion.TLSv1_2
    with pytest.raises(ValueError, match="tls_cipher_suites: 'RC4' is none of TLS_ECDHE_ECDSA_"):
        context_of(*pair, cipher_suites=("RC4",))


def test_client_certificates_are_asked_for_as_configured(authority: Authority) -> None:
    pair = authority.issue("clients")
    authorities = str(authority.file)

    assert context_of(*pair).verify_mode is ssl.CERT_NONE
    assert context_of(*pair, client_ca_file=authorities).verify_mode is ssl.CERT_OPTIONAL
    assert context_of(*pair, client_ca_file=authorities, disable_client_certs=True).verify_mode is ssl.CERT_NONE
    assert context_of(*pair, require_and_verify_client_cert=True).verify_mode is ssl.CERT_REQUIRED
