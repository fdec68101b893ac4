"""The request fields that reproduce an issuer's certificate: the template of `pki reissue`.

Pure. Source: Vault's page on `pki reissue`, and the fields of `root/sign-intermediate`.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID, SignatureAlgorithmOID

from conclave.cli.pki.issuers import Issuer, extension
from conclave.formats.x509.reader import Certificate, MlDsaPublicKey, parameter_set

_SUBJECT_LISTS: Final = {
    "ou": NameOID.ORGANIZATIONAL_UNIT_NAME,
    "organization": NameOID.ORGANIZATION_NAME,
    "country": NameOID.COUNTRY_NAME,
    "locality": NameOID.LOCALITY_NAME,
    "province": NameOID.STATE_OR_PROVINCE_NAME,
    "street_address": NameOID.STREET_ADDRESS,
    "postal_code": NameOID.POSTAL_CODE,
}
_CONSTRAINTS: Final[dict[str, type[x509.GeneralName]]] = {
    "dns_domains": x509.DNSName,
    "ip_ranges": x509.IPAddress,
    "email_addresses": x509.RFC822Name,
    "uri_domains": x509.UniformResourceIdentifier,
}
_REPLACES: Final = {"key_type": "key_bits", "not_after": "ttl"}
"""If the user gives the first field, the template's value of the second is dropped: its `key_bits` may not fit a new type."""
_UTF8_STRING: Final = b"\x0c"
"""The tag of a UTF8String in DER."""


def fields_like(template: Issuer, changes: Mapping[str, Any], *, keeps_key: bool) -> dict[str, Any]:
    """Return the fields for a certificate like the template, with the user's changes.

    With `keeps_key`, they name the template's own key. Otherwise they ask for a new key of the same type and size, unless
    the user names an external key.
    """
    certificate = template.certificate
    fields = _names(certificate) | _limits(certificate) | _signature(certificate)
    if keeps_key:
        fields["key_ref"] = template.fields.get("key_id", "")
    elif "external_key_ref" not in changes:
        fields |= _key(certificate)
    obsolete = {_REPLACES.get(name) for name in changes}
    inherited = {name: value for name, value in fields.items() if value not in ("", []) and name not in obsolete}
    return {**inherited, **changes}


def _names(certificate: Certificate) -> dict[str, Any]:
    def subject(oid: x509.ObjectIdentifier) -> list[str]:
        return [str(each.value) for each in certificate.subject.get_attributes_for_oid(oid)]

    def first_in_subject(oid: x509.ObjectIdentifier) -> str:
        values = subject(oid)
        return values[0] if values else ""

    names = list(extension(certificate, x509.SubjectAlternativeName) or [])
    hosts = _values(names, x509.DNSName) + _values(names, x509.RFC822Name)
    common_name = first_in_subject(NameOID.COMMON_NAME)
    others = [each for each in names if isinstance(each, x509.OtherName) and each.value.startswith(_UTF8_STRING)]
    return {
        **{field: subject(oid) for field, oid in _SUBJECT_LISTS.items()},
        "common_name": common_name,
        "serial_number": first_in_subject(NameOID.SERIAL_NUMBER),
        "exclude_cn_from_sans": common_name not in hosts,
        "alt_names": ",".join(host for host in hosts if host != common_name),
        "ip_sans": _values(names, x509.IPAddress),
        "uri_sans": _values(names, x509.UniformResourceIdentifier),
        "other_sans": [f"{each.type_id.dotted_string};UTF8:{_text(each.value)}" for each in others],
    }


def _text(der: bytes) -> str:
    """Return the content of a DER string, which follows a byte for its tag and a byte for its length."""
    # If the high bit of the second byte is set, its other bits count the further bytes that hold the length.
    length_bytes = der[1] & 0x7F if der[1] & 0x80 else 0
    return der[2 + length_bytes :].decode(errors="replace")


def _values(names: Iterable[x509.GeneralName] | None, kind: type[x509.GeneralName]) -> list[str]:
    return [str(name.value) for name in names or [] if isinstance(name, kind)]


def _limits(certificate: Certificate) -> dict[str, Any]:
    lifetime = certificate.not_valid_after_utc - certificate.not_valid_before_utc
    fields: dict[str, Any] = {"ttl": f"{lifetime.total_seconds():.0f}s"}
    basic = extension(certificate, x509.BasicConstraints)
    if basic is not None and basic.path_length is not None:
        fields["max_path_length"] = basic.path_length
    constraints = extension(certificate, x509.NameConstraints)
    if constraints is not None:
        for name, kind in _CONSTRAINTS.items():
            fields[f"permitted_{name}"] = _values(constraints.permitted_subtrees, kind)
            fields[f"excluded_{name}"] = _values(constraints.excluded_subtrees, kind)
    return fields


def _signature(certificate: Certificate) -> dict[str, Any]:
    digest = certificate.view.signature_hash_algorithm
    bits = 0 if digest is None else digest.digest_size * 8
    is_pss = certificate.view.signature_algorithm_oid == SignatureAlgorithmOID.RSASSA_PSS
    # A hash below 256 bits, such as SHA-1, is not copied. 0 lets the server choose.
    return {"signature_bits": bits if bits >= 256 else 0, "use_pss": is_pss}


def _key(certificate: Certificate) -> dict[str, Any]:
    key = certificate.public_key()
    if isinstance(key, rsa.RSAPublicKey):
        return {"key_type": "rsa", "key_bits": key.key_size}
    if isinstance(key, ec.EllipticCurvePublicKey):
        return {"key_type": "ec", "key_bits": key.key_size}
    if isinstance(key, MlDsaPublicKey):
        return {"key_type": "mldsa", "key_bits": parameter_set(key)}
    return {"key_type": "ed25519"}
