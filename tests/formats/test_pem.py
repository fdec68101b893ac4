"""Certificates and keys as people save them."""

import os
import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from conclave.formats.pem import as_file, certificates, objects, private_key
from conclave.formats.text import TextError

KEY = ec.generate_private_key(ec.SECP256R1())
KEY_PEM = KEY.private_bytes(
    serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
).decode()
CERTIFICATE = "-----BEGIN CERTIFICATE-----\n" + "QUJD" * 16 + "\n" + "REVG\n-----END CERTIFICATE-----\n"


@pytest.mark.parametrize(
    "saved",
    [
        lambda pem: pem.encode("utf-8-sig"),
        lambda pem: pem.encode("utf-16"),
        lambda pem: pem.replace("\n", "\r\n").encode(),
        lambda pem: pem.replace("\n", "\r").encode(),
        lambda pem: pem.replace("\n", "\n    ").encode(),
        lambda pem: pem.replace("\n", " ").encode(),
        lambda pem: pem.replace("\n", "\\n").encode(),
        lambda pem: f"# Straße, 北京\n{pem}\n# end".encode(),
        lambda pem: (pem + KEY_PEM).encode(),
    ],
    ids=["mark", "utf-16", "crlf", "cr", "indented", "one line", "escaped", "comments", "with key"],
)
def test_a_certificate_is_the_same_however_it_was_saved(saved: Callable[[str], bytes]) -> None:
    assert certificates(saved(CERTIFICATE), "tls.pem") == CERTIFICATE


def test_all_certificates_of_a_bundle_are_read_in_their_order() -> None:
    other = CERTIFICATE.replace("REVG", "R0hJ")

    assert certificates(f"{other}\nintermediate:\n{CERTIFICATE}".encode(), "ca.pem") == other + CERTIFICATE


def test_a_key_is_found_beside_certificates_and_parameters() -> None:
    parameters = "-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n"

    assert private_key((CERTIFICATE + parameters + KEY_PEM).encode(), "key.pem") == KEY_PEM


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"", "empty; expected a certificate in PEM form"),
        (
            ssl.PEM_cert_to_DER_cert(CERTIFICATE.replace("QUJD", "MIID", 1)),
            (
                "this is DER or PKCS#12 (binary); expected a certificate in PEM form; "
                "convert it with `openssl x509 -inform der -in FILE`"
            ),
        ),
        (KEY_PEM.encode(), "contains no certificate in PEM form"),
        (CERTIFICATE[:60].encode(), "truncated: the end of a certificate is missing"),
        (CERTIFICATE.replace("REVG", "REV").encode(), "the text of the certificate is corrupt: it is not base64"),
    ],
)
def test_a_file_without_a_certificate_is_told_by_its_cause(content: bytes, problem: str) -> None:
    with pytest.raises(TextError) as rejection:
        certificates(content, "tls.pem")

    assert str(rejection.value) == f"tls.pem: {problem}"


@pytest.mark.parametrize("form", [serialization.PrivateFormat.PKCS8, serialization.PrivateFormat.TraditionalOpenSSL])
def test_an_encrypted_key_is_rejected_with_what_to_do(form: serialization.PrivateFormat) -> None:
    encrypted = KEY.private_bytes(serialization.Encoding.PEM, form, serialization.BestAvailableEncryption(b"x"))

    with pytest.raises(TextError, match=r"^key\.pem: this private key is encrypted; decrypt it with"):
        private_key(encrypted, "key.pem")


def test_a_key_can_be_read_as_a_file_that_no_disk_has() -> None:
    with as_file(KEY_PEM) as name:
        assert Path(name).read_text() == KEY_PEM
        assert Path(name).resolve().name.startswith("memfd:pem")


def test_all_objects_of_a_bundle_are_returned_and_a_truncated_one_is_named() -> None:
    first, second = (f"-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n" for label in ("X509 CRL", "CERTIFICATE"))

    assert objects(f"{first}note\n{second}".encode(), "bundle") == [("X509 CRL", first), ("CERTIFICATE", second)]
    with pytest.raises(TextError, match="truncated"):
        objects((first + second[:-10]).encode(), "bundle")


def test_a_python_without_memfd_create_keeps_the_text_in_memory_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)

    with as_file(KEY_PEM) as name:
        assert Path(name).read_text() == KEY_PEM
        assert Path(name).resolve().name.startswith("memfd:pem")
        assert not os.get_inheritable(int(Path(name).name))
