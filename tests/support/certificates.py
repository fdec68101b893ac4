"""A certificate authority for tests of logins: certificates, revocation lists and OCSP answers."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509 import ocsp

from tests.support.fakes import START_NS

NOW = datetime.fromtimestamp(START_NS // 10**9, UTC)
"""The time of a vault in memory."""
HOUR = timedelta(hours=1)
ALWAYS = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
CA = x509.BasicConstraints(ca=True, path_length=None)
LOOPBACK = x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))])


class Holder(NamedTuple):
    """A certificate with its key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def der(self) -> bytes:
        return self.certificate.public_bytes(Encoding.DER)

    @property
    def pem(self) -> str:
        return self.certificate.public_bytes(Encoding.PEM).decode()

    @property
    def key_pem(self) -> str:
        return self.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()

    def save(self, file: Path, *chain: Holder) -> Path:
        """Write the certificate, its chain and its key into one file."""
        file.write_text("".join(each.pem for each in (self, *chain)) + self.key_pem)
        return file

    def revocation_list(self, *revoked: Holder, issued: datetime = NOW, encoding: Encoding = Encoding.PEM) -> bytes:
        builder = x509.CertificateRevocationListBuilder(self.certificate.subject, issued, issued + HOUR)
        for each in revoked:
            entry = x509.RevokedCertificateBuilder(each.certificate.serial_number, issued)
            builder = builder.add_revoked_certificate(entry.build())
        return builder.sign(self.key, hashes.SHA256()).public_bytes(encoding)

    def ocsp_response(
        self, about: Holder, status: str = "GOOD", *, signer: Holder | None = None, issued: datetime = NOW
    ) -> bytes:
        """Return a response that is valid for an hour."""
        signer, revoked = signer or self, issued if status == "REVOKED" else None
        named = about.certificate, self.certificate, hashes.SHA1()
        return (
            ocsp.OCSPResponseBuilder()
            .add_response(*named, ocsp.OCSPCertStatus[status], issued, issued + HOUR, revoked, None)
            .responder_id(ocsp.OCSPResponderEncoding.HASH, signer.certificate)
            .certificates([signer.certificate])
            .sign(signer.key, hashes.SHA256())
            .public_bytes(Encoding.DER)
        )


def issue(
    subject: str,
    issuer: Holder | None,
    *extensions: x509.ExtensionType,
    valid: tuple[datetime, datetime] = ALWAYS,
    critical: Sequence[x509.ExtensionType] = (),
) -> Holder:
    """Return a new certificate for a subject such as "CN=web"; a self-signed one without an issuer."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(subject)
    issuer_name = issuer.certificate.subject if issuer else name
    builder = x509.CertificateBuilder(issuer_name, name, key.public_key(), x509.random_serial_number(), *valid)
    for extension in extensions:
        builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
    for extension in critical:
        builder = builder.add_extension(extension, critical=True)
    return Holder(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key)
