"""Extensions of certificates, built from the fields of roles and requests. Pure.

A function for an optional extension returns a list, which is empty if there is nothing to add. Callers join these lists.
Source: RFC 5280, section 4.2.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec
from cryptography import x509
from cryptography.x509.oid import AuthorityInformationAccessOID
from msgspec import Struct

from conclave.engines.pki.encoding.algorithms import PublicKey
from conclave.engines.pki.encoding.formats import SigningRequest, parse_oid
from conclave.engines.pki.encoding.settings import Locations, check_url
from conclave.sdk import InvalidRequest
from conclave.sdk.x509 import Certificate, MlDsaPublicKey

type Extension = x509.Extension[x509.ExtensionType]

LEAF_USAGES: Final = ("DigitalSignature", "KeyAgreement", "KeyEncipherment")
KEY_USAGES: Final = {
    "digitalsignature": "digital_signature",
    "contentcommitment": "content_commitment",
    "keyencipherment": "key_encipherment",
    "dataencipherment": "data_encipherment",
    "keyagreement": "key_agreement",
    "certsign": "key_cert_sign",
    "crlsign": "crl_sign",
    "encipheronly": "encipher_only",
    "decipheronly": "decipher_only",
}
"""The attribute of `x509.KeyUsage` for each name in the field `key_usage`, in the order of their bits in the extension."""
_SIGNING_USAGES: Final = frozenset({"digitalsignature", "contentcommitment", "certsign", "crlsign"})
PURPOSES: Final = {
    "any": "2.5.29.37.0",
    "serverauth": "1.3.6.1.5.5.7.3.1",
    "clientauth": "1.3.6.1.5.5.7.3.2",
    "codesigning": "1.3.6.1.5.5.7.3.3",
    "emailprotection": "1.3.6.1.5.5.7.3.4",
    "ipsecendsystem": "1.3.6.1.5.5.7.3.5",
    "ipsectunnel": "1.3.6.1.5.5.7.3.6",
    "ipsecuser": "1.3.6.1.5.5.7.3.7",
    "timestamping": "1.3.6.1.5.5.7.3.8",
    "ocspsigning": "1.3.6.1.5.5.7.3.9",
    "microsoftservergatedcrypto": "1.3.6.1.4.1.311.10.3.3",
    "netscapeservergatedcrypto": "2.16.840.1.113730.4.1",
    "microsoftcommercialcodesigning": "1.3.6.1.4.1.311.2.1.22",
    "microsoftkernelcodesigning": "1.3.6.1.4.1.311.61.1.1",
}
"""The OID for each name in the field `ext_key_usage`. RFC 5280 calls an extended key usage a *purpose*."""


class Policy(Struct, omit_defaults=True):
    """A certificate policy in its JSON form."""

    oid: str
    cps: str = ""
    notice: str = ""


def extension(value: x509.ExtensionType, *, is_critical: bool = False) -> Extension:
    """Return an extension with this value."""
    return x509.Extension(value.oid, is_critical, value)


def encoded(each: Extension) -> Extension:
    """Return an extension with its value already in DER, for one that many certificates share.

    `cryptography` copies the bytes of an `UnrecognizedExtension`, instead of encoding the value for each certificate.
    """
    return extension(x509.UnrecognizedExtension(each.oid, each.value.public_bytes()), is_critical=each.critical)


def key_identifier(key: PublicKey) -> Extension:
    """Return the extension that identifies a certificate's own key."""
    return extension(x509.SubjectKeyIdentifier.from_public_key(key))


def find[E: x509.ExtensionType](signed: Certificate | SigningRequest, kind: type[E]) -> E | None:
    """Return the value of an extension, if it is present."""
    return next((each.value for each in signed.extensions if type(each.value) is kind), None)


def is_authority(certificate: Certificate) -> bool:
    """Whether a certificate's basic constraints say `CA:TRUE`."""
    constraints = find(certificate, x509.BasicConstraints)
    return constraints is not None and constraints.ca


def key_usages_of(csr: SigningRequest) -> list[str]:
    """Return the names of the key usages that a signing request contains."""
    usage = find(csr, x509.KeyUsage)
    if usage is None:
        return []
    defined = list(KEY_USAGES)
    if not usage.key_agreement:  # The library then raises an error if these two are read.
        defined.remove("encipheronly")
        defined.remove("decipheronly")
    return [name for name in defined if getattr(usage, KEY_USAGES[name])]


def key_usage(names: Iterable[str]) -> list[Extension]:
    """Return the extension for key usages, if any of the names is known."""
    wanted = {name.strip().lower() for name in names} & KEY_USAGES.keys()
    try:
        usage = x509.KeyUsage(**{attribute: name in wanted for name, attribute in KEY_USAGES.items()})
    except ValueError:
        raise InvalidRequest("key_usage: EncipherOnly and DecipherOnly need KeyAgreement") from None
    return [extension(usage, is_critical=True)] if wanted else []


def for_key(listed: Iterable[Extension], key: PublicKey) -> list[Extension]:
    """Return the final extensions for a certificate of `key`. Of several with one OID, the last is kept.

    An ML-DSA key keeps only the usages that sign (RFC 9881, section 5).
    """
    found = {each.oid: each for each in listed}
    if isinstance(key, MlDsaPublicKey) and x509.KeyUsage.oid in found:
        found[x509.KeyUsage.oid] = _signing_usages_only(found[x509.KeyUsage.oid])
    return list(found.values())


def _signing_usages_only(usage: Extension) -> Extension:
    # An extension from `encoded` has no attributes for its usages, so they are read from its DER. That is a bit string:
    # a tag, a length and the number of unused bits, followed by the first eight usages, from the highest bit down.
    bits = int.from_bytes(usage.value.public_bytes()[3:4])
    names = [name for position, name in enumerate(KEY_USAGES) if bits & (0x80 >> position)]
    kept = _SIGNING_USAGES.intersection(names)
    if not kept:
        raise InvalidRequest("an ML-DSA key can only sign; add DigitalSignature to key_usage")
    (reduced,) = key_usage(kept)
    return reduced


def purposes(names: Iterable[str], oids: Iterable[str]) -> list[Extension]:
    """Return the extension for extended key usages, if there are any."""
    wanted = {name.strip().lower() for name in names}
    dotted = [*(oid for name, oid in PURPOSES.items() if name in wanted), *oids]
    found = dict.fromkeys(parse_oid(oid, "ext_key_usage_oids") for oid in dotted)
    return [extension(x509.ExtendedKeyUsage(found))] if found else []


def usage_warnings(key_usages: Iterable[str], purpose_names: Iterable[str]) -> list[str]:
    """Return a warning for each unknown usage. Vault accepts them, so existing configurations may have some."""
    warnings: list[str] = []
    for field, names, known in (("key_usage", key_usages, KEY_USAGES), ("ext_key_usage", purpose_names, PURPOSES)):
        unknown = [name for name in names if name and name.strip().lower() not in known]
        warnings += [f'{field}: "{name}" is unknown and has no effect' for name in unknown]
    return warnings


def policies(entries: Sequence[str]) -> list[Extension]:
    """Return the extension for policies, if there are any; each entry is an OID or a `Policy` as JSON."""
    return [extension(x509.CertificatePolicies(map(_policy, entries)))] if entries else []


def _policy(entry: str) -> x509.PolicyInformation:
    try:
        policy = msgspec.json.decode(entry, type=Policy) if entry.startswith("{") else Policy(entry)
    except msgspec.DecodeError as error:
        raise InvalidRequest(f"policy_identifiers: {error}") from None
    qualifiers: list[str | x509.UserNotice] = []
    if policy.cps:
        check_url(policy.cps, "policy_identifiers")
        qualifiers.append(policy.cps)
    if policy.notice:
        qualifiers.append(x509.UserNotice(notice_reference=None, explicit_text=policy.notice))
    return x509.PolicyInformation(parse_oid(policy.oid, "policy_identifiers"), qualifiers or None)


def locations(urls: Locations) -> list[Extension]:
    """Return the extensions that tell clients where the issuer, its CRLs and its OCSP responder are."""
    access = [
        x509.AccessDescription(method, x509.UniformResourceIdentifier(url))
        for method, listed in (
            (AuthorityInformationAccessOID.OCSP, urls.ocsp_servers),
            (AuthorityInformationAccessOID.CA_ISSUERS, urls.issuing_certificates),
        )
        for url in listed
    ]
    found = [extension(x509.AuthorityInformationAccess(access))] if access else []
    if urls.crl_distribution_points:
        found.append(extension(x509.CRLDistributionPoints(_points(urls.crl_distribution_points))))
    return found + delta_locations(urls)


def delta_locations(urls: Locations) -> list[Extension]:
    """Return the extension that tells clients where the delta CRL is, if it has a URL."""
    listed = urls.delta_crl_distribution_points
    return [extension(x509.FreshestCRL(_points(listed)))] if listed else []


def _points(urls: Iterable[str]) -> list[x509.DistributionPoint]:
    return [
        x509.DistributionPoint([x509.UniformResourceIdentifier(url)], relative_name=None, reasons=None, crl_issuer=None)
        for url in urls
    ]
