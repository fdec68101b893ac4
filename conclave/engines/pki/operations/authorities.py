"""The operations that create authorities: roots, signing requests of intermediates, and their certificates.

Generating a key and signing can take long, in a thread or in an external system. So each handler is a coroutine that first
signs a certificate or CSR, and then returns a `Step`: a function that stores the result atomically. Other requests run in
between, so the step reads the *catalog* again, which has the mount's issuers and keys (`store/catalog.py`).

An *issuer* is one CA certificate in the catalog. Issuers with the same subject and key form one *authority*, with one CRL.
"""

from typing import Annotated, Any

from cryptography import x509
from cryptography.x509.oid import NameOID
from msgspec import Meta, Struct

from conclave.engines.pki.encoding import der, extensions
from conclave.engines.pki.encoding.algorithms import SCHEMES, kind_of, scheme_for, supported
from conclave.engines.pki.encoding.extensions import Extension, extension
from conclave.engines.pki.encoding.fields import KEYSTORE_FORMATS, IssuerRef
from conclave.engines.pki.encoding.formats import (
    SigningRequest,
    expiry_of,
    first_object,
    load_certificate,
    parse_csr,
    written_der,
)
from conclave.engines.pki.encoding.names import attribute_of
from conclave.engines.pki.encoding.signing import signature
from conclave.engines.pki.issuance.authority_fields import GenerateCsr, GenerateRoot, SignIntermediate
from conclave.engines.pki.issuance.drafts import (
    SUBJECT_FIELD,
    Draft,
    add_keystore,
    add_private_key,
    certificate_data,
    copied_extensions,
    new_draft,
    serial_for,
)
from conclave.engines.pki.issuance.leaves import keep
from conclave.engines.pki.issuance.roles import Role
from conclave.engines.pki.issuance.rules import check_key
from conclave.engines.pki.issuance.validity import validity
from conclave.engines.pki.operations.keys import add_key, requested_key
from conclave.engines.pki.store import crl
from conclave.engines.pki.store.catalog import (
    DEFAULT,
    Issuer,
    IssuerSettings,
    catalog_of,
    check_name,
    editable_catalog,
    locations_of,
)
from conclave.engines.pki.store.inventory import emit_certificate
from conclave.sdk import (
    MULTILINE,
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Response,
    Step,
    hints,
    in_path,
    operation,
)
from conclave.sdk.crypto import new_uuid
from conclave.sdk.x509 import Certificate


class SignSelfIssued(Struct):
    certificate: Annotated[
        str, Meta(description="Required. The self-issued certificate of an authority, in PEM form."), MULTILINE
    ] = ""
    issuer_ref: Annotated[IssuerRef, in_path("issuer_ref")] = DEFAULT
    require_matching_certificate_algorithms: Annotated[
        bool, Meta(description="Reject the certificate if its key type differs from the issuer's.")
    ] = False


class AuthorityOperations(Engine):
    """The operations that create roots and intermediates."""

    @operation("issuers/generate/root/{exported}", update=GenerateRoot)
    @operation("root/generate/{exported}", update=GenerateRoot)
    @hints(title="Generate a root")
    async def generate_root(self, ctx: MountContext, exported: str, body: GenerateRoot) -> Step:
        """Create a root. `{exported}` is `internal`, `exported` (returns the key), `existing` or `kms` (external key)."""
        check_name(catalog_of(ctx.storage).issuers, "issuer", body.issuer_name)
        issuer_id = new_uuid(ctx.random)
        draft = await _draft_root(ctx, issuer_id, exported, body)
        private = draft.signing_key
        certificate = await draft.sign(ctx, private.public_key())

        def store(step: MountContext) -> Response:
            catalog = editable_catalog(step.storage)
            key, _ = add_key(step, catalog, private, body.key_name)
            issuer, _ = catalog.add_issuer(issuer_id, Certificate(certificate.der), body.issuer_name)
            # CRLs are signed with the same algorithm as the root itself.
            issuer.settings.revocation_signature_algorithm = next(
                name for name in SCHEMES if SCHEMES[name] == draft.scheme
            )
            if catalog.default_follows_latest_issuer:
                catalog.default_issuer = issuer.id
            catalog.save(step)
            issuer.emit(step, "pki/issuer-create")
            certificate.store(step, issuer.authority)
            # The new root needs a CRL. So does any earlier issuer that was imported without this key, and can sign now.
            crl.refresh(step, [each.authority for each in catalog.issuers.values() if each.key_id == key.id])
            data = certificate_data(certificate, issuer, [], body.format)
            data |= {"issuer_id": issuer.id, "issuer_name": issuer.name, "key_id": key.id, "key_name": key.name}
            if exported == "exported":
                add_private_key(data, private, body)
            add_keystore(step, data, body)
            return Response(data)

        return store

    @operation("root/rotate/{exported}", update=GenerateRoot)
    @hints(title="Generate the next root", destroys="")
    async def rotate_root(self, ctx: MountContext, exported: str, body: GenerateRoot) -> Step:
        """Create another root like `root/generate`, named `next` by default; `root/replace` makes it the default."""
        if not body.issuer_name and catalog_of(ctx.storage).find_issuer("next") is None:
            body.issuer_name = "next"
        return await self.generate_root(ctx, exported, body)

    @operation("intermediate/cross-sign", update=GenerateCsr)
    @operation("issuers/generate/intermediate/{exported}", update=GenerateCsr)
    @operation("intermediate/generate/{exported}", update=GenerateCsr)
    @hints(title="Generate an intermediate's CSR")
    async def generate_csr(self, ctx: MountContext, body: GenerateCsr, exported: str = "existing") -> Step:
        """Create an intermediate's CSR. `{exported}` is as for `root/generate`; `cross-sign` uses an existing key."""
        if body.format in KEYSTORE_FORMATS:
            raise InvalidRequest(f"a signing request has no certificate for the format {body.format}")
        subject, own_extensions = body.identity(ctx)
        own_extensions += extensions.key_usage(body.key_usage)
        if body.add_basic_constraints:
            own_extensions.append(extension(x509.BasicConstraints(ca=True, path_length=None), is_critical=True))
        private = await requested_key(ctx, exported, body)
        scheme = scheme_for(kind_of(private.public_key()), body.signature_bits, body.use_pss)
        content = der.request_content(
            subject, private.public_key(), extensions.for_key(own_extensions, private.public_key())
        )
        csr = der.signed(content, scheme, await signature(ctx, private, scheme, content))

        def store(step: MountContext) -> Response:
            catalog = editable_catalog(step.storage)
            key, is_new = add_key(step, catalog, private, body.key_name)
            catalog.save(step)
            if is_new:  # An external key may be the missing key of an imported issuer, which can now sign its CRL.
                crl.refresh(step, [each.authority for each in catalog.issuers.values() if each.key_id == key.id])
            data: dict[str, Any] = {
                "csr": written_der(csr, body.format, "CERTIFICATE REQUEST"),
                "key_id": key.id,
            }
            if exported == "exported":
                add_private_key(data, private, body, bundle="csr")
            return Response(data, warnings=extensions.usage_warnings(body.key_usage, []))

        return store

    @operation("issuer/{issuer_ref}/sign-intermediate", update=SignIntermediate)
    @operation("root/sign-intermediate", update=SignIntermediate)
    @hints(title="Sign an intermediate")
    async def sign_intermediate(self, ctx: MountContext, body: SignIntermediate, issuer_ref: str = "") -> Step:
        """Issue the certificate of an intermediate authority."""
        body.check_formats()
        issuer = catalog_of(ctx.storage).signer(issuer_ref or body.issuer_ref or DEFAULT)
        csr = parse_csr(body.csr)
        role = body.as_role()
        check_key(role, csr.kind)
        subject, own_extensions = _intermediate_content(ctx, issuer, body, csr)
        # An intermediate may outlive its issuer, unless the request asks for the issuer's own rule, which "" selects.
        # An issuer's rule `always_enforce_err` applies in any case.
        behavior = "" if body.enforce_leaf_not_after_behavior else "permit"
        period = validity(ctx, role, body, issuer, behavior)
        _, not_after = period
        if not_after > issuer.not_after:
            ctx.warn("this certificate expires after its issuer; clients will reject it once the issuer has expired")
        draft = new_draft(ctx, issuer, role, subject, period, own_extensions)
        certificate = await draft.sign(ctx, csr.key)

        def store(step: Context) -> Response:
            chain = keep(step, catalog_of(step.storage), issuer, role, certificate)
            data = certificate_data(certificate, issuer, chain, body.format)
            add_keystore(step, data, body)
            return Response(data | {"ca_chain": [written_der(certificate.der, body.format), *data["ca_chain"]]})

        return store

    @operation("issuer/{issuer_ref}/sign-self-issued", update=SignSelfIssued)
    @operation("root/sign-self-issued", update=SignSelfIssued, sudo=True)
    @hints(title="Sign a self-issued certificate")
    async def sign_self_issued(self, ctx: MountContext, body: SignSelfIssued, issuer_ref: str = "") -> Step:
        """Cross-sign another root, keeping its serial number, validity and extensions."""
        given = load_certificate(first_object(body.certificate, "certificate", "CERTIFICATE"))
        issuer = catalog_of(ctx.storage).signer(issuer_ref or body.issuer_ref or DEFAULT)
        key = supported(given.public_key())
        if not extensions.is_authority(given):
            raise InvalidRequest("given certificate is not a CA certificate")
        if given.subject != given.issuer:
            raise InvalidRequest("given certificate is not self-issued")
        if body.require_matching_certificate_algorithms and kind_of(key).type != issuer.kind.type:
            raise InvalidRequest("the issuer's public key algorithm does not match that of the given certificate")
        period = int(given.not_valid_before_utc.timestamp()), expiry_of(given)
        draft = new_draft(ctx, issuer, Role(), given.subject, period, list(given.extensions))
        draft.serial = given.serial_number
        if not given.is_strict:  # The library may be unable to write this subject, so its original bytes are kept.
            draft.exact_names[SUBJECT_FIELD] = given.subject_der
        certificate = await draft.sign(ctx, key)

        def respond(step: Context) -> Response:
            catalog_of(step.storage).signer(issuer.id)  # This raises if the issuer was deleted or revoked meanwhile.
            emit_certificate(step, "pki/sign", certificate.serial, certificate.not_after)
            return Response({"certificate": written_der(certificate.der), "issuing_ca": issuer.pem})

        return respond


async def _draft_root(ctx: MountContext, issuer_id: str, exported: str, body: GenerateRoot) -> Draft:
    subject, own_extensions = body.identity(ctx)
    _check_subject(subject)
    own_extensions += body.ca_extensions(ctx, body.max_path_length)
    try:
        own_extensions += extensions.locations(locations_of(ctx.storage, issuer_id, IssuerSettings()))
    except InvalidRequest as error:
        ctx.warn(f"the root contains no URLs: {error}")
    period = validity(ctx, body.as_role(), body, issuer=None)
    _, not_after = period
    key = await requested_key(ctx, exported, body)
    own_extensions.append(extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(key.public_key())))
    scheme = scheme_for(kind_of(key.public_key()), body.signature_bits, body.use_pss)
    return Draft(
        serial=serial_for(ctx, not_after),
        subject=subject,
        validity=period,
        extensions=own_extensions,
        issuer_name=subject,
        signing_key=key,
        scheme=scheme,
    )


def _intermediate_content(
    ctx: Context, issuer: Issuer, body: SignIntermediate, csr: SigningRequest
) -> tuple[x509.Name, list[Extension]]:
    usages: list[str] = []
    if body.use_csr_values:
        subject = csr.subject
        own_extensions = copied_extensions(csr)
        usages = extensions.key_usages_of(csr)
    else:
        name_from_csr = "" if body.common_name else attribute_of(csr.subject, NameOID.COMMON_NAME)
        subject, own_extensions = body.identity(ctx, name_from_csr)
    _check_subject(subject)
    own_extensions += body.ca_extensions(ctx, _path_length(ctx, issuer, body.max_path_length), usages)
    if body.skid:
        try:
            own_extensions.append(extension(x509.SubjectKeyIdentifier(bytes.fromhex(body.skid.replace(":", "")))))
        except ValueError:
            raise InvalidRequest("cannot parse requested SKID value as hex") from None
    return subject, own_extensions


def _path_length(ctx: Context, issuer: Issuer, wanted: int) -> int:
    """Return how many levels of authorities may follow a new intermediate; -1, also as `wanted`, means no limit."""
    constraints = extensions.find(issuer.certificate, x509.BasicConstraints)
    if constraints is None or constraints.path_length is None:
        return wanted
    longest = constraints.path_length - 1  # The new intermediate itself takes one place in the issuer's path.
    if longest < 0:
        raise InvalidRequest(
            "signing certificate has a max path length of zero, and cannot issue further CA certificates"
        )
    if wanted > longest:
        ctx.warn(f"max_path_length was reduced to {longest}, the most that the issuer allows")
    return wanted if 0 <= wanted <= longest else longest


def _check_subject(subject: x509.Name) -> None:
    if not subject.rdns:  # RFC 5280, section 4.1.2.6
        raise InvalidRequest("the common_name field is required: an authority must have a subject")
