"""Issuers as a client sees them: reading, finding and creating them, and the relation between two.

An issuer is a CA certificate in a pki mount, at a path like `pki/issuer/NAME`. Each `doing` puts its text before the
message of a server's error.
Source: Vault's pages on `pki verify-sign`, `pki list-intermediates` and `pki issue`; RFC 5280, section 6.1.
"""

import datetime as dt
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from cryptography import x509

from conclave.cli.command import doing
from conclave.client.api import Client
from conclave.client.errors import Rejected, ServerError
from conclave.client.responses import Secret
from conclave.formats.x509.reader import Certificate, read_certificates


class Issuer(NamedTuple):
    """An issuer, with its path and the fields of the server's response."""

    path: str
    certificate: Certificate
    chain: list[Certificate]
    fields: Mapping[str, Any]


def data_of(secret: Secret | None) -> dict[str, Any]:
    """Return the data of a response; empty if there is none."""
    return secret.data if secret is not None and isinstance(secret.data, dict) else {}


def read(client: Client, path: str) -> Issuer:
    """Read the issuer at a path like "pki/issuer/default".

    Raises:
        ServerError: the path cannot be read, or has no certificate.
    """
    with doing(f"Failed to read issuer {path}"):
        fields = data_of(client.read(path))
        chain = [parse_certificate(pem) for pem in fields.get("ca_chain") or []]
        return Issuer(path.removesuffix("/json"), parse_certificate(fields.get("certificate")), chain, fields)


def parse_certificate(pem: object) -> Certificate:
    """Parse a certificate in a response.

    Raises:
        ServerError: it is missing or invalid.
    """
    try:
        return read_certificates(str(pem).encode(), "the response")[0]
    except ValueError:
        raise ServerError("the response contains no valid certificate") from None


def find(client: Client, places: Sequence[str], *, use_names: bool) -> Iterator[str]:
    """Yield the paths of issuers. A place is an issuer or a mount; without places, all pki mounts are searched."""
    if not places:
        with doing("Failed to list the mounts"):
            mounts = data_of(client.read("sys/mounts"))
        places = [path for path, mount in mounts.items() if isinstance(mount, dict) and mount.get("type") == "pki"]
    for place in (each.strip().strip("/") for each in places):
        if "/issuer/" in place:
            yield place
            continue
        with doing(f"Failed to list the issuers of {place}"):
            listed = data_of(client.list_names(f"{place}/issuers"))
        for issuer_id in listed.get("keys", []):
            name = ""
            if use_names:
                details = listed.get("key_info", {}).get(issuer_id, {})
                name = details.get("issuer_name")
            yield f"{place}/issuer/{name or issuer_id}"


def create(client: Client, parent: Issuer, mount: str, fields: Mapping[str, Any], *, key: str, name: str) -> str:
    """Create an intermediate in a mount, and return its path. `key` is the source of its key, such as "internal".

    Raises:
        ServerError: a step failed; the message says what the earlier steps have left behind.
    """
    with doing(f"Failed to generate a signing request in {mount}"):
        request = data_of(client.write(f"{mount}/intermediate/generate/{key}", fields))
    with doing(f"The key {request.get('key_id')} is in {mount}, but {parent.path} did not sign its request"):
        signing = {**fields, "csr": request.get("csr"), "format": "pem"}
        signed = data_of(client.write(f"{parent.path}/sign-intermediate", signing))
    with doing(f"The certificate {signed.get('serial_number')} is signed, but was not imported into {mount}"):
        imported = _import(client, mount, signed.get("certificate"))
        if not imported:
            raise ServerError("the server reports no new issuer")
    path = imported[0]
    with doing(f"The issuer {path} exists, but its chain was not imported"):
        _import_chain(client, mount, parent, reserved_name=name)
    if name:
        with doing(f"The issuer {path} exists, but did not get the name {name}"):
            client.patch(path, {"issuer_name": name})
    return path


def _import_chain(client: Client, mount: str, parent: Issuer, *, reserved_name: str) -> None:
    """Import the parent's certificate, and the rest of its chain, into the mount of a new intermediate.

    The copy of the parent gets the parent's name, unless that is the `reserved_name`, which the intermediate will get.
    """
    name = parent.fields.get("issuer_name")
    for path in _import(client, mount, parent.fields["certificate"]):
        if name and name != reserved_name:
            with suppress(Rejected):  # The mount may use the name already, and the chain works without it.
                client.patch(path, {"issuer_name": name})
    if len(parent.chain) > 1:
        _import(client, mount, "\n".join(parent.fields["ca_chain"]))


def _import(client: Client, mount: str, pem: object) -> list[str]:
    """Import certificates, and return the paths of those that the mount did not have yet."""
    response = data_of(client.write(f"{mount}/issuers/import/cert", {"pem_bundle": pem}))
    return [f"{mount}/issuer/{issuer_id}" for issuer_id in response.get("imported_issuers") or []]


def relation(parent: Issuer, child: Issuer) -> dict[str, bool]:
    """Return the five results of `verify-sign`."""
    key_id = extension(parent.certificate, x509.SubjectKeyIdentifier)
    signer_id = extension(child.certificate, x509.AuthorityKeyIdentifier)
    return {
        "key_id_match": key_id is not None and signer_id is not None and key_id.digest == signer_id.key_identifier,
        "path_match": parent.certificate in child.chain,
        "signature_match": has_signed(parent.certificate, child.certificate),
        "subject_match": parent.certificate.subject == child.certificate.issuer,
        "trust_match": _leads_to(parent.certificate, child),
    }


def _leads_to(anchor: Certificate, child: Issuer) -> bool:
    """Tell whether signatures lead from the child through its chain to the anchor, by certificates that are valid now.

    The search goes up level by level. The first level is the child itself. Each further level has the authorities that have
    signed a certificate of the level below.
    """
    now = dt.datetime.now(dt.UTC)
    known = {anchor, child.certificate, *child.chain}
    unused = {each for each in known if each.not_valid_before_utc <= now <= each.not_valid_after_utc}
    level = unused & {child.certificate}
    depth = 0
    while level and anchor not in level:
        unused -= level
        signers = set()
        for candidate in unused:
            if is_authority(candidate, depth) and any(has_signed(candidate, below) for below in level):
                signers.add(candidate)
        level = signers
        depth += 1
    return bool(level)


def is_authority(certificate: Certificate, intermediates: int = 0) -> bool:
    """Tell whether a certificate belongs to an authority that may have this many intermediates below it."""
    basic = extension(certificate, x509.BasicConstraints)
    if basic is None or not basic.ca:
        return False
    return basic.path_length is None or basic.path_length >= intermediates


def has_signed(parent: Certificate, child: Certificate) -> bool:
    """Tell whether the parent has issued the child directly."""
    return child.is_issued_by(parent)


def extension[E: x509.ExtensionType](certificate: Certificate, kind: type[E]) -> E | None:
    """Return an extension of a certificate; None if it is missing."""
    return next((each.value for each in certificate.extensions if isinstance(each.value, kind)), None)
