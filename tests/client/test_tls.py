import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.x509 import load_der_x509_certificate

from conclave.client.errors import ServerError
from conclave.client.settings import Settings
from conclave.client.tls import tls_context
from tests.support.authority import certificate, key_pem


def names(context: ssl.SSLContext) -> list[str]:
    """Return the common names of the trusted authorities."""
    found = [load_der_x509_certificate(each) for each in context.get_ca_certs(binary_form=True)]
    return sorted(each.subject.rfc4514_string().removeprefix("CN=") for each in found)


def test_the_authorities_of_a_file_are_the_only_ones(tmp_path: Path) -> None:
    file = tmp_path / "ca.pem"
    file.write_bytes("# Büro\r\n".encode() + certificate("one").replace("\n", "\r\n").encode())

    assert names(tls_context(Settings(ca_cert=str(file), ca_path="/does/not/exist"))) == ["one"]


def test_the_authority_can_be_given_as_text() -> None:
    assert names(tls_context(Settings(ca_cert_text=certificate("two").replace("\n", r"\n")))) == ["two"]


def test_a_directory_of_authorities_may_hold_other_files(tmp_path: Path) -> None:
    (tmp_path / "README").write_text("certificates of ours")
    for name in ("one", "two"):
        (tmp_path / f"{name}.pem").write_text(certificate(name))

    assert names(tls_context(Settings(ca_path=str(tmp_path)))) == ["one", "two"]


def test_an_authority_without_a_key_usage_is_trusted() -> None:
    strict = getattr(ssl, "VERIFY_X509_STRICT", 0)

    assert not tls_context(Settings()).verify_flags & strict


def _missing(directory: Path) -> Settings:
    return Settings(ca_cert=str(directory / "none.pem"))


def _empty_directory(directory: Path) -> Settings:
    return Settings(ca_path=str(directory))


def _binary(directory: Path) -> Settings:
    (directory / "ca.der").write_bytes(ssl.PEM_cert_to_DER_cert(certificate("one")))
    return Settings(ca_cert=str(directory / "ca.der"))


def _another_key(directory: Path) -> Settings:
    (directory / "client.pem").write_text(certificate("client"))
    (directory / "key.pem").write_text(key_pem())
    return Settings(client_cert=str(directory / "client.pem"), client_key=str(directory / "key.pem"))


def _encrypted_key(directory: Path) -> Settings:
    (directory / "client.pem").write_text(certificate("client"))
    (directory / "key.pem").write_text(key_pem("pass phrase"))
    return Settings(client_cert=str(directory / "client.pem"), client_key=str(directory / "key.pem"))


@pytest.mark.parametrize(
    ("wrong", "cause"),
    [
        (_missing, r"none\.pem: No such file or directory"),
        (_empty_directory, "no file in this directory contains a PEM certificate"),
        (_binary, r"ca\.der: this is DER"),
        (_another_key, r"key\.pem: the key belongs to another certificate"),
        (_encrypted_key, r"key\.pem: this private key is encrypted"),
    ],
)
def test_a_file_that_cannot_be_used_is_named_with_the_cause(
    tmp_path: Path, wrong: Callable[[Path], Settings], cause: str
) -> None:
    with pytest.raises(ServerError, match=f"failed to configure TLS: .*{cause}"):
        tls_context(wrong(tmp_path))
