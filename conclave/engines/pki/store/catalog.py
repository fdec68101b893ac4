"""The issuers and keys of a mount, their names, and the chains between them.

    catalog      all issuers, the public facts of all keys, and the defaults
    keys/<id>    a private key, unless the key is external

An *issuer* is a CA certificate with its settings. Issuers with the same subject and key (reissued or cross-signed ones) form
one *authority*, whose id is a hash of both. It has one CRL. Certificates refer to their authority, so their revocations
survive the deletion and a later import of an issuer.

An *external* key stays in an HSM or another server; the mount only has its `external_ref`. Routes name an issuer or a key
by a *reference*: its id, its name, or "default".

`storage.recall` caches a decoded record while it stays the same. So parsed certificates and keys are cached as
`cached_property` values of the records, which needs `dict=True`. They leave memory when a record changes or the node is
sealed.
"""

import hashlib
import re
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Annotated, Final

from cryptography import x509
from cryptography.hazmat.primitives.hashes import HashAlgorithm
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_der_private_key,
    load_der_public_key,
)
from cryptography.x509.ocsp import OCSPRequestBuilder
from msgspec import Meta, Struct, field

from conclave.engines.pki.encoding import extensions
from conclave.engines.pki.encoding.algorithms import (
    SCHEMES,
    KeyKind,
    PrivateKey,
    Scheme,
    fingerprint,
    kind_of,
    public_der,
    scheme_for,
    supported,
)
from conclave.engines.pki.encoding.fields import IssuerName, String, Strings
from conclave.engines.pki.encoding.formats import expiry_of, written_der
from conclave.engines.pki.encoding.name_constraints import Budget, Constraints, constrained_names
from conclave.engines.pki.encoding.new_keys import SpareKeys
from conclave.engines.pki.encoding.settings import Locations, cluster_of, urls_of
from conclave.engines.pki.encoding.signing import LinkedKey, SigningKey
from conclave.sdk import Context, InvalidRequest, Storage, common, normalized, one_of, refers_to
from conclave.sdk.crypto import new_uuid
from conclave.sdk.errors import InvalidReference
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.x509 import Certificate

ISSUERS_MAX: Final = 256
"""Issuers in a mount, and also keys; they share one record."""
DEFAULT: Final = "default"
ISSUING: Final = "issuing-certificates"
CRL_SIGNING: Final = "crl-signing"
OCSP_SIGNING: Final = "ocsp-signing"
READ_ONLY: Final = "read-only"
USAGES: Final = (CRL_SIGNING, ISSUING, OCSP_SIGNING, READ_ONLY)
NAME: Final = re.compile(r"\w([\w.-]{0,254}\w)?", re.ASCII)
"""The names of issuers, keys and roles."""
_CATALOG: Final = "catalog"

Error = type[InvalidRequest]
"""The error for a wrong reference. The default, `InvalidReference`, has the status 500, as Vault has on most routes. Routes
on which Vault responds with 400 pass `InvalidRequest`."""


@common("issuer_name", "usage", "leaf_not_after_behavior")
class IssuerSettings(Locations):
    """The part of an issuer that operators change."""

    issuer_name: IssuerName = ""
    usage: Annotated[
        Strings,
        Meta(
            description="The allowed uses: `issuing-certificates`, `crl-signing`, `ocsp-signing`; `read-only` alone "
            "allows no signing."
        ),
        one_of(*USAGES),
        normalized(str.lower),
    ] = field(default_factory=lambda: list(USAGES))
    leaf_not_after_behavior: Annotated[
        String,
        Meta(
            description="If a leaf certificate would outlive the issuer: `err` rejects it, `truncate` shortens it, "
            "`permit` allows it. `always_enforce_err` also rejects such intermediates."
        ),
        one_of("err", "truncate", "permit", "always_enforce_err"),
    ] = "err"
    manual_chain: Annotated[
        Strings,
        Meta(description="The issuers in `ca_chain`, starting with `self`; empty: the chain is computed."),
        refers_to("issuers", also=("self",), name_key="issuer_name"),
    ] = []
    revocation_signature_algorithm: Annotated[
        String,
        Meta(description="The algorithm of CRLs, such as `SHA384WithRSA`; chosen from the key by default."),
        normalized(str.lower),
    ] = ""
    enable_aia_url_templating: Annotated[
        bool, Meta(description="Fill templates in the issuer's URLs, as in `config/urls`.")
    ] = False


class _References(Struct):
    """The last result of `Issuer.references`, and the URLs that it was built for."""

    urls: Locations | None = None
    encoded: list[extensions.Extension] = []


class Issuer(Struct, array_like=True, dict=True):
    """The certificate of an authority. New fields go last, with defaults."""

    id: str
    der: bytes
    authority: str
    key_fingerprint: bytes
    settings: IssuerSettings
    key_id: str = ""  # empty if the mount does not have its key
    parent: str = ""  # the authority that signed it; empty if unknown
    revoked_ns: int = 0

    @property
    def name(self) -> str:
        """Its name; may be empty."""
        return self.settings.issuer_name

    @property
    def is_root(self) -> bool:
        """Whether it is self-signed."""
        return self.parent == self.authority

    @cached_property
    def certificate(self) -> Certificate:
        return Certificate(self.der)

    @cached_property
    def pem(self) -> str:
        """Its certificate in PEM form, without the last newline."""
        return written_der(self.der)

    @cached_property
    def subject(self) -> x509.Name:
        return self.certificate.subject

    @cached_property
    def constraints(self) -> Constraints | None:
        found = extensions.find(self.certificate, x509.NameConstraints)
        return None if found is None else Constraints(found)

    @cached_property
    def not_after(self) -> int:
        """Its expiry, in seconds since 1970."""
        return expiry_of(self.certificate)

    @cached_property
    def kind(self) -> KeyKind:
        """The type and size of its key."""
        return kind_of(supported(self.certificate.public_key()))

    @cached_property
    def key_identifier(self) -> extensions.Extension:
        """The extension by which certificates and CRLs refer to its key."""
        identifier = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(self._own_identifier)
        return extensions.encoded(extensions.extension(identifier))

    @cached_property
    def key_id_text(self) -> str:
        """The `authority_key_id` of the certificates that it signs."""
        return self._own_identifier.digest.hex(":")

    def ocsp_hashes(self, algorithm: HashAlgorithm) -> tuple[bytes, bytes]:
        """Return the hashes of its name and its key, by which OCSP requests refer to it."""
        if algorithm.name not in self._ocsp_hashes:
            # `cryptography` computes the key's hash as a part of a request, so one is built only to read that hash.
            view = self.certificate.view
            example = OCSPRequestBuilder().add_certificate(view, view, algorithm).build()
            name_hash = hashlib.new(algorithm.name, self.certificate.subject_der).digest()
            self._ocsp_hashes[algorithm.name] = name_hash, example.issuer_key_hash
        return self._ocsp_hashes[algorithm.name]

    @cached_property
    def _ocsp_hashes(self) -> dict[str, tuple[bytes, bytes]]:
        return {}

    @property
    def reference(self) -> str:
        """The `signer_reference` of the certificates that it signs."""
        # This is a hash of its subject and key identifier, not a reference by which routes name it; see `add_issuer`.
        return _reference(self.subject, self._own_identifier.digest)

    @property
    def _own_identifier(self) -> x509.SubjectKeyIdentifier:
        own = extensions.find(self.certificate, x509.SubjectKeyIdentifier)
        return own or x509.SubjectKeyIdentifier.from_public_key(self.certificate.public_key())

    def references(self, urls: Locations) -> list[extensions.Extension]:
        """Return the extensions by which certificates refer to its key and its URLs; cached while the URLs stay the same."""
        known = self._references
        if known.urls != urls:
            known.encoded = [self.key_identifier, *map(extensions.encoded, extensions.locations(urls))]
            known.urls = urls
        return known.encoded

    @cached_property
    def spare_keys(self) -> SpareKeys:
        """The keys that are generated in advance for the next certificates that it signs."""
        return SpareKeys()

    @cached_property
    def _references(self) -> _References:
        return _References()

    @property
    def revocation_scheme(self) -> Scheme:
        """The algorithm of its CRLs."""
        return SCHEMES.get(self.settings.revocation_signature_algorithm) or scheme_for(self.kind)

    @property
    def is_fit_for_crls(self) -> bool:
        """Whether its certificate permits signing CRLs."""
        usage = extensions.find(self.certificate, x509.KeyUsage)
        return usage is None or usage.crl_sign

    def emit(self, ctx: Context, event_type: str) -> None:
        """Record an event about this issuer."""
        ctx.emit(event_type, f"issuer/{self.id}", issuer_id=self.id, issuer_name=self.name)

    def can(self, usage: str) -> bool:
        """Whether it has a key and may be used in this way."""
        return bool(self.key_id) and usage in self.settings.usage

    def has_signed(self, certificate: Certificate) -> bool:
        """Whether a certificate is from its authority."""
        return certificate.is_issued_by(self.certificate)


class Key(Struct, array_like=True, dict=True):
    """The public facts of a key. New fields go last, with defaults."""

    id: str
    name: str
    type: str
    fingerprint: bytes
    external_ref: str = ""
    public_der: bytes = b""  # only of an external key

    @cached_property
    def linked(self) -> LinkedKey:
        """The external key."""
        return LinkedKey(self.external_ref, supported(load_der_public_key(self.public_der)))


class _Secret(Struct, array_like=True, dict=True):
    pkcs8: bytes

    @cached_property
    def key(self) -> PrivateKey:
        key = load_der_private_key(self.pkcs8, None, unsafe_skip_rsa_key_validation=True)
        assert isinstance(key, PrivateKey), "it was checked before it was stored"
        return key


class Catalog(Struct, array_like=True):
    """The issuers and keys of a mount, by id. New fields go last, with defaults."""

    issuers: dict[str, Issuer] = {}
    keys: dict[str, Key] = {}
    default_issuer: str = ""
    default_key: str = ""
    default_follows_latest_issuer: bool = False
    modified: int = 0  # seconds since 1970
    absent_authorities: list[str] = []  # stand-ins for the unknown signers of imported certificates; see `add_issuer`

    def find_issuer(self, reference: str) -> Issuer | None:
        """Return the issuer with this id or name, or the default one."""
        return self.issuers.get(self.default_issuer if reference == DEFAULT else _id_of(self.issuers, reference))

    def find_key(self, reference: str) -> Key | None:
        """Return the key with this id or name, or the default one."""
        return self.keys.get(self.default_key if reference == DEFAULT else _id_of(self.keys, reference))

    def issuer(self, reference: str, error: Error = InvalidReference) -> Issuer:
        """Return an issuer that must exist."""
        issuer = self.find_issuer(reference)
        if issuer is None:
            raise error(_unknown("issuer", reference))
        return issuer

    def key(self, reference: str, error: Error = InvalidReference) -> Key:
        """Return a key that must exist."""
        key = self.find_key(reference)
        if key is None:
            raise error(_unknown("key", reference))
        return key

    def signer(self, reference: str, usage: str = ISSUING, error: Error = InvalidReference) -> Issuer:
        """Return an issuer that must have a key and this usage."""
        issuer = self.find_issuer(reference)
        if issuer is None:
            raise error(f"could not fetch the CA certificate (was one set?): {_unknown('issuer', reference)}")
        if not issuer.key_id:
            raise error(f"unable to fetch corresponding key for issuer {reference}; import its key to sign")
        if usage not in issuer.settings.usage:
            had = ",".join(issuer.settings.usage)
            raise error(f"requested usage {usage} for issuer {reference} but only had usage {had}")
        return issuer

    def representative(self, authority: str, usage: str) -> Issuer | None:
        """Return an issuer of an authority that has this usage, preferably the default one."""
        able = [issuer for issuer in self.issuers.values() if issuer.authority == authority and issuer.can(usage)]
        for issuer in able:
            if issuer.id == self.default_issuer:
                return issuer
        return able[0] if able else None

    def external_ref(self, issuer: Issuer | None) -> str:
        """Return the reference of an issuer's key; empty unless it has an external one."""
        return self.keys[issuer.key_id].external_ref if issuer and issuer.key_id else ""

    def authorities(self) -> list[str]:
        """Return the authorities of all issuers."""
        return list(dict.fromkeys(issuer.authority for issuer in self.issuers.values()))

    def authority_of(self, certificate: Certificate) -> str:
        """Return the authority that signed a certificate; empty if the mount does not have it."""
        return next((issuer.authority for issuer in self.issuers.values() if issuer.has_signed(certificate)), "")

    def chain(self, issuer: Issuer) -> list[Issuer]:
        """Return an issuer and all its known ancestors, the nearest first. Cross-signed issuers may form cycles."""
        if issuer.settings.manual_chain:
            return [self.issuers[each] for each in issuer.settings.manual_chain if each in self.issuers]
        chain = [issuer]
        parents = [issuer.parent]
        for parent in parents:  # The list grows during the loop.
            for each in self.issuers.values():
                if each.authority == parent and each.id != issuer.id:
                    chain.append(each)
                    if each.parent not in parents:
                        parents.append(each.parent)
        return chain

    def check_constraints(self, issuer: Issuer, subject: x509.Name, own: Sequence[extensions.Extension]) -> None:
        """Reject a new certificate, with this subject and its `own` extensions, if name constraints forbid its names.

        Cross-signing can give an issuer several paths to a root, or to a topmost ancestor that the mount knows. It is enough
        if all issuers on one of these paths allow the names.
        """
        if not any(each.constraints for each in self.issuers.values()):
            return
        names = constrained_names(subject, own)
        budget = Budget()  # limits the work for all candidates together
        candidates = [issuer]
        seen_parents = set()
        first_violation = ""
        for candidate in candidates:  # A candidate that allows the names adds its parents to this list.
            violation = candidate.constraints.violation(names, budget) if candidate.constraints else ""
            if violation:
                first_violation = first_violation or violation
            elif candidate.is_root:
                return
            elif candidate.parent not in seen_parents:
                seen_parents.add(candidate.parent)
                parents = [other for other in self.issuers.values() if other.authority == candidate.parent]
                if not parents:  # The candidate is a topmost known ancestor.
                    return
                candidates += parents
        if first_violation:
            raise InvalidRequest(
                f"a root or intermediate certificate is not authorized to sign for this name: {first_violation}"
            )

    def add_key(self, ctx: Context, private: SigningKey, name: str = "", key_id: str = "") -> tuple[Key, bool]:
        """Store a key, unless the mount has it, and link it to its issuers; return it, and whether it is new."""
        public = private.public_key()
        key = Key(key_id or new_uuid(ctx.random), name, kind_of(public).type, fingerprint(public))
        if isinstance(private, LinkedKey):
            key.external_ref = private.reference
            key.public_der = public_der(public)
        for known in self.keys.values():
            if known.fingerprint == key.fingerprint:
                if known.external_ref != key.external_ref:
                    raise InvalidRequest(f"key/{known.id} is the same key, kept elsewhere; use it, or delete it first")
                return known, False
        check_name(self.keys, "key", name)
        _check_capacity(self.keys, "key")
        if not isinstance(private, LinkedKey):
            ctx.storage.put(
                f"keys/{key.id}", _Secret(private.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption()))
            )
        self.keys[key.id] = key
        self.default_key = self.default_key or key.id
        for issuer in self.issuers.values():
            if issuer.key_fingerprint == key.fingerprint:
                issuer.key_id = key.id
                self.default_issuer = self.default_issuer or issuer.id
        return key, True

    def add_issuer(self, issuer_id: str, certificate: Certificate, name: str = "") -> tuple[Issuer, bool]:
        """Add an issuer, unless the mount has it, and link it to its key and relatives; result as for `add_key`."""
        der = certificate.der
        key_fingerprint = fingerprint(supported(certificate.public_key()))
        for known in self.issuers.values():
            if known.der == der:
                return known, False
        check_name(self.issuers, "issuer", name)
        _check_capacity(self.issuers, "issuer")
        authority = hashlib.sha256(key_fingerprint + certificate.subject_der).hexdigest()[:32]
        issuer = Issuer(issuer_id, der, authority, key_fingerprint, IssuerSettings(issuer_name=name))
        # An import from Vault or OpenBao can have certificates whose signer that server had deleted. They are stored under a
        # stand-in, their `signer_reference`. If this issuer is that signer, it takes the stand-in as its authority, so that
        # their revocations reach its CRL.
        if self.absent_authorities and issuer.reference in self.absent_authorities:
            issuer.authority = authority = issuer.reference
        issuer.key_id = next((each.id for each in self.keys.values() if each.fingerprint == key_fingerprint), "")
        if not issuer.is_fit_for_crls:
            issuer.settings.usage.remove(CRL_SIGNING)
        self.issuers[issuer_id] = issuer
        # Link the issuers that this one has signed. A root has signed itself, and so becomes its own parent here.
        for other in self.issuers.values():
            if not other.parent and issuer.has_signed(other.certificate):
                other.parent = authority
        issuer.parent = issuer.parent or self.authority_of(certificate)
        if issuer.key_id and not self.default_issuer:
            self.default_issuer = issuer_id
        return issuer, True

    def remove_key(self, storage: Storage, key_id: str) -> None:
        del self.keys[key_id]
        storage.delete(f"keys/{key_id}")
        if self.default_key == key_id:
            self.default_key = ""

    def save(self, ctx: Context) -> None:
        """Store the changes."""
        self.modified = ctx.wall_ns // NANOSECONDS
        # `catalog_of` still returns the catalog from before this change, so the comparison must precede the `put`.
        if self.default_issuer != catalog_of(ctx.storage).default_issuer:
            ctx.emit("pki/default-issuer-change", "config/issuers", issuer_id=self.default_issuer)
        ctx.storage.put(_CATALOG, self)


def catalog_of(storage: Storage) -> Catalog:
    """Return the cached catalog, which must not be changed."""
    return storage.recall(_CATALOG, Catalog) or Catalog()


def editable_catalog(storage: Storage) -> Catalog:
    """Return a copy of the catalog to change and save."""
    return storage.get(_CATALOG, Catalog) or Catalog()


def signing_key_of(storage: Storage, key_id: str) -> SigningKey:
    """Return a key that the catalog lists."""
    secret = storage.recall(f"keys/{key_id}", _Secret)
    if secret is None:  # Only an external key has no record of its own.
        return catalog_of(storage).keys[key_id].linked
    return secret.key


def locations_of(storage: Storage, issuer_id: str, own: IssuerSettings) -> Locations:
    """Return the URLs for an issuer's certificates: its own, or else the mount's."""
    if own.has_urls:
        return own.filled(cluster_of(storage), issuer_id) if own.enable_aia_url_templating else own
    urls = urls_of(storage)
    return urls.filled(cluster_of(storage), issuer_id) if urls.enable_templating else urls


def signer_reference(certificate: Certificate) -> str:
    """Return a hash of the name and the key identifier of a certificate's signer. It stands in for an unknown authority."""
    identifier = extensions.find(certificate, x509.AuthorityKeyIdentifier)
    key_identifier = None if identifier is None else identifier.key_identifier
    return _reference(certificate.issuer, key_identifier or b"")


def _reference(name: x509.Name, key_identifier: bytes) -> str:
    return hashlib.sha256(key_identifier + name.rfc4514_string().encode()).hexdigest()[:32]


def check_name(others: Mapping[str, Issuer | Key], kind: str, name: str, own_id: str = "") -> None:
    """Reject a name for an issuer or key that is malformed or taken; an empty one is valid."""
    if name.lower() == DEFAULT:
        raise InvalidRequest(f"reserved keyword 'default' can not be used as {kind} name")
    if name and not NAME.fullmatch(name):
        raise InvalidRequest(f"{kind} name contained invalid characters")
    if _id_of(others, name) not in ("", own_id):
        raise InvalidRequest(f"{kind} name already in use")


def _id_of(entries: Mapping[str, Issuer | Key], reference: str) -> str:
    """Return the id of the entry with this id or name; empty if there is none. An empty name matches no entry."""
    if not reference or reference in entries:
        return reference
    return next((entry.id for entry in entries.values() if entry.name == reference), "")


def _check_capacity(entries: Mapping[str, Issuer | Key], kind: str) -> None:
    if len(entries) >= ISSUERS_MAX:
        raise InvalidRequest(f"a mount has at most {ISSUERS_MAX} {kind}s; delete unused ones")


def _unknown(kind: str, reference: str) -> str:
    if reference == DEFAULT:
        return f"no default {kind} currently configured"
    return f"unable to find PKI {kind} for reference: {reference}"
