"""*Leaf* certificates, those for servers, clients and people: from a request and a role to a checked draft, and into storage.

A *draft* is a certificate that has passed all checks, and lacks only its public key and signature (`drafts.py`).
`operations/issuing.py` gets one from `draft_leaf` or `draft_verbatim`, signs it, and passes the certificate to `keep`.

The names come from the request's fields, or from a certificate signing request (CSR). The role chooses between the two,
separately for the common name and for the subject alternative names (SANs).
"""

from cryptography import x509
from cryptography.x509.oid import NameOID

from conclave.engines.pki.encoding.extensions import find
from conclave.engines.pki.encoding.fields import CertificateFields
from conclave.engines.pki.encoding.formats import SigningRequest
from conclave.engines.pki.encoding.names import Names, attribute_of, attributes_of, names_in
from conclave.engines.pki.issuance.drafts import Draft, Issued, copied_extensions, new_draft
from conclave.engines.pki.issuance.roles import Role
from conclave.engines.pki.issuance.rules import NameRules, check_key
from conclave.engines.pki.issuance.validity import validity
from conclave.engines.pki.store.catalog import Catalog, Issuer
from conclave.engines.pki.store.inventory import emit_certificate
from conclave.sdk import Context, InvalidRequest, MountContext


def draft_leaf(
    ctx: MountContext,
    issuer: Issuer,
    role: Role,
    fields: CertificateFields,
    csr: SigningRequest | None = None,
) -> Draft:
    """Return the draft of a certificate under a role.

    Args:
        ctx: of the request.
        issuer: from `Catalog.signer`.
        role: decides everything but the names and the lifetime.
        fields: the requested names and lifetime.
        csr: from `parse_csr` or `check_csr`; None if the mount generates the key. The role must allow its kind of key. Only
            its names go into the draft.

    Raises:
        InvalidRequest: the role or the issuer does not allow the request.
    """
    if csr is None:
        names = names_in(fields)
        names.add_fields(fields, ctx.warn)
    else:
        check_key(role, csr.kind)
        names = _names_with_csr(ctx, role, fields, csr)
    if role.require_cn and not names.common_name:
        raise InvalidRequest(
            'the common_name field is required, or must be provided in a CSR with "use_csr_common_name" set to true, '
            'unless "require_cn" is set to false'
        )
    sans_source = "CSR" if csr is not None and role.use_csr_sans else "the API"  # for error messages
    NameRules(ctx, role).check(names, sans_source)
    subject = names.subject(role.fixed_subject)
    extensions = role.fixed_extensions + names.alternatives(subject)
    return new_draft(ctx, issuer, role, subject, validity(ctx, role, fields, issuer), extensions)


def draft_verbatim(ctx: Context, issuer: Issuer, role: Role, fields: CertificateFields, csr: SigningRequest) -> Draft:
    """Return a draft with the subject and the extensions of a signing request. It never becomes a CA certificate."""
    check_key(role, csr.kind)
    constraints = find(csr, x509.BasicConstraints)
    if constraints is not None and constraints.ca:
        ctx.warn("the CSR requests a CA certificate, which only sign-intermediate issues; this was ignored")
    copied = [each for each in copied_extensions(csr) if each.oid != x509.BasicConstraints.oid]
    return new_draft(
        ctx, issuer, role, csr.subject, validity(ctx, role, fields, issuer), role.fixed_extensions + copied
    )


def keep(
    ctx: Context, catalog: Catalog, issuer: Issuer, role: Role, certificate: Issued, *, has_key: bool = False
) -> list[Issuer]:
    """Store a new certificate, unless the role says `no_store`; emit its event, and return its issuer's chain.

    Args:
        catalog: the mount's issuers, as of this step.
        issuer: the one that has signed. Other requests may have run since, so it is looked up again in `catalog`.
        has_key: whether the mount has generated the certificate's key. That selects the type of the event.

    Raises:
        InvalidRequest: the issuer was deleted or revoked while the certificate was being signed.
    """
    issuer = catalog.signer(issuer.id)
    if not role.no_store:
        certificate.store(ctx, issuer.authority)
    emit_certificate(ctx, "pki/issue" if has_key else "pki/sign", certificate.serial, certificate.not_after)
    return catalog.chain(issuer)


def taken_from_csr(role: Role, csr: SigningRequest) -> list[str]:
    """Return the fields of a request that a role replaces with the names in the signing request."""
    replaced: list[str] = []
    if role.use_csr_common_name and attribute_of(csr.subject, NameOID.COMMON_NAME):
        replaced.append("common_name")
    if role.use_csr_sans:
        replaced += ["alt_names", "ip_sans", "uri_sans"]
    return replaced


def _names_with_csr(ctx: Context, role: Role, fields: CertificateFields, csr: SigningRequest) -> Names:
    """Combine the names in a CSR with those in the request's fields, as the role says, and warn of ignored fields."""
    subject = attributes_of(csr.subject)  # An attribute can have several values. Of a common name, the last one counts.
    common_name = subject.get(NameOID.COMMON_NAME, [""])[-1] if role.use_csr_common_name else ""
    if common_name and fields.common_name not in ("", common_name):
        ctx.warn('the common_name field was provided but the role is set with "use_csr_common_name" set to true')
    names = names_in(fields, common_name)
    # This is the attribute of the subject, not the certificate's serial number. With "json", only the field can set it.
    if not names.serial_number and role.serial_number_source != "json":
        names.serial_number = subject.get(NameOID.SERIAL_NUMBER, [""])[-1]
    names.user_ids = names.user_ids or subject.get(NameOID.USER_ID, [])
    if not role.use_csr_sans:
        names.add_fields(fields, ctx.warn)
        return names
    names.add_csr(csr, ctx.warn)
    for field in ("alt_names", "ip_sans", "uri_sans"):
        if getattr(fields, field):
            ctx.warn(f'the {field} field was provided but the role is set with "use_csr_sans" set to true')
    return names
