"""Extracts from X.509 and SSH certificates what the pages of the pki and ssh engines show. Pure."""

import datetime as dt
from hashlib import sha256
from typing import Any, Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, mldsa, rsa
from cryptography.hazmat.primitives.serialization import SSHCertificate, load_ssh_public_identity
from cryptography.x509.oid import NameOID

from conclave.sdk.x509 import Certificate, read_certificates

SOON_SECONDS: Final = 30 * 86_400
"""A certificate "expires soon" if it has less than this time left, and also less than a third of its lifetime."""


class Summary(NamedTuple):
    """A row in a table of certificates. Times are seconds since 1970."""

    serial: str
    name: str
    hosts: list[str]
    not_before: float
    not_after: float
    revoked_at: int  # 0: never
    is_ca: bool

    @classmethod
    def of_listed(cls, serial: str, details: dict[str, Any]) -> Summary:
        """Return the summary of an entry in `LIST certs?order=expiry`."""
        hosts = details["dns_names"] or []
        start, end = (dt.datetime.fromisoformat(details[name]).timestamp() for name in ("not_before", "not_after"))
        name = details["common_name"] or next(iter(hosts), serial)
        return cls(serial, name, hosts, start, end, details["revocation_time"], details["is_ca"])

    def state(self, now: float) -> str:
        """Return "revoked", "expired", "not yet valid", "expires soon" or "valid"."""
        if self.revoked_at:
            return "revoked"
        if now > self.not_after:
            return "expired"
        if now < self.not_before:
            return "not yet valid"
        is_soon = self.not_after - now < min(SOON_SECONDS, (self.not_after - self.not_before) / 3)
        return "expires soon" if is_soon else "valid"


class Description(NamedTuple):
    """All that a page shows of a certificate."""

    summary: Summary
    subject: str
    issuer: str
    key: str
    fingerprint: str
    start: str
    end: str


def describe(pem: str, revoked_at: int = 0) -> Description:
    """Describe the first certificate in a response of the API; `hosts` has its alternative names of every kind."""
    certificate = read_certificates(pem.encode(), "certificate")[0]
    extensions = [each.value for each in certificate.extensions]
    alternative_names = []
    for extension in extensions:
        if isinstance(extension, x509.SubjectAlternativeName):
            alternative_names += [_text_of(name) for name in extension]
    common_names = [str(each.value) for each in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    serial = _serial_text(certificate.serial_number)
    if common_names:
        shown_name = common_names[-1]
    elif alternative_names:
        shown_name = alternative_names[0]
    else:
        shown_name = serial
    start = certificate.not_valid_before_utc
    end = certificate.not_valid_after_utc
    is_ca = any(isinstance(each, x509.BasicConstraints) and each.ca for each in extensions)
    return Description(
        summary=Summary(serial, shown_name, alternative_names, start.timestamp(), end.timestamp(), revoked_at, is_ca),
        subject=certificate.subject.rfc4514_string(),
        issuer=certificate.issuer.rfc4514_string(),
        key=_key_of(certificate),
        fingerprint=sha256(certificate.der).digest().hex(":"),
        start=f"{start:%Y-%m-%d %H:%M} UTC",
        end=f"{end:%Y-%m-%d %H:%M} UTC",
    )


def _serial_text(number: int) -> str:
    """Return a serial number as whole bytes, at least one: "01:2c" for 300."""
    byte_count = max((number.bit_length() + 7) // 8, 1)
    return number.to_bytes(byte_count).hex(":")


def _text_of(name: x509.GeneralName) -> str:
    if isinstance(name, x509.OtherName):
        return f"other name {name.type_id.dotted_string}"
    if isinstance(name, x509.RegisteredID):
        return name.value.dotted_string
    return name.value.rfc4514_string() if isinstance(name, x509.DirectoryName) else str(name.value)


def _key_of(certificate: Certificate) -> str:
    key = certificate.public_key()
    if isinstance(key, rsa.RSAPublicKey):
        return f"RSA, {key.key_size} bits"
    if isinstance(key, ec.EllipticCurvePublicKey):
        return f"EC, P-{key.key_size}"
    levels = {mldsa.MLDSA44PublicKey: 44, mldsa.MLDSA65PublicKey: 65, mldsa.MLDSA87PublicKey: 87}
    for kind, level in levels.items():
        if isinstance(key, kind):
            return f"ML-DSA-{level}"
    return "Ed25519"


class SshDescription(NamedTuple):
    """An SSH certificate. The library cannot read one for a hardware security key, so that has only `key_kind`."""

    key_kind: str  # as in OpenSSH's file names: "ed25519", "ecdsa_sk"
    principals: tuple[str, ...] = ()
    key_id: str = ""
    valid_before: int = 0


def describe_ssh(line: str) -> SshDescription:
    """Describe the `signed_key` of a response."""
    type_name = line.partition(" ")[0]  # such as "sk-ssh-ed25519-cert-v01@openssh.com"; "sk-" means a security key
    kind = next((each for each in ("ed25519", "ecdsa") if each in type_name), "rsa")
    if type_name.startswith("sk-"):
        kind += "_sk"
    try:
        certificate = load_ssh_public_identity(line.strip().encode())
    except ValueError, UnsupportedAlgorithm:
        return SshDescription(kind)
    assert isinstance(certificate, SSHCertificate), "the engine signs certificates"
    principals = tuple(each.decode() for each in certificate.valid_principals)
    return SshDescription(kind, principals, certificate.key_id.decode(), certificate.valid_before)
