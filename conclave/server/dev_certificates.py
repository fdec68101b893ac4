"""Certificates for development mode: a new authority and a certificate for this machine, as files.

The file names are those of Vault's development mode.
"""

import contextlib
import datetime as dt
import ipaddress
import os
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

AUTHORITY_FILE: Final = "vault-ca.pem"
CERTIFICATE_FILE: Final = "vault-cert.pem"
KEY_FILE: Final = "vault-key.pem"  # readable only by its owner
VALIDITY: Final = dt.timedelta(days=365)
_SKEW: Final = dt.timedelta(hours=1)
_NAMES: Final = ("localhost", "127.0.0.1", "::1")


@contextlib.contextmanager
def certificates(directory: str, names: Sequence[str]) -> Iterator[Path]:
    """Create the three files, and yield their directory.

    Args:
        directory: their directory; "" for a temporary directory that is removed at the end.
        names: additional host names and addresses for the certificate, besides the host name and loopback.

    Raises:
        OSError: they cannot be written.
        ValueError: a name is invalid in a certificate.
    """
    import tempfile  # noqa: PLC0415  (only for -dev-tls; it brings shutil and its compression libraries)

    with contextlib.ExitStack() as stack:
        place = Path(directory or stack.enter_context(tempfile.TemporaryDirectory(prefix="conclave-dev-")))
        place.mkdir(mode=0o700, parents=True, exist_ok=True)
        for name, content in _generate((*_NAMES, socket.gethostname(), *names)).items():
            _write(place / name, content)
        yield place


def _generate(names: Sequence[str]) -> dict[str, bytes]:
    now = dt.datetime.now(dt.UTC)
    authority_key, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    authority_name = _name("Conclave development authority")
    authority = (
        _builder(authority_name, authority_name, authority_key.public_key(), now)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
        .sign(authority_key, hashes.SHA256())
    )
    certificate = (
        _builder(_name("conclave"), authority_name, key.public_key(), now)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName([_general(name) for name in dict.fromkeys(names)]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(authority_key.public_key()), critical=False)
        .sign(authority_key, hashes.SHA256())
    )
    return {
        AUTHORITY_FILE: authority.public_bytes(serialization.Encoding.PEM),
        CERTIFICATE_FILE: certificate.public_bytes(serialization.Encoding.PEM),
        KEY_FILE: key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        ),
    }


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, now: dt.datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _SKEW)
        .not_valid_after(now + VALIDITY)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _general(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def _write(file: Path, content: bytes) -> None:
    file.unlink(missing_ok=True)  # an earlier run may have left one with other permissions
    with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as opened:
        opened.write(content)
