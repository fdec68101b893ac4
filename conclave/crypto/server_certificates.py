"""A small certificate authority (CA), which issues TLS server certificates such as those of a cluster's own listeners.

The CA signs them directly, without intermediates. They have all extensions that the strictest clients require.
"""

import ipaddress
import re
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

SKEW: Final = timedelta(hours=1)
"""A certificate starts this much earlier, for clients whose clocks are late."""
_NAME_CHARACTERS_MAX: Final = 253
_HOST_NAME: Final = re.compile(r"(\*\.)?((?!-)[a-z0-9-]{1,63}(?<!-)\.)*(?!-|\d+$)[a-z0-9-]{1,63}(?<!-)")
"""An optional "*.", and then labels that neither start nor end with a hyphen. The last label must not be all digits."""


class Ca(Struct, frozen=True, array_like=True):
    """A CA's certificate and key, in PEM."""

    certificate: str
    key: str

    @staticmethod
    def generate(common_name: str, now: datetime, lifetime: timedelta) -> Ca:
        key = new_key()
        name = _name(common_name)
        builder = _builder(name, name, key.public_key(), is_ca=True)
        return Ca(_signed(builder, key, now, lifetime), key_pem(key))

    def issue(self, key: ec.EllipticCurvePublicKey, names: Sequence[str], now: datetime, lifetime: timedelta) -> str:
        """Return the certificate for a server's public key, in PEM. `names` are its host names and IP addresses.

        Raises:
            ValueError: a name is not ASCII.
        """
        own_key = serialization.load_pem_private_key(self.key.encode(), None)
        assert isinstance(own_key, ec.EllipticCurvePrivateKey), "it is from `new_key`"
        issuer = x509.load_pem_x509_certificate(self.certificate.encode()).subject
        builder = (
            _builder(_name("conclave"), issuer, key, is_ca=False)
            .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
            .add_extension(x509.SubjectAlternativeName(map(_general_name, dict.fromkeys(names))), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(own_key.public_key()), critical=False)
        )
        return _signed(builder, own_key, now, lifetime)


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def key_pem(key: ec.EllipticCurvePrivateKey) -> str:
    encoding = serialization.Encoding.PEM
    form = serialization.PrivateFormat.PKCS8
    return key.private_bytes(encoding, form, serialization.NoEncryption()).decode()


def server_name(text: str) -> str:
    """Return a host name or an IP address in its usual spelling, or raise `ValueError`."""
    name = text.strip().lower().removesuffix(".")
    try:
        return str(ipaddress.ip_address(name.strip("[]")))
    except ValueError:
        if len(name) <= _NAME_CHARACTERS_MAX and _HOST_NAME.fullmatch(name):
            return name
    raise ValueError(f"{text[:_NAME_CHARACTERS_MAX]!r} is neither a host name in ASCII nor an IP address")


def key_usage(*, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not is_ca,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, *, is_ca: bool
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder(issuer, subject, key, x509.random_serial_number())
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), critical=True)
        .add_extension(key_usage(is_ca=is_ca), critical=True)
    )


def _signed(
    builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey, now: datetime, lifetime: timedelta
) -> str:
    certificate = builder.not_valid_before(now - SKEW).not_valid_after(now + lifetime).sign(key, hashes.SHA256())
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)
