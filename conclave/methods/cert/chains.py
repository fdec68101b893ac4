"""Checks of a client's certificates against a role: the path to a trusted certificate, and the role's constraints.

OpenSSL validates the path: signatures, validity periods, path lengths and name constraints. Every CA of a role is a trust
anchor, even an intermediate one. A role with a client's certificate accepts exactly that certificate. Only CAs sign, and
no certificate may have an unknown critical extension.

A *chain* is the list of certificates that the client has sent. A *path* leads from the client's own certificate to a *trust
anchor*: a certificate of the role, which is trusted without a check of its issuer.

Each `Memo` caches the results of its first function. Its second function estimates the memory of an entry.

Source: RFC 5280, section 6.
"""

import encodings.charmap  # noqa: F401  (pyOpenSSL needs it at the first login)
import hashlib
from collections.abc import Generator, Iterable, Sequence
from datetime import datetime
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509.oid import NameOID
from OpenSSL import crypto

from conclave.caching import Memo
from conclave.methods.cert.certificates import (
    UNREADABLE,
    allows_clients,
    extension,
    extension_bytes,
    is_authority,
    parsed_bytes,
    read_bundle,
    text_in,
    with_key,
)
from conclave.methods.cert.roles import Role
from conclave.sdk import InvalidRequest
from conclave.sdk.auth.patterns import glob_steps
from conclave.sdk.formats import matches_glob
from conclave.sdk.x509 import Certificate, unknown_critical

CHAIN_MAX: Final = 10
"""Limit of the certificates that a client presents."""
UNPROVEN_CHARACTERS_MAX: Final = 256
"""Limit of each value in the metadata of a rejected certificate."""
_WEAK_HASHES: Final = frozenset({"md5", "sha1"})
_PARSED: Final = Memo[bytes, Certificate](lambda der: with_key(Certificate(der)), lambda _, each: parsed_bytes(each))


def presented(encoded: Sequence[bytes], now: datetime) -> list[Certificate]:
    """Return a client's certificates, its own first.

    Raises:
        InvalidRequest: there are none or too many, one is malformed, or the first is not valid at this time.
    """
    if not encoded:
        raise InvalidRequest("no client certificate found: a client certificate must be supplied")
    if len(encoded) > CHAIN_MAX:
        raise InvalidRequest(f"a client's chain has at most {CHAIN_MAX} certificates")
    try:
        chain = [_PARSED[each] for each in encoded]
    except UNREADABLE:
        raise InvalidRequest("failed to parse the client's certificate") from None
    if not chain[0].not_valid_before_utc <= now <= chain[0].not_valid_after_utc:
        raise InvalidRequest("failed to verify client's certificate: certificate has expired or is not yet valid")
    return chain


def trusted_chain(chain: Sequence[Certificate], role: Role, now: datetime) -> list[Certificate]:
    """Return the path from a client's certificate to one that the role trusts; empty if there is none."""
    trusted = read_bundle(role.certificate)
    if not is_authority(trusted[0]):
        # The role names a client's certificate, and accepts exactly that one.
        client = chain[0]
        if client == trusted[0] and not unknown_critical(client.extensions):
            return [client]
        return []
    anchors = _anchors(chain, trusted)
    if not anchors:
        return []
    try:
        path = _verified_path(chain, anchors, now)
        is_weak = any(_has_weak_hash(each) for each in path[:-1])  # The anchor's own signature proves nothing.
    except (crypto.X509StoreContextError, crypto.Error, *UNREADABLE):
        return []
    signers = path[1:]
    if is_weak or not all(map(_may_sign, signers)):
        return []
    if not all(map(allows_clients, path)):
        return []
    return path


def _anchors(chain: Sequence[Certificate], trusted: Sequence[Certificate]) -> list[Certificate]:
    """Return the trusted certificates at which a path from this chain could end."""
    issuers = [each.issuer for each in chain]
    anchors = []
    for candidate in trusted:
        if candidate == chain[0]:  # The role trusts the client's certificate itself.
            anchors.append(candidate)
        elif _may_sign(candidate):
            fits_chain = candidate in chain or candidate.subject in issuers
            if fits_chain:
                anchors.append(candidate)
    return anchors


def _verified_path(chain: Sequence[Certificate], anchors: Sequence[Certificate], now: datetime) -> list[Certificate]:
    """Let OpenSSL find and validate a path to one of the anchors; it raises if there is none."""
    store = crypto.X509Store()
    store.set_flags(crypto.X509StoreFlags.PARTIAL_CHAIN)  # An anchor need not be a self-signed root.
    store.set_time(now)
    for anchor in anchors:
        store.add_cert(_FOR_OPENSSL[anchor])
    client, *intermediates = (_FOR_OPENSSL[each] for each in chain)
    verified = crypto.X509StoreContext(store, client, intermediates).get_verified_chain()
    # OpenSSL returns its own objects. Their digests lead back to our certificates.
    given = {_FOR_OPENSSL[each].digest("sha256"): each for each in (*chain, *anchors)}
    return [given[each.digest("sha256")] for each in verified]


def _has_weak_hash(certificate: Certificate) -> bool:
    algorithm = certificate.view.signature_hash_algorithm
    return algorithm is not None and algorithm.name in _WEAK_HASHES


def _may_sign(certificate: Certificate) -> bool:
    """Tell whether a certificate is a CA, or of version 1, which has no extension that could say so.

    OpenSSL's own check is not enough: it also lets a trust anchor sign if only the anchor's key usage allows that.
    """
    return is_authority(certificate) or certificate.view.version is x509.Version.v1


def _for_openssl(certificate: Certificate) -> crypto.X509:
    return crypto.load_certificate(crypto.FILETYPE_ASN1, certificate.der)


_FOR_OPENSSL: Final = Memo(_for_openssl, lambda certificate, _: 2 * parsed_bytes(certificate))


def constraint_steps(certificate: Certificate, role: Role) -> Generator[None, None, bool]:
    """Return whether each list of patterns in the role matches one value, and every required extension matches.

    The work grows with the product of patterns and values. So this is a generator, which yields after each comparison to let
    its caller pause. The result is the generator's return value.
    """
    client = _DESCRIPTIONS[certificate]
    constraints = (
        (role.allowed_names, [client.common_name, *client.hosts, *client.emails]),
        (role.allowed_common_names, [client.common_name]),
        (role.allowed_dns_sans, client.hosts),
        (role.allowed_email_sans, client.emails),
        (role.allowed_uri_sans, client.uris),
        (role.allowed_organizational_units, client.units),
        (role.allowed_organizations, client.organizations),
    )
    for patterns, values in constraints:
        if patterns and not (yield from _any(glob_steps(patterns, values))):
            return False
    required = role.required_extensions or ()
    lacks_extension = yield from _any(not _has_extension(certificate, each) for each in required)
    return not lacks_extension


def _any(steps: Iterable[bool]) -> Generator[None, None, bool]:
    """Return `any(steps)`, and yield after each step that is false."""
    for is_found in steps:
        if is_found:
            return True
        yield
    return False


def _has_extension(certificate: Certificate, required: str) -> bool:
    # `required` is "OID:PATTERN" for the extension's text, or "hex:OID:PATTERN" for its bytes in hexadecimal.
    oid, _, pattern = required.removeprefix("hex:").partition(":")
    value = extension_bytes(certificate, oid)
    if value is None:
        return False
    if required.startswith("hex:"):
        return matches_glob(pattern.lower(), value.hex())
    return matches_glob(pattern, text_in(value))


def metadata(certificate: Certificate, role: Role) -> dict[str, str]:
    """Return the metadata that a token gets from a certificate."""
    values = {oid: extension_bytes(certificate, oid) for oid in role.allowed_metadata_extensions or ()}
    texts = {oid.replace(".", "-"): text_in(value) for oid, value in values.items() if value is not None}
    return texts | _DESCRIPTIONS[certificate].metadata


def unproven_metadata(der: bytes) -> dict[str, str]:
    """Return the metadata of a rejected certificate, shortened because anybody can send one; none if it is malformed."""
    try:
        return {key: text[:UNPROVEN_CHARACTERS_MAX] for key, text in _metadata_of(Certificate(der)).items()}
    except UNREADABLE:
        return {}


def identity(certificate: Certificate) -> str:
    """Return a hash of the key, subject and issuer. A certificate that is reissued for the same key keeps it."""
    return _DESCRIPTIONS[certificate].identity


class _Description(NamedTuple):
    """The parts of a trusted certificate that each of its logins needs."""

    common_name: str
    hosts: list[str]
    emails: list[str]
    uris: list[str]
    units: list[str]
    organizations: list[str]
    metadata: dict[str, str]
    identity: str


def _describe(certificate: Certificate) -> _Description:
    names = extension(certificate, x509.SubjectAlternativeName) or ()
    kinds = x509.DNSName, x509.RFC822Name, x509.UniformResourceIdentifier
    hosts, emails, uris = ([name.value for name in names if isinstance(name, kind)] for kind in kinds)
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return _Description(
        common_name=_common_name(certificate),
        hosts=hosts,
        emails=emails,
        uris=uris,
        units=_subject(certificate, NameOID.ORGANIZATIONAL_UNIT_NAME),
        organizations=_subject(certificate, NameOID.ORGANIZATION_NAME),
        metadata=_metadata_of(certificate),
        identity=hashlib.sha256(
            key + certificate.subject.public_bytes() + certificate.issuer.public_bytes()
        ).hexdigest(),
    )


_DESCRIPTIONS: Final = Memo(_describe, lambda certificate, _: 2 * parsed_bytes(certificate))


def _metadata_of(certificate: Certificate) -> dict[str, str]:
    subject_key = extension(certificate, x509.SubjectKeyIdentifier)
    authority_key = extension(certificate, x509.AuthorityKeyIdentifier)
    authority_key_id = ""
    if authority_key and authority_key.key_identifier:
        authority_key_id = authority_key.key_identifier.hex(":")
    return {
        "authority_key_id": authority_key_id,
        "common_name": _common_name(certificate),
        "serial_number": str(certificate.serial_number),
        "subject_key_id": subject_key.digest.hex(":") if subject_key else "",
    }


def _common_name(certificate: Certificate) -> str:
    """Return the most specific common name, which is the last."""
    names = _subject(certificate, NameOID.COMMON_NAME)
    return names[-1] if names else ""


def _subject(certificate: Certificate, oid: x509.ObjectIdentifier) -> list[str]:
    return [str(each.value) for each in certificate.subject.get_attributes_for_oid(oid)]
