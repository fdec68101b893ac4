"""The operations on existing issuers: list, read, change, revoke and delete.

An *issuer* is a CA certificate with its settings. A mount's issuers are all in one record, the *catalog*
(`store/catalog.py`). A write changes an `editable_catalog` in place, and then saves it. Issuers with the same subject and
key form one *authority*, which has one CRL. An issuer's `parent` is the authority that has signed it, or empty if that is
unknown.
"""

from collections.abc import Sequence
from typing import Any, Final

from msgspec import structs

from conclave.engines.pki.encoding.algorithms import SCHEMES
from conclave.engines.pki.encoding.fields import merged
from conclave.engines.pki.encoding.formats import serial_text
from conclave.engines.pki.operations.revocation import OVERDUE, earlier_revocation, record_revocation, revocation_times
from conclave.engines.pki.store import crl
from conclave.engines.pki.store.catalog import (
    CRL_SIGNING,
    ISSUING,
    READ_ONLY,
    USAGES,
    Catalog,
    Issuer,
    IssuerSettings,
    catalog_of,
    check_name,
    editable_catalog,
)
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Operation,
    Page,
    Response,
    hints,
    list_details,
    operation,
)
from conclave.sdk.fields.restrictions import values_of, with_restrictions

BEHAVIORS: Final = ("err", "truncate", "permit", "always_enforce_err")
"""The values of `leaf_not_after_behavior`, in the order of their numbers in Vault."""


class IssuerOperations(Engine):
    @operation("issuers", list=Page, authenticated=False)
    def list_issuers(self, ctx: Context, body: Page) -> Response:
        """List the issuers, with their names."""
        catalog = catalog_of(ctx.storage)
        details = {
            issuer.id: {
                "issuer_name": issuer.name,
                "is_default": issuer.id == catalog.default_issuer,
                "key_id": issuer.key_id,
                "serial_number": serial_text(issuer.certificate.serial_number),
            }
            for issuer in catalog.issuers.values()
        }
        return list_details(dict(sorted(details.items())), body)

    @operation("issuer/{issuer_ref}", read=True)
    def read_issuer(self, ctx: Context, issuer_ref: str) -> Response:
        """Return an issuer with its chain and settings. `{issuer_ref}` is an id, a name or `default`."""
        catalog = catalog_of(ctx.storage)
        issuer = catalog.issuer(issuer_ref)
        data = structs.asdict(issuer.settings) | public_data(catalog, issuer)
        data |= {
            "key_id": issuer.key_id,
            "usage": ",".join(issuer.settings.usage),
            "manual_chain": issuer.settings.manual_chain or None,
            "revoked": bool(issuer.revoked_ns),
        }
        if catalog.external_ref(issuer):  # Its key is in an HSM or on another server.
            data["crl_overdue"] = crl.is_overdue(ctx, issuer.authority)
        if issuer.revoked_ns:
            data |= revocation_times(issuer.revoked_ns)
        return Response(data)

    @operation("issuer/{issuer_ref}", update=IssuerSettings)
    @hints(creates=False)
    def write_issuer(self, ctx: MountContext, issuer_ref: str, body: IssuerSettings) -> Response:
        """Replace the settings of an issuer; omitted fields, including its name, get their defaults, except restrictions."""
        catalog = editable_catalog(ctx.storage)
        issuer = catalog.issuer(issuer_ref)
        if ctx.request.operation is not Operation.PATCH:  # `patch_issuer` has already filled in all omitted fields.
            body = with_restrictions(ctx, body, _restrictions(issuer.settings))
        check_name(catalog.issuers, "issuer", body.issuer_name, issuer.id)
        body.check(has_templates=body.enable_aia_url_templating)
        if body.leaf_not_after_behavior not in BEHAVIORS:
            raise InvalidRequest(f"leaf_not_after_behavior must be one of {', '.join(BEHAVIORS)}")
        issuer.settings = structs.replace(
            body,
            usage=_usage(issuer, body.usage),
            manual_chain=_manual_chain(catalog, issuer, body.manual_chain),
            revocation_signature_algorithm=_algorithm(issuer, body.revocation_signature_algorithm),
        )
        catalog.save(ctx)
        issuer.emit(ctx, "pki/issuer-update")
        crl.refresh(ctx, [issuer.authority])
        return self.read_issuer(ctx, issuer.id)

    @operation("issuer/{issuer_ref}", patch=IssuerSettings)
    def patch_issuer(self, ctx: MountContext, issuer_ref: str, body: IssuerSettings) -> Response:
        """Change some settings of an issuer."""
        current = catalog_of(ctx.storage).issuer(issuer_ref).settings
        return self.write_issuer(ctx, issuer_ref, merged(ctx, current, body))

    @operation("issuer/{issuer_ref}", delete=True)
    def delete_issuer(self, ctx: MountContext, issuer_ref: str) -> Response:
        """Delete an issuer; its key and its certificates stay."""
        catalog = editable_catalog(ctx.storage)
        issuer = catalog.find_issuer(issuer_ref)
        if issuer is not None:
            if issuer.id == catalog.default_issuer:
                ctx.warn("the default issuer was deleted; choose another one with config/issuers")
            remove_issuers(ctx, catalog, [issuer])
        return Response()

    @operation("issuer/{issuer_ref}/revoke", update=True)
    @hints(destroys="Clients that check revocation reject the issuer and all its certificates.")
    def revoke_issuer(self, ctx: MountContext, issuer_ref: str) -> Response:
        """Revoke an issuer: it issues no more certificates, and appears on its parent's CRL in this mount."""
        catalog = editable_catalog(ctx.storage)
        issuer = catalog.issuer(issuer_ref)
        if not issuer.revoked_ns:
            issuer.revoked_ns = ctx.wall_ns
            issuer.settings.usage = [usage for usage in issuer.settings.usage if usage != ISSUING]
            catalog.save(ctx)
            issuer.emit(ctx, "pki/issuer-revoke")
            serial = issuer.certificate.serial_number
            if issuer.parent and earlier_revocation(ctx, serial, issuer.parent) is None:
                record_revocation(ctx, serial, issuer.not_after, issuer.parent)
                crl.refresh(ctx, [issuer.parent])
        parent_crl_signer = catalog.representative(issuer.parent, CRL_SIGNING)
        if parent_crl_signer is None:
            ctx.warn("this mount does not sign the CRL of the issuer's parent; revoke the issuer there as well")
        elif crl.external_ref(ctx, issuer.parent) and crl.is_overdue(ctx, issuer.parent):
            ctx.warn(OVERDUE)
        if issuer.id == catalog.default_issuer:
            ctx.warn("the default issuer is revoked; choose another one with config/issuers")
        return self.read_issuer(ctx, issuer.id)

    @operation("root", delete=True, sudo=True)
    @hints(title="Delete all issuers and keys", destroys="All issuers and their private keys are lost.", wipes=True)
    def delete_root(self, ctx: MountContext) -> Response:
        """Delete all issuers and all keys."""
        catalog = editable_catalog(ctx.storage)
        for key_id in list(catalog.keys):
            catalog.remove_key(ctx.storage, key_id)
        remove_issuers(ctx, catalog, list(catalog.issuers.values()))
        return Response(warnings=["all issuers and keys were deleted; issuer/NAME and key/NAME delete single ones"])


def remove_issuers(ctx: MountContext, catalog: Catalog, issuers: Sequence[Issuer]) -> None:
    """Remove issuers from an editable catalog, and save it."""
    for issuer in issuers:
        del catalog.issuers[issuer.id]
        issuer.emit(ctx, "pki/issuer-delete")
    for other in catalog.issuers.values():
        other.settings.manual_chain = [each for each in other.settings.manual_chain if each in catalog.issuers]
    if catalog.default_issuer not in catalog.issuers:
        catalog.default_issuer = ""
    catalog.save(ctx)
    crl.refresh(ctx, [issuer.authority for issuer in issuers])


def public_data(catalog: Catalog, issuer: Issuer) -> dict[str, Any]:
    """Return the fields of an issuer that need no token."""
    return {
        "issuer_id": issuer.id,
        "issuer_name": issuer.name,
        "certificate": issuer.pem + "\n",
        "ca_chain": [each.pem + "\n" for each in catalog.chain(issuer)],
    }


def _restrictions(stored: IssuerSettings) -> dict[str, Any]:
    """Return the stored settings that a write keeps if it omits them, because their defaults could allow more.

    For example, the default of `usage` would let a retired issuer sign again.
    """
    names = ["usage"]
    if stored.leaf_not_after_behavior == "always_enforce_err":
        names.append("leaf_not_after_behavior")
    return values_of(stored, names)


def _usage(issuer: Issuer, names: Sequence[str]) -> list[str]:
    wanted = {READ_ONLY, *(name.strip().lower() for name in names)}
    if unknown := wanted.difference(USAGES):
        raise InvalidRequest(f"unknown name for usage: {min(unknown)}; valid values are {', '.join(USAGES)}")
    if ISSUING in wanted and issuer.revoked_ns:
        raise InvalidRequest(f"This issuer was revoked; its usage cannot include {ISSUING}")
    if CRL_SIGNING in wanted and not issuer.is_fit_for_crls:
        raise InvalidRequest(
            f"This issuer's certificate lacks the key usage CRLSign; its usage cannot include {CRL_SIGNING}"
        )
    return sorted(wanted)


def _manual_chain(catalog: Catalog, issuer: Issuer, references: Sequence[str]) -> list[str]:
    ids = [issuer.id if reference == "self" else catalog.issuer(reference).id for reference in references]
    if ids and ids[0] != issuer.id:
        raise InvalidRequest("expected first cert in chain to be a self-reference: start manual_chain with self")
    return list(dict.fromkeys(ids))


def _algorithm(issuer: Issuer, name: str) -> str:
    """Return the proper spelling of a signature algorithm that fits the issuer's key; empty if none is named."""
    fitting = {each.lower(): each for each, scheme in SCHEMES.items() if scheme.fits(issuer.kind)}
    if name and name.lower() not in fitting:
        raise InvalidRequest(
            f"revocation_signature_algorithm must be one of {', '.join(fitting.values())} for this key"
        )
    return fitting.get(name.lower(), "")
