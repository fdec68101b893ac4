"""The operations `issue`, `sign` and `sign-verbatim`.

Each handler checks the request, and builds a *draft*: a certificate without its public key and signature (`issuance/`). It
then signs the draft in one of three ways, and `_Issuance.respond` stores and returns the certificate:

* At once, so that the request is one atomic step, which a worker or a standby can prepare. The issuer's key must have at most
  `AT_ONCE_BITS_MAX` bits, and a key that `issue` generates must be of a *quick* kind, such as P-256 or Ed25519.
* In a thread, with larger keys.
* By a call to the HSM or server that holds the issuer's key, if that is an *external* key. Only the leader makes such calls.

In the last two cases, the handler returns a coroutine, whose result is the request's last step.
"""

from collections.abc import Callable, Coroutine, Iterable
from typing import Annotated, Any, Final, override

from msgspec import Meta, Struct, field, structs

from conclave.engines.pki.encoding import fields
from conclave.engines.pki.encoding.algorithms import KEY_TYPES, KeyKind, PublicKey, key_kind
from conclave.engines.pki.encoding.extensions import LEAF_USAGES, usage_warnings
from conclave.engines.pki.encoding.formats import SigningRequest, parse_csr
from conclave.engines.pki.encoding.new_keys import KeySpec, NewKey, new_keys
from conclave.engines.pki.issuance.drafts import Draft, Issued, add_keystore, add_written_key, certificate_data
from conclave.engines.pki.issuance.leaves import draft_leaf, draft_verbatim, keep, taken_from_csr
from conclave.engines.pki.issuance.roles import REPORTED_ROLES, Role, role_of
from conclave.engines.pki.operations.revocation import LeasedCertificate
from conclave.engines.pki.store.catalog import Catalog, Issuer, catalog_of
from conclave.sdk import (
    HIDDEN,
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Response,
    Step,
    common,
    in_path,
    one_of,
    operation,
    refers_to,
)
from conclave.sdk.engine import Match
from conclave.sdk.formats import NANOSECONDS

type Result = Response | Coroutine[Any, Any, Step]
AT_ONCE_BITS_MAX: Final = 4096
"""A larger RSA key signs in a thread."""
_NAME_FIELDS: Final = ("common_name", "alt_names", "ip_sans", "uri_sans", "other_sans", "serial_number", "user_ids")


class LeafFields(fields.CertificateFields):
    """The fields of all three operations."""

    remove_roots_from_chain: Annotated[bool, Meta(description="Omit self-signed issuers from `ca_chain`.")] = False
    issuer_ref: Annotated[
        fields.String,
        Meta(
            description="Ignored by `issue` and `sign`: the path or the role chooses the issuer. If neither does, "
            "`sign-verbatim` uses this issuer; the mount's default issuer by default."
        ),
        refers_to("issuers", also=("default",), name_key="issuer_name"),
        in_path("issuer_ref"),
    ] = ""
    cert_metadata: Annotated[str, Meta(description="Must be empty: certificates have no metadata."), HIDDEN] = ""


@common("common_name", "alt_names", "ip_sans", "ttl")
class Issue(LeafFields):
    key_type: Annotated[
        str,
        Meta(description="Required if the role's key type is `any`, else ignored: `rsa`, `ec`, `ed25519` or `mldsa`."),
        one_of(*KEY_TYPES),
    ] = ""
    key_bits: fields.KeyBits = 0


@common("csr", "common_name", "alt_names", "ttl")
class Sign(LeafFields):
    csr: fields.Csr = ""


@common("csr", "ttl")
class SignVerbatim(Sign):
    """The fields of `sign-verbatim`. Usages in the CSR override those given here."""

    role: Annotated[
        fields.String,
        Meta(description="A role that supplies the issuer, the lifetimes, `generate_lease` and `no_store`."),
        refers_to("roles"),
        in_path("role"),
    ] = ""
    key_usage: fields.KeyUsages = field(default_factory=lambda: list(LEAF_USAGES))
    ext_key_usage: fields.Purposes = []
    ext_key_usage_oids: fields.PurposeOids = []
    signature_bits: fields.SignatureBits = 0
    use_pss: fields.UsePss = False
    basic_constraints_valid_for_non_ca: fields.MarksLeaf = False


class IssuingOperations(Engine):
    """The operations that create leaf certificates."""

    # Names of handlers. `costly` ones get a queue of their own on the leader, so that they do not delay reads
    # (`core/request/pacing.py`). `preparable` ones may run in a worker or on a standby.
    costly = frozenset({"issue", "sign", "sign_verbatim"})
    preparable = costly

    @override
    def unused_fields(self, ctx: Context, route: Match, body: Any) -> Iterable[str]:
        # Tell the approvers of a request which of its fields have no effect, because the CSR supplies their values. This is
        # called for all writes of the engine. `use_csr_values` is a field of `sign-intermediate`.
        if isinstance(body, SignVerbatim) or getattr(body, "use_csr_values", False):
            yield from _NAME_FIELDS
        elif isinstance(body, Sign):
            yield from taken_from_csr(role_of(ctx.storage, route.arguments["role"]), parse_csr(body.csr))

    @operation("issuer/{issuer_ref}/issue/{role}", update=Issue)
    @operation("issue/{role}", update=Issue)
    def issue(self, ctx: MountContext, role: str, body: Issue, issuer_ref: str = "") -> Result:
        """Generate a private key and its certificate under a role; the key is not stored."""
        rules = _used_role(ctx, role)
        body.check_formats()
        catalog = catalog_of(ctx.storage)
        issuer = _issuer_for(ctx, catalog, issuer_ref or rules.issuer_ref, body)
        kind = _kind_to_generate(ctx, rules, body)
        draft = draft_leaf(ctx, issuer, rules, body)
        issuance = _Issuance(issuer, rules, body)
        wanted = KeySpec(kind, body.format, body.private_key_format)
        if catalog.external_ref(issuer):
            return issuance.with_new_key(ctx, draft, wanted)
        if kind.is_quick and _signs_at_once(issuer):
            key = issuer.spare_keys.take(wanted, ctx.now_ns)  # Quick keys are generated in batches.
            return issuance.respond(ctx, catalog, draft.sign_at_once(key.public, key.identifier), key)

        def generate_and_sign() -> Step:
            (key,) = new_keys(wanted, 1)
            return issuance.last_step(draft.sign_at_once(key.public, key.identifier), key)

        return ctx.in_thread(generate_and_sign)

    @operation("issuer/{issuer_ref}/sign/{role}", update=Sign)
    @operation("sign/{role}", update=Sign)
    def sign(self, ctx: MountContext, role: str, body: Sign, issuer_ref: str = "") -> Result:
        """Issue a certificate for the key of a signing request, under a role."""
        return _sign(ctx, _used_role(ctx, role), body, issuer_ref, draft_leaf)

    @operation("issuer/{issuer_ref}/sign-verbatim/{role}", update=SignVerbatim)
    @operation("issuer/{issuer_ref}/sign-verbatim", update=SignVerbatim)
    @operation("sign-verbatim/{role}", update=SignVerbatim)
    @operation("sign-verbatim", update=SignVerbatim)
    def sign_verbatim(self, ctx: MountContext, body: SignVerbatim, role: str = "", issuer_ref: str = "") -> Result:
        """Issue a certificate with the subject and extensions of a signing request, without checking its names."""
        role = role or body.role
        base = _used_role(ctx, role) if role else Role(issuer_ref=body.issuer_ref or "default")
        ignored = [name for name in _NAME_FIELDS if getattr(body, name)]
        if ignored:
            ctx.warn(f"sign-verbatim takes all names from the CSR, and ignores {', '.join(ignored)}")
        for warning in usage_warnings(body.key_usage, body.ext_key_usage):
            ctx.warn(warning)
        return _sign(ctx, _verbatim_role(base, body), body, issuer_ref, draft_verbatim)


def _used_role(ctx: Context, name: str) -> Role:
    """Return a role, and note its use for the report of unused roles."""
    role = role_of(ctx.storage, name)
    ctx.note_use(REPORTED_ROLES, name)
    return role


def _verbatim_role(base: Role, body: SignVerbatim) -> Role:
    """Return a role that accepts any key, and has the request's usages and signature settings instead of its own."""
    return structs.replace(
        base,
        key_type="any",
        key_usage=body.key_usage,
        ext_key_usage=body.ext_key_usage,
        ext_key_usage_oids=body.ext_key_usage_oids,
        server_flag=False,
        client_flag=False,
        code_signing_flag=False,
        email_protection_flag=False,
        policy_identifiers=[],
        signature_bits=body.signature_bits,
        use_pss=body.use_pss,
        basic_constraints_valid_for_non_ca=body.basic_constraints_valid_for_non_ca
        or base.basic_constraints_valid_for_non_ca,
    )


def _issuer_for(ctx: MountContext, catalog: Catalog, reference: str, body: LeafFields) -> Issuer:
    """Return the issuer of the path or the role. The body cannot name another, because policies grant paths."""
    if body.cert_metadata:
        raise InvalidRequest("certificate metadata is not supported; omit cert_metadata")
    issuer = catalog.signer(reference)
    if external_ref := catalog.external_ref(issuer):
        # The result is not needed yet. In a worker or on a standby, this call raises and so leaves the request to the
        # leader, before any costly work.
        ctx.external_key(external_ref)
    if body.issuer_ref and catalog.find_issuer(body.issuer_ref) is not issuer:
        ctx.warn("issuer_ref has no effect: the path or the role names the issuer")
    return issuer


def _kind_to_generate(ctx: Context, role: Role, body: Issue) -> KeyKind:
    if role.key_type != "any":
        if body.key_type or body.key_bits:
            ctx.warn("key_type and key_bits have no effect: the role determines them")
        return key_kind(role.key_type, role.key_bits)
    if not body.key_type:
        raise InvalidRequest('role key type "any" not allowed for issuing certificates without the field key_type')
    return key_kind(body.key_type, body.key_bits)


def _sign(
    ctx: MountContext,
    role: Role,
    body: Sign,
    issuer_ref: str,
    build_draft: Callable[[MountContext, Issuer, Role, Sign, SigningRequest], Draft],
) -> Result:
    body.check_formats()
    catalog = catalog_of(ctx.storage)
    issuer = _issuer_for(ctx, catalog, issuer_ref or role.issuer_ref, body)
    csr = parse_csr(body.csr)
    draft = build_draft(ctx, issuer, role, body, csr)
    issuance = _Issuance(issuer, role, body)
    if _signs_at_once(issuer) and not catalog.external_ref(issuer):
        return issuance.respond(ctx, catalog, draft.sign_at_once(csr.key))
    return issuance.with_key(ctx, draft, csr.key)


def _signs_at_once(issuer: Issuer) -> bool:
    """Tell whether the issuer's key is small enough to sign on the event loop, which takes a few milliseconds at most.

    That delay is accepted, because only a handler without a thread can be prepared.
    """
    return issuer.kind.bits <= AT_ONCE_BITS_MAX


class _Issuance(Struct, frozen=True):
    """A request that its role and issuer allow."""

    issuer: Issuer
    role: Role
    body: LeafFields

    def respond(self, ctx: MountContext, catalog: Catalog, certificate: Issued, key: NewKey | None = None) -> Response:
        """Store its certificate and return it."""
        chain = keep(ctx, catalog, self.issuer, self.role, certificate, has_key=key is not None)
        if self.body.remove_roots_from_chain:
            chain = [each for each in chain if not each.is_root]
        data = certificate_data(certificate, self.issuer, chain, self.body.format)
        data["not_before"] = certificate.not_before
        data["authority_key_id"] = self.issuer.key_id_text
        if key is not None:
            add_written_key(data, key.private_text, key.type, self.body.format)
        add_keystore(ctx, data, self.body)
        if not self.role.generate_lease:
            return Response(data)
        seconds = max(1, certificate.not_after - ctx.wall_ns // NANOSECONDS)
        lease = ctx.lease(LeasedCertificate(data["serial_number"]), ttl_seconds=seconds, is_renewable=False)
        return Response(data, lease=lease)

    async def with_key(self, ctx: MountContext, draft: Draft, key: PublicKey) -> Step:
        """Wait for the certificate of the client's key."""
        return self.last_step(await draft.sign(ctx, key))

    async def with_new_key(self, ctx: MountContext, draft: Draft, wanted: KeySpec) -> Step:
        """Generate a key, and wait for its certificate."""
        if wanted.kind.is_quick:
            key = self.issuer.spare_keys.take(wanted, ctx.now_ns)
        else:
            (key,) = await ctx.in_thread(lambda: new_keys(wanted, 1))
        return self.last_step(await draft.sign(ctx, key.public, key.identifier), key)

    def last_step(self, certificate: Issued, key: NewKey | None = None) -> Step:
        """Return `respond` as the step after the signature. The catalog may have changed in the meantime."""
        return lambda ctx: self.respond(ctx, catalog_of(ctx.storage), certificate, key)
