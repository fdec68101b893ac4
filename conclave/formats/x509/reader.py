"""Reads certificates and signing requests as devices and other authorities write them, also if that is not strict DER. Pure.

`cryptography` reads strict input directly, and all other input after `repair.py`. Signatures are verified over the original
bytes, and those are kept. Everything is parsed at once, so that later code meets no parsing errors.

An extension with an unreadable value becomes an `UnrecognizedExtension`. But if the extension limits the use of a certificate
(`_LIMITING`), the certificate is rejected, because that limit could not be enforced.
"""

import binascii
import warnings
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import cached_property
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat import asn1
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, mldsa, padding, rsa
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtensionOID, SignatureAlgorithmOID

from conclave.formats import pem
lazy from conclave.formats.x509 import repair
lazy from conclave.formats.x509.repair import Extension, Parts

MlDsaPublicKey = mldsa.MLDSA44PublicKey | mldsa.MLDSA65PublicKey | mldsa.MLDSA87PublicKey

LIBRARY_ERRORS: Final = (
    ValueError,
    TypeError,
    KeyError,
    UnsupportedAlgorithm,
    x509.DuplicateExtension,
    x509.InvalidVersion,
    x509.UnsupportedGeneralNameType,
)
"""The exceptions of `cryptography` for malformed input."""
ML_DSA_OIDS: Final = {
    44: SignatureAlgorithmOID.ML_DSA_44,
    65: SignatureAlgorithmOID.ML_DSA_65,
    87: SignatureAlgorithmOID.ML_DSA_87,
}
"""By parameter set; they name both keys and signatures (RFC 9881)."""
_ECDSA_ARC: Final = "1.2.840.10045.4."
"""The start of the ids of ECDSA with each hash."""
_LIMITING: Final = {
    ExtensionOID.BASIC_CONSTRAINTS: "basic constraints",
    ExtensionOID.KEY_USAGE: "key usage",
    ExtensionOID.EXTENDED_KEY_USAGE: "extended key usage",
    ExtensionOID.SUBJECT_ALTERNATIVE_NAME: "alternative names",
    ExtensionOID.NAME_CONSTRAINTS: "name constraints",
}

# Vault accepts common names above 64 bytes, as services in Kubernetes have them. The library warns of each one.
warnings.filterwarnings("ignore", message="Attribute's length must be")


class Certificate:
    """A certificate, with the attribute names of the library's class. Equal bytes make equal certificates.

    Attributes:
        der: its original bytes.
        is_strict: whether the library reads those.
        view: the library's object. Unless it `is_strict`, its bytes differ, so its signature is invalid.

    Raises:
        ValueError: the bytes are not a certificate.
    """

    def __init__(self, der: bytes) -> None:
        self.der = der
        # `_parts` has the original bytes of the fields of a repaired certificate, and is None for a strict one.
        self.view, self.extensions, self._parts = _load(der, x509.load_der_x509_certificate, is_request=False)
        self.is_strict = self._parts is None
        self.subject = self.view.subject
        self.issuer = self.view.issuer
        _check_limits(self.extensions)

    def __eq__(self, other: object) -> bool:
        """Compare the bytes."""
        return isinstance(other, Certificate) and self.der == other.der

    def __hash__(self) -> int:
        return hash(self.der)

    @property
    def serial_number(self) -> int:
        return self.view.serial_number

    @property
    def not_valid_before_utc(self) -> datetime:
        """The start of its validity."""
        return self.view.not_valid_before_utc

    @property
    def not_valid_after_utc(self) -> datetime:
        """The end of its validity."""
        return self.view.not_valid_after_utc

    @cached_property
    def subject_der(self) -> bytes:
        """The original bytes of its subject. Clients compare them with the issuer of a certificate or CRL."""
        return self._parts.subject if self._parts else self.subject.public_bytes()

    @property
    def issuer_der(self) -> bytes:
        """The original bytes of its issuer's name."""
        return self._parts.issuer if self._parts else self.issuer.public_bytes()

    @property
    def tbs_certificate_bytes(self) -> bytes:
        """The original bytes that its signature covers."""
        return self._parts.signed if self._parts else self.view.tbs_certificate_bytes

    def public_key(self) -> CertificatePublicKeyTypes:
        """Return its key."""
        return self.view.public_key()

    def pem(self) -> str:
        """Return its original bytes in PEM form, without the last newline."""
        return pem.enclosed("CERTIFICATE", binascii.b2a_base64(self.der, newline=False).decode())

    def is_issued_by(self, issuer: Certificate) -> bool:
        """Tell whether it has the issuer's name and signature. SHA-1 does not count."""
        if self.issuer != issuer.subject:
            return False
        if not (self.is_strict and issuer.is_strict):
            # The library would check the repaired bytes, so the original ones are compared and verified here.
            is_named = self.issuer_der == issuer.subject_der
            return is_named and _verifies(
                self.view, self.tbs_certificate_bytes, issuer.public_key(), accepts_sha1=False
            )
        try:
            self.view.verify_directly_issued_by(issuer.view)
        except (InvalidSignature, *LIBRARY_ERRORS):
            return False
        return True


class Request:
    """A certificate signing request. Attributes and errors as for `Certificate`."""

    def __init__(self, der: bytes) -> None:
        self._view, self.extensions, self._parts = _load(der, x509.load_der_x509_csr, is_request=True)
        self.is_strict = self._parts is None
        self.subject = self._view.subject
        # `extensions_to_copy` checks the other limiting extensions, for a caller that takes them over.
        _check_limits(self.extensions, only=ExtensionOID.SUBJECT_ALTERNATIVE_NAME)

    def public_key(self) -> CertificatePublicKeyTypes:
        """Return its key.

        Raises:
            ValueError, UnsupportedAlgorithm: it is malformed, or of an unknown type.
        """
        return self._view.public_key()

    def is_signed_by(self, key: CertificatePublicKeyTypes) -> bool:
        """Tell whether it is signed by `key`, which must be its own `public_key`.

        SHA-1, which older devices use, is accepted: this signature only proves that the requester has the private key.
        """
        with suppress(*LIBRARY_ERRORS):
            if self.is_strict and self._view.is_signature_valid:
                return True
        signed = self._parts.signed if self._parts else self._view.tbs_certrequest_bytes
        return _verifies(self._view, signed, key, accepts_sha1=True)

    def extensions_to_copy(self) -> list[x509.Extension[x509.ExtensionType]]:
        """Return its extensions for a certificate.

        Raises:
            ValueError: one that limits a certificate is unreadable.
        """
        _check_limits(self.extensions)
        return list(self.extensions)


def read_certificates(content: bytes, source: str) -> list[Certificate]:
    """Return the certificates of PEM text; arguments as for `pem.certificates`.

    Raises:
        ValueError: there is none, or one is malformed.
    """
    return [
        Certificate(pem.der_of(block)) for _, block in pem.objects(pem.certificates(content, source).encode(), source)
    ]


def parameter_set(key: MlDsaPublicKey) -> int:
    """Return 44, 65 or 87, which the API calls `key_bits`."""
    if isinstance(key, mldsa.MLDSA44PublicKey):
        return 44
    if isinstance(key, mldsa.MLDSA65PublicKey):
        return 65
    return 87


def _load[Signed: (x509.Certificate, x509.CertificateSigningRequest)](
    der: bytes, load: Callable[[bytes], Signed], *, is_request: bool
) -> tuple[Signed, x509.Extensions, Parts | None]:
    """Return the library's object, all extensions, and the original parts if they needed a repair."""
    with suppress(*LIBRARY_ERRORS):
        strict = _parsed(load(der))
        return strict, strict.extensions, None

    try:
        parts = repair.request_parts(der) if is_request else repair.certificate_parts(der)
        readable, unreadable = _split_extensions(parts, load)
        view = _parsed(load(parts.assemble(readable)))
        found = list(view.extensions) + [_unrecognized(each) for each in unreadable]
    except LIBRARY_ERRORS as error:
        raise ValueError(str(error)) from None
    return view, x509.Extensions(found), parts


def _parsed[Signed: (x509.Certificate, x509.CertificateSigningRequest)](view: Signed) -> Signed:
    """Parse the parts that the library reads at their first use."""
    _ = view.subject, view.extensions
    if isinstance(view, x509.Certificate):
        _ = view.issuer, view.not_valid_before_utc, view.not_valid_after_utc
    return view


def _split_extensions[Signed: (x509.Certificate, x509.CertificateSigningRequest)](
    parts: Parts, load: Callable[[bytes], Signed]
) -> tuple[list[Extension], list[Extension]]:
    """Return the extensions that the library reads after their repair, and the others."""
    readable = []
    unreadable = []
    for given in parts.extensions:
        try:
            if repaired := given.repaired():  # An extension whose value is an empty list is dropped.
                # The library parses all extensions together, so each is tried in an object that has no other.
                _ = load(parts.assemble([repaired])).extensions
                readable.append(repaired)
        except LIBRARY_ERRORS:
            unreadable.append(given)
    return readable, unreadable


def _unrecognized(given: Extension) -> x509.Extension[x509.ExtensionType]:
    oid = asn1.decode_der(x509.ObjectIdentifier, given.oid)
    return x509.Extension(oid, given.is_critical, x509.UnrecognizedExtension(oid, given.value))


def _check_limits(extensions: x509.Extensions, only: x509.ObjectIdentifier | None = None) -> None:
    """Raise `ValueError` if a limiting extension is unreadable; with `only`, check just that extension."""
    for each in extensions:
        if isinstance(each.value, x509.UnrecognizedExtension) and each.oid in _LIMITING and only in (None, each.oid):
            raise ValueError(f"the extension for {_LIMITING[each.oid]} is malformed")


def _verifies[Signed: (x509.Certificate, x509.CertificateSigningRequest)](
    view: Signed, signed: bytes, key: CertificatePublicKeyTypes, *, accepts_sha1: bool
) -> bool:
    """Tell whether the signature in `view` is that of `key` over the bytes `signed`. MD5 is never accepted."""
    try:
        digest = view.signature_hash_algorithm
        oid = view.signature_algorithm_oid
        is_weak = isinstance(digest, hashes.MD5) or (isinstance(digest, hashes.SHA1) and not accepts_sha1)
        if isinstance(key, ed25519.Ed25519PublicKey) and oid == SignatureAlgorithmOID.ED25519:  # noqa: SIM114  # one case each
            key.verify(view.signature, signed)
        elif isinstance(key, MlDsaPublicKey) and oid == ML_DSA_OIDS[parameter_set(key)]:
            key.verify(view.signature, signed)
        elif digest is None or is_weak:
            return False
        elif isinstance(key, ec.EllipticCurvePublicKey) and oid.dotted_string.startswith(_ECDSA_ARC):
            key.verify(view.signature, signed, ec.ECDSA(digest))
        elif isinstance(key, rsa.RSAPublicKey):
            parameters = view.signature_algorithm_parameters
            scheme = parameters if isinstance(parameters, padding.PSS) else padding.PKCS1v15()
            key.verify(view.signature, signed, scheme, digest)
        else:
            return False
    except (InvalidSignature, *LIBRARY_ERRORS):
        return False
    return True
