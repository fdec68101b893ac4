"""Imports of issuers and keys from PEM bundles. A bundle is imported completely or not at all; repeating it is harmless."""

from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.engines.pki.encoding.algorithms import PrivateKey, kind_of
from conclave.engines.pki.encoding.extensions import is_authority
from conclave.engines.pki.encoding.formats import load_certificate, load_private_key, pem_objects
from conclave.engines.pki.issuance.roles import Role
from conclave.engines.pki.issuance.rules import check_key
from conclave.engines.pki.store import crl
from conclave.engines.pki.store.catalog import ISSUING, Catalog, Issuer, Key, editable_catalog
from conclave.engines.pki.store.inventory import REVOCATIONS
from conclave.sdk import MULTILINE, Context, Engine, InvalidRequest, MountContext, Response, Step, hints, operation
from conclave.sdk.crypto import new_uuid
from conclave.sdk.x509 import Certificate

BUNDLE_OBJECTS_MAX: Final = 32
"""Certificates and keys in one bundle; one step verifies the signatures between them."""
BUNDLE_CHARACTERS_MAX: Final = 256 * 1024


class Bundle(Struct):
    """The fields of an import."""

    pem_bundle: Annotated[
        str,
        Meta(
            description="Required. Certificates and unencrypted keys in PEM form; `issuers/import/cert` takes no keys."
        ),
        MULTILINE,
    ] = ""


class SetSigned(Struct):
    """The fields of `intermediate/set-signed`."""

    certificate: Annotated[
        str, Meta(description="Required. The signed certificate, optionally with its chain, in PEM form."), MULTILINE
    ] = ""


class ImportOperations(Engine):
    @operation("config/ca", update=Bundle)
    @operation("issuers/import/bundle", update=Bundle)
    @hints(title="Import certificates and keys")
    async def import_bundle(self, ctx: Context, body: Bundle) -> Step:
        """Import certificates of authorities, and their keys."""
        return await _import(ctx, body.pem_bundle, "pem_bundle", accepts_keys=True)

    @operation("issuers/import/cert", update=Bundle)
    @hints(title="Import certificates")
    async def import_certificates(self, ctx: Context, body: Bundle) -> Step:
        """Import certificates of authorities, without keys."""
        return await _import(ctx, body.pem_bundle, "pem_bundle", accepts_keys=False)

    @operation("intermediate/set-signed", update=SetSigned)
    @hints(title="Import a signed intermediate")
    async def set_signed(self, ctx: Context, body: SetSigned) -> Step:
        """Import the certificate for a signing request of this mount."""
        return await _import(ctx, body.certificate, "certificate", accepts_keys=False)


def read_bundle(text: str, field: str) -> tuple[list[Certificate], list[PrivateKey]]:
    """Return the certificates and keys in a bundle. Other objects, such as EC PARAMETERS, are skipped."""
    objects = pem_objects(text, field, BUNDLE_CHARACTERS_MAX)
    if len(objects) > BUNDLE_OBJECTS_MAX:
        raise InvalidRequest(f"a bundle has at most {BUNDLE_OBJECTS_MAX} certificates and keys")
    certificates = [load_certificate(block) for label, block in objects if label.endswith("CERTIFICATE")]
    keys = [load_private_key(block) for label, block in objects if label.endswith("PRIVATE KEY")]
    if not certificates and not keys:
        raise InvalidRequest(f"{field} contains no certificate or key in PEM form; to send a file, write {field}=@FILE")
    for key in keys:  # A role that allows any type leaves only the general rule: no weak RSA keys.
        check_key(Role(key_type="any"), kind_of(key.public_key()))
    return certificates, keys


async def _import(ctx: Context, text: str, field: str, *, accepts_keys: bool) -> Step:
    certificates, private_keys = await ctx.in_thread(lambda: read_bundle(text, field))
    if private_keys and not accepts_keys:
        raise InvalidRequest(
            "private keys found in the PEM bundle but not allowed by the path; use issuers/import/bundle"
        )
    for certificate in certificates:
        if not is_authority(certificate):
            raise InvalidRequest(f"Refusing to import non-CA certificate: {certificate.subject.rfc4514_string()}")

    def store(step: MountContext) -> Response:
        return _store(step, certificates, private_keys)

    return store


def _store(ctx: MountContext, certificates: Sequence[Certificate], private_keys: Sequence[PrivateKey]) -> Response:
    """Add the keys and certificates to the mount's catalog of issuers and keys, in one step."""
    catalog = editable_catalog(ctx.storage)
    # Both lists have pairs: the object in the catalog, and whether it is new. One that the mount already has is not added.
    keys = [catalog.add_key(ctx, key) for key in private_keys]
    issuers = [catalog.add_issuer(new_uuid(ctx.random), certificate) for certificate in certificates]
    new_issuers = [issuer for issuer, is_new in issuers if is_new]
    _apply_revocations(ctx, new_issuers)
    _update_default(ctx, catalog, new_issuers)
    catalog.save(ctx)
    for issuer in new_issuers:
        issuer.emit(ctx, "pki/issuer-create")
    # CRLs are refreshed for each issuer whose key is new, or is also the key of a new issuer.
    key_ids = {key.id for key, is_new in keys if is_new}
    key_ids.update(issuer.key_id for issuer in new_issuers if issuer.key_id)
    crl.refresh(ctx, [issuer.authority for issuer in catalog.issuers.values() if issuer.key_id in key_ids])
    mapping = {issuer.id: issuer.key_id for issuer, _ in issuers}
    return Response({"mapping": mapping, **_ids(issuers, "issuers"), **_ids(keys, "keys")})


def _apply_revocations(ctx: Context, new: Sequence[Issuer]) -> None:
    """Mark the new issuers whose certificates this mount has revoked earlier, and forbid them to issue."""
    for issuer in new:
        revocation = REVOCATIONS.get(ctx.storage, issuer.certificate.serial_number)
        # Another CA may use the same serial number, so the revocation must be from the one that has signed this issuer.
        if revocation is not None and revocation.authority == issuer.parent:
            issuer.revoked_ns = revocation.revoked_ns
            issuer.settings.usage.remove(ISSUING)


def _update_default(ctx: Context, catalog: Catalog, new: Sequence[Issuer]) -> None:
    """With `default_follows_latest_issuer`, make a new issuer the default if it is the only new one that can issue."""
    able = [issuer for issuer in new if issuer.can(ISSUING)]
    if catalog.default_follows_latest_issuer and len(able) == 1:
        catalog.default_issuer = able[0].id
    elif catalog.default_follows_latest_issuer and able:
        ctx.warn("the default issuer is unchanged, because several of the new issuers have a key")


def _ids(added: Sequence[tuple[Issuer | Key, bool]], kind: str) -> dict[str, list[str] | None]:
    """Return the response's fields with the ids of new and of known objects. An empty list is sent as null."""
    imported = [each.id for each, is_new in added if is_new]
    existing = [each.id for each, is_new in added if not is_new]
    return {f"imported_{kind}": imported or None, f"existing_{kind}": existing or None}
