"""Certificates in rendered files."""

import datetime as dt
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from conclave.agent.templates.certificates import rendered_certificate


@pytest.mark.parametrize("years", [(1999, 2049), (2026, 2050), (2050, 9999)])
def test_the_validity_is_read_in_both_forms_of_years(tmp_path: Path, years: tuple[int, int]) -> None:
    start, end = (dt.datetime(year, 2, 3, 4, 5, 6, tzinfo=dt.UTC) for year in years)
    key, name = Ed25519PrivateKey.generate(), x509.Name.from_rfc4514_string("CN=web")
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, start, end).sign(key, None)
    (tmp_path / "file").write_bytes(b"certificate:\n" + certificate.public_bytes(Encoding.PEM))

    found = rendered_certificate(str(tmp_path / "file"))

    assert found is not None
    assert (found[1], found[0]["expiration"]) == (start.timestamp(), end.timestamp())


@pytest.mark.parametrize("text", ["", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"])
def test_a_file_without_a_valid_certificate_has_none(tmp_path: Path, text: str) -> None:
    (tmp_path / "file").write_text(text)

    assert rendered_certificate(str(tmp_path / "file")) is None
