"""Imports the records of a pki mount from a snapshot of Vault or OpenBao; `acme_importing.py` has those of ACME.

Issuers and keys keep their ids. The CRLs are built again at the end, and continue the old numbers. Both servers upgrade old
records only when they read them, so a snapshot can have every earlier form.

`ctx.source` has the old mount's records. `with ctx.item(path, kind, *records)` imports one object, and *catches its errors*:
it undoes the block's writes, reports the object, and goes on after the block. It counts the object under `kind`, unless that
is empty. It also reports the fields of `records` that were never read, except those passed to `Record.ignore`.

The *catalog* has the mount's issuers and keys. An *authority* is all issuers with the same subject and key, and has one CRL
(`store/catalog.py`).
"""

from collections.abc import Callable, Iterator, Mapping
from hashlib import sha256
from ipaddress import ip_address
from typing import Any, Final, override

import msgspec
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from msgspec import Struct, structs

from conclave.engines.pki import acme_importing, tidy
from conclave.engines.pki.encoding import der, settings
from conclave.engines.pki.encoding.algorithms import supported
from conclave.engines.pki.encoding.extensions import is_authority
from conclave.engines.pki.encoding.formats import expiry_of, first_object, load_certificate, load_private_key
from conclave.engines.pki.encoding.settings import Cluster, CrlSettings, Locations, Urls
from conclave.engines.pki.encoding.signing import LinkedKey, SigningKey
from conclave.engines.pki.issuance.roles import Role, WriteRole, store_role
from conclave.engines.pki.operations.issuers import BEHAVIORS
from conclave.engines.pki.operations.revocation import LeasedCertificate, earlier_revocation, record_revocation
from conclave.engines.pki.store import crl
from conclave.engines.pki.store.catalog import (
    CRL_SIGNING,
    ISSUERS_MAX,
    ISSUING,
    OCSP_SIGNING,
    READ_ONLY,
    Catalog,
    Issuer,
    IssuerSettings,
    signer_reference,
)
from conclave.engines.pki.store.crl_store import CrlStore
from conclave.engines.pki.store.inventory import find_certificate, store_certificate
from conclave.sdk import InvalidRequest
from conclave.sdk.crypto import new_uuid
from conclave.sdk.formats import NANOSECONDS, format_duration, parse_seconds
from conclave.sdk.importing import ImportContext, ImportedLease, Importer, Record, SourceLease, Unsupported
from conclave.sdk.importing.fitting import fitted
from conclave.sdk.x509 import LIBRARY_ERRORS, Certificate

_USAGE_BITS: Final = {ISSUING: 2, CRL_SIGNING: 4, OCSP_SIGNING: 8}
"""The old servers store an issuer's `usage` as the sum of these bits."""
_SIGNATURE_ALGORITHMS: Final = {
    0: "",
    4: "SHA256WithRSA",
    5: "SHA384WithRSA",
    6: "SHA512WithRSA",
    10: "ECDSAWithSHA256",
    11: "ECDSAWithSHA384",
    12: "ECDSAWithSHA512",
    13: "SHA256WithRSAPSS",
    14: "SHA384WithRSAPSS",
    15: "SHA512WithRSAPSS",
    16: "Ed25519",
    17: "MLDSA44",
    18: "MLDSA65",
    19: "MLDSA87",
}
"""By their numbers in Go's `x509.SignatureAlgorithm`."""
_ROLE_LISTS: Final = {
    "allowed_domains": "allowed_domains_list",
    "key_usage": "key_usage_list",
    "ou": "ou_list",
    "organization": "organization_list",
}
"""The stored name of a role's list, by its name in the API. Older roles have a string with commas under the API's name."""
_ROLE_SPECIALS: Final = ("ttl", "max_ttl", "not_before_duration", "allowed_ip_sans_cidr", *_ROLE_LISTS)
"""The fields of a role that `_role_fields` must convert."""


class PkiImporter(Importer):
    known_paths = (
        *acme_importing.KNOWN_PATHS,
        *("config/key/", "config/keys", "config/issuer/", "config/issuers", "config/ca_bundle", "config/legacy"),
        *("config/cluster", "config/crl", "config/auto-tidy", "urls", "role/", "cel/role/", "certs/", "revoked/"),
        *("ca", "crl", "delta-crl", "delta-wal/", "unified-crls/", "unified-delta-wal/"),  # built again
    )

    @override
    def import_records(self, ctx: ImportContext) -> None:
        _import_settings(ctx)
        catalog = _imported_catalog(ctx)
        _Inventory(ctx, catalog).import_all()
        catalog.save(ctx)
        _build_crls(ctx, catalog)
        _import_roles(ctx)
        acme_importing.import_acme(ctx)

    @override
    def import_lease(self, ctx: ImportContext, lease: SourceLease) -> ImportedLease:
        serial = Record(lease.internal_data).text("serial_number")
        stored = find_certificate(ctx.storage, serial)
        # Early versions of Vault gave leases to CA certificates. Later ones do not revoke a CA when its lease expires. So the
        # imported lease names no certificate.
        if stored and is_authority(stored.certificate):
            serial = ""
        return ImportedLease(LeasedCertificate(serial))


# -- settings --


def _import_settings(ctx: ImportContext) -> None:
    if record := ctx.source.record("config/cluster"):
        with ctx.item("config/cluster", "", record):
            fields = record.take(*Cluster.__struct_fields__)
            ctx.storage.put(
                settings.CLUSTER, _fitted(ctx, "config/cluster", fields, lambda each: _converted(Cluster, each))
            )
    if record := ctx.source.record("urls"):
        with ctx.item("config/urls", "", record):
            fields = record.take(*Urls.__struct_fields__)
            ctx.storage.put(settings.URLS, _fitted(ctx, "config/urls", fields, lambda each: _urls(Record(each))))
    if record := ctx.source.record("config/crl"):
        with ctx.item("config/crl", "", record):
            record.ignore("version")
            fields = _set_values(record.take(*CrlSettings.__struct_fields__))
            ctx.storage.put(settings.CRL, _fitted(ctx, "config/crl", fields, _crl_settings))
    if record := ctx.source.record("config/auto-tidy"):
        with ctx.item("config/auto-tidy", "", record):
            last_run = ctx.source.record("config/auto-tidy-last-run") or Record({})
            auto_tidy = _auto_tidy(record)
            last_run_ns = ctx.from_wall(last_run.time_ns("LastRunTime")) or ctx.now_ns
            tidy.resume(ctx, auto_tidy, last_run_ns)


def _fitted[S: Struct](
    ctx: ImportContext, path: str, fields: dict[str, Any], convert: Callable[[dict[str, Any]], S]
) -> S:
    """Convert settings, and omit and report each one that `convert` rejects.

    Any of them may be omitted, so this is only for settings that do not restrict issuance.
    """

    def attempt(changed: dict[str, Any]) -> str:
        try:
            convert(changed)
        except (InvalidRequest, Unsupported) as error:
            return str(error)
        return ""

    result = fitted(fields, attempt, optional=fields)
    for change in result.changes:
        ctx.note(path, change, "write that setting again; the response says what is wrong with it")
    return convert(result.settings)


def _crl_settings(fields: dict[str, Any]) -> CrlSettings:
    options = _converted(CrlSettings, fields)
    options.check()
    return options


def _urls(record: Record) -> Urls:
    """Convert URLs without `Urls.check`, which rejects those without a scheme. Both old servers accept them."""
    urls = _converted(Urls, record.take(*Urls.__struct_fields__))
    for name, listed in urls.by_field().items():
        if not all(url.isascii() for url in listed):
            raise Unsupported(f"{name} has a URL that is not ASCII", "set the URLs again, percent-encoded")
    return urls


def _auto_tidy(record: Record) -> tidy.AutoTidy:
    fields = {
        name: record.seconds(name) if name.endswith(("_duration", "_buffer")) else record.get(name)
        for name in tidy.AutoTidy.__struct_fields__
    }
    fields["pause_duration"] = format_duration(record.integer("pause_duration") / NANOSECONDS)
    return _converted(tidy.AutoTidy, _set_values(fields))


def _set_values(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Omit zero values, which stand for the defaults."""
    return {name: value for name, value in fields.items() if value}


def _converted[S: Struct](kind: type[S], fields: Mapping[str, Any]) -> S:
    """Return a struct with exactly these values. The conversion for a request's fields would trim and split them."""
    try:
        return msgspec.convert(fields, kind)
    except msgspec.ValidationError as error:
        raise InvalidRequest(str(error)) from None


# -- keys and issuers --


def _imported_catalog(ctx: ImportContext) -> Catalog:
    catalog = Catalog()
    keys, issuers = (ctx.source.record(f"config/{kind}") or Record({}) for kind in ("keys", "issuers"))
    default_key = default_issuer = ""
    with ctx.item("config/issuers", "", keys, issuers):
        default_key = keys.text("default")
        default_issuer = issuers.text("default")
        catalog.default_follows_latest_issuer = issuers.flag("default_follows_latest_issuer")
    for key_id, record in _default_first(ctx, "config/key/", default_key):
        with ctx.item(f"key/{key_id}", "pki_keys", record):
            _add_key(ctx, catalog, key_id, record)
    for issuer_id, record in _default_first(ctx, "config/issuer/", default_issuer):
        with ctx.item(f"issuer/{issuer_id}", "pki_issuers", record):
            _add_issuer(ctx, catalog, issuer_id, record)
    catalog.default_key = default_key if default_key in catalog.keys else ""
    catalog.default_issuer = default_issuer if default_issuer in catalog.issuers else ""
    for issuer in catalog.issuers.values():
        with ctx.item(f"issuer/{issuer.id}"):
            _keep_chain(ctx, catalog, issuer)
    if bundle := ctx.source.record("config/ca_bundle"):
        with ctx.item("config/ca"):
            _add_bundle(ctx, catalog, bundle)
    return catalog


def _default_first(ctx: ImportContext, directory: str, default_id: str) -> Iterator[tuple[str, Record]]:
    """Yield the records of a directory with their ids. The default comes first, so that a full catalog cannot reject it."""
    if default := ctx.source.record(directory + default_id):
        yield default_id, default
    for record_id, record in ctx.source.records(directory):
        if record_id != default_id:
            yield record_id, record


def _add_key(ctx: ImportContext, catalog: Catalog, key_id: str, record: Record) -> None:
    record.ignore("id", "public_key", "external_key_type")
    _, is_new = catalog.add_key(ctx, _signing_key(record), record.text("name"), key_id)
    if not is_new:
        raise Unsupported("the mount has the same key under another id", "refer to that id")


def _signing_key(record: Record) -> SigningKey:
    remedy = "add the key to sys/external-keys, and link it with keys/generate/kms"
    if record.text("private_key_type") == "ManagedPrivateKey":
        raise Unsupported("Conclave has no managed keys; the issuers of this key cannot sign", remedy)
    if not (reference := record.text("external_key_ref").strip()):  # OpenBao stores it with a newline.
        return load_private_key(first_object(record.text("private_key"), "private_key", "PRIVATE KEY"))
    try:
        return LinkedKey(reference, supported(load_pem_public_key(record.text("public_key").encode())))
    except LIBRARY_ERRORS:
        raise Unsupported("Conclave cannot parse the public key of this external key", remedy) from None


def _add_issuer(ctx: ImportContext, catalog: Catalog, issuer_id: str, record: Record) -> None:
    """Add an issuer. A failed `ctx.item` does not undo changes of the catalog, so all that can fail comes first."""
    record.ignore("id", "key_id", "ca_chain", "serial_number", "last_modified")
    certificate = _issuer_certificate(record.text("certificate"))
    wanted = _issuer_settings(ctx, issuer_id, record)
    revoked_ns = _revoked_ns(record)
    is_revoked = record.flag("revoked")
    issuer, is_new = catalog.add_issuer(issuer_id, certificate, wanted.issuer_name)
    if not is_new:
        raise Unsupported("the mount has the same certificate under another id", "refer to that id")
    possible_usages = issuer.settings.usage  # without CRL signing, if the certificate does not permit that
    issuer.settings = structs.replace(wanted, usage=[each for each in possible_usages if each in wanted.usage])
    if is_revoked:
        issuer.revoked_ns = revoked_ns or ctx.wall_ns


def _issuer_certificate(text: str) -> Certificate:
    return load_certificate(first_object(text, "certificate", "CERTIFICATE"))


def _issuer_settings(ctx: ImportContext, issuer_id: str, record: Record) -> IssuerSettings:
    usage = [READ_ONLY, *(name for name, bit in _USAGE_BITS.items() if record.integer("usage") & bit)]
    if not record.integer("version") and CRL_SIGNING in usage:  # The record is older than the usage for OCSP.
        usage.append(OCSP_SIGNING)
    algorithm = _SIGNATURE_ALGORITHMS.get(record.integer("revocation_signature_algorithm"))
    if algorithm is None:
        reason = "Conclave lacks its revocation_signature_algorithm, and uses the default for its key"
        ctx.note(f"issuer/{issuer_id}", reason, "check that your clients accept its CRL")
    urls = Urls()  # If the block fails, the issuer is imported without its URLs.
    with ctx.item(f"issuer/{issuer_id} (its URLs)"):
        urls = _urls(record.child("aia_uris"))
    return IssuerSettings(
        **{name: getattr(urls, name) for name in Locations.__struct_fields__},
        issuer_name=record.text("name"),
        usage=usage,
        leaf_not_after_behavior=BEHAVIORS[record.integer("not_after_behavior")],
        manual_chain=list(dict.fromkeys(record.texts("manual_chain"))),
        revocation_signature_algorithm=algorithm or "",
        enable_aia_url_templating=urls.enable_templating,
    )


def _keep_chain(ctx: ImportContext, catalog: Catalog, issuer: Issuer) -> None:
    """Keep the chain that the old server returned for an issuer.

    Conclave may compute another chain, as between cross-signed issuers. The old one then becomes the `manual_chain`.
    """
    issuer.settings.manual_chain = [each for each in issuer.settings.manual_chain if each in catalog.issuers]
    record = ctx.source.record(f"config/issuer/{issuer.id}") or Record({})
    id_by_pem = {each.pem: each.id for each in catalog.issuers.values()}
    old_pems = [pem.strip() for pem in record.texts("ca_chain")]
    old_chain = list(dict.fromkeys(id_by_pem[pem] for pem in old_pems if pem in id_by_pem))
    starts_with_issuer = old_chain[:1] == [issuer.id]
    if issuer.settings.manual_chain or not starts_with_issuer:
        return
    computed_chain = [each.id for each in catalog.chain(issuer)]
    if old_chain != computed_chain:
        issuer.settings.manual_chain = old_chain
        reason = "Conclave would compute another chain, so the present one is now its manual_chain"
        ctx.note(f"issuer/{issuer.id}", reason, "update or clear manual_chain when you add a parent")


def _add_bundle(ctx: ImportContext, catalog: Catalog, bundle: Record) -> None:
    """Import the single authority of an old mount, unless the server has already made issuers of it."""
    authority_pem = bundle.text("certificate")
    chain = bundle.texts("ca_chain")
    # When the old server makes issuers of the bundle, it records the hash of the bundle's certificates here.
    log = ctx.source.record("config/legacyMigrationBundleLog") or Record({})
    bundle_text = "".join([authority_pem, *chain])
    if log.integer("migrationVersion") and log.text("hash") == sha256(bundle_text.encode()).hexdigest():
        return
    name = f"current-{ctx.wall_ns // NANOSECONDS}"  # as both servers would name them
    with ctx.item("config/ca (its key)", "pki_keys"):
        private = load_private_key(first_object(bundle.text("private_key"), "private_key", "PRIVATE KEY"))
        key, _ = catalog.add_key(ctx, private, name)
        catalog.default_key = key.id
    ancestors = chain or [bundle.text("issuing_ca")]
    for pem in dict.fromkeys([authority_pem, *ancestors]):
        if not pem:
            continue
        with ctx.item("config/ca", "pki_issuers"):
            is_default = pem == authority_pem
            issuer, _ = catalog.add_issuer(new_uuid(ctx.random), _issuer_certificate(pem), name if is_default else "")
            if is_default:
                catalog.default_issuer = issuer.id


# -- certificates and CRLs --


class _Inventory:
    """Imports the certificates and revocations, and finds their authorities."""

    def __init__(self, ctx: ImportContext, catalog: Catalog) -> None:
        self._ctx = ctx
        self._catalog = catalog
        self._by_reference = {issuer.reference: issuer.authority for issuer in catalog.issuers.values()}
        self._authorities = set(catalog.authorities())  # only those that have an issuer

    def import_all(self) -> None:
        ctx = self._ctx
        for name, content in ctx.source.items("certs/"):
            with ctx.item(f"cert/{name}", "pki_certificates"):
                certificate = _certificate(content)
                store_certificate(ctx, certificate, self._authority(certificate))
        for name, record in ctx.source.records("revoked/"):
            with ctx.item(f"certs/revoked/{name}", "pki_revocations", record):
                certificate = _certificate(record.data("certificate_bytes"))
                issuer = self._catalog.issuers.get(record.text("issuer_id"))
                authority = issuer.authority if issuer else self._authority(certificate)
                self._revoke(certificate, authority, _revoked_ns(record))
        for issuer in self._catalog.issuers.values():
            if issuer.revoked_ns and issuer.parent:
                with ctx.item(f"issuer/{issuer.id}/revoke"):
                    self._revoke(issuer.certificate, issuer.parent, issuer.revoked_ns)

    def _authority(self, certificate: Certificate) -> str:
        """Return the id of the authority that has signed a certificate.

        If its issuer was deleted, a *reference* stands in for the id: a hash of the signer's name and key identifier. The
        catalog remembers the reference, so that the revocations apply if that issuer is imported again.
        """
        if authority := self._catalog.authority_of(certificate):
            return authority
        reference = signer_reference(certificate)
        absent = self._catalog.absent_authorities
        if reference not in self._by_reference and len(absent) < ISSUERS_MAX:
            self._by_reference[reference] = reference
            absent.append(reference)
        return self._by_reference.get(reference, reference)

    def _revoke(self, certificate: Certificate, authority: str, revoked_ns: int) -> None:
        ctx = self._ctx
        serial = certificate.serial_number
        if earlier_revocation(ctx, serial, authority) is not None:
            return
        revocation = record_revocation(ctx, serial, expiry_of(certificate), authority, revoked_ns)
        signers = (each.der for each in self._catalog.issuers.values() if each.authority == authority)
        if set(signers) == {certificate.der}:  # Neither server lists a root on its own CRL.
            CrlStore(ctx.storage, authority).remove(revocation.position)
        default = self._catalog.issuers.get(self._catalog.default_issuer)
        # Both servers list the revocations of an unknown authority on the default issuer's CRL.
        if default and authority not in self._authorities:
            entry = der.crl_entry(serial, revocation.revoked_ns // NANOSECONDS)
            CrlStore(ctx.storage, default.authority).append(revocation.expires_at, entry)


def _certificate(content: bytes) -> Certificate:
    try:
        return Certificate(content)
    except LIBRARY_ERRORS:
        raise Unsupported("Conclave cannot parse the certificate", "keep a copy of it, and of the old CRL") from None


def _revoked_ns(record: Record) -> int:
    seconds = record.integer("revocation_time")
    return record.time_ns("revocation_time_utc") or seconds * NANOSECONDS


def _build_crls(ctx: ImportContext, catalog: Catalog) -> None:
    config = ctx.source.record("crls/config") or Record({})
    with ctx.item("crl"):
        for issuer_id, crl_id in config.text_map("issuer_id_crl_map").items():
            if issuer := catalog.issuers.get(issuer_id):
                store = CrlStore(ctx.storage, issuer.authority)
                state = store.state()
                # The old server stores the number of the next CRL, and Conclave that of the last one.
                next_number = config.child("crl_number_map").integer(crl_id)
                store.save(structs.replace(state, crl_number=max(state.crl_number, next_number - 1)))
    for issuer in catalog.issuers.values():
        with ctx.item(f"issuer/{issuer.id}/crl"):
            crl.update_at_once(ctx, issuer.authority)


# -- roles --


def _import_roles(ctx: ImportContext) -> None:
    for name, record in ctx.source.records("role/"):
        with ctx.item(f"roles/{name}", "pki_roles", record):
            store_role(ctx, name, _converted(Role, _role_fields(record)))
    for name, _ in ctx.source.items("cel/role/"):
        ctx.skip(f"cel/roles/{name}", "Conclave has no CEL roles", "create a role with the same limits for its clients")


def _role_fields(record: Record) -> dict[str, Any]:
    record.ignore("name", "no_store_metadata")
    fields = record.take(
        *(name for name in WriteRole.__struct_fields__ if name not in _ROLE_SPECIALS),
        issuer_ref="issuer",
        ext_key_usage="extended_key_usage_list",
    )
    # An absent flag is false, whatever the API's default. Two flags are true in roles from before the flag existed.
    flags_if_absent = {name: False for name, default in structs.asdict(Role()).items() if default is True}
    flags_if_absent |= {"allow_wildcard_certificates": True, "generate_lease": True}
    fields = flags_if_absent | fields
    for name, stored in _ROLE_LISTS.items():
        listed = record.texts(stored)
        old = record.text(name)
        fields[name] = old.split(",") if old else listed
    base_domain = record.text("allowed_base_domain")
    if base_domain and base_domain not in fields["allowed_domains"]:
        fields["allowed_domains"] = [*fields["allowed_domains"], base_domain]
    if record.flag("allow_base_domain"):
        fields["allow_bare_domains"] = True
    fields["ttl"] = _lifetime_seconds(record, "ttl", oldest_name="lease")
    fields["max_ttl"] = _lifetime_seconds(record, "max_ttl", oldest_name="lease_max")
    fields["not_before_duration"] = record.seconds("not_before_duration")
    fields["allowed_ip_sans_cidr"] = [_cidr(Record(each)) for each in record.get("allowed_ip_sans_cidr") or ()]
    return fields


def _lifetime_seconds(role: Record, name: str, *, oldest_name: str) -> int:
    """Return a lifetime from the newest of its three stored forms that is set; 0 if none is."""
    older_text = role.text(name)
    oldest_text = role.text(oldest_name)
    if seconds := role.seconds(f"{name}_duration"):
        return seconds
    return parse_seconds(older_text or oldest_text or "0")


def _cidr(network: Record) -> str:
    """Return the text of a `net.IPNet` of Go, whose mask for IPv4 may have 16 bytes."""
    address = ip_address(network.text("IP"))
    mask = network.data("Mask")[-len(address.packed) :]
    prefix_length = int.from_bytes(mask).bit_count()
    return f"{address}/{prefix_length}"
