"""How ACME uses the roles and issuers of its mount. Rejections are `InvalidRequest`, as in the rest of the engine.

In ACME (RFC 8555), a client orders a certificate for some *identifiers*, host names or IP addresses, and proves that it
controls each of them. It starts at a *directory*, a URL that selects the role and the issuer (`directory.py`). A directory
without a role accepts any name; the settings call that `sign-verbatim`.

A certificate gets the proven names and the key of the signing request, and nothing else from the client. This also holds for
`sign-verbatim`: an organization or an extension in a request is not proven.
"""

from collections.abc import Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

from cryptography import x509
from msgspec import structs

from conclave.engines.pki.acme.identifiers import Identifier, common_names
from conclave.engines.pki.encoding.fields import CertificateFields
from conclave.engines.pki.encoding.formats import SigningRequest
from conclave.engines.pki.encoding.names import Names
from conclave.engines.pki.encoding.settings import cluster_of
from conclave.engines.pki.issuance.drafts import Draft, new_draft
from conclave.engines.pki.issuance.roles import Role, find_role
from conclave.engines.pki.issuance.rules import NameRules, check_key
from conclave.engines.pki.issuance.validity import validity
from conclave.engines.pki.store.catalog import Issuer, catalog_of
from conclave.sdk import Context, InvalidRequest, MountContext
from conclave.sdk.errors import InvalidReference
from conclave.sdk.formats import NANOSECONDS

ANY_NAME: Final = Role(allow_any_name=True, key_type="any", require_cn=False, client_flag=False)
"""The role behind the policy `sign-verbatim`."""
COMMON_NAME_CHARACTERS_MAX: Final = 64
"""RFC 5280, appendix A."""


class IssuancePolicy(NamedTuple):
    """The role, issuer and limits that apply to the certificates of a directory."""

    role: Role
    issuer: Issuer
    max_ttl_seconds: int
    keeps_usages: bool  # whether certificates get the role's extended key usages, instead of only ServerAuth
    role_name: str = ""


def mount_url(ctx: Context) -> str:
    """Return the URL at which clients reach the mount, with a final slash."""
    url = cluster_of(ctx.storage).path
    if not url:
        # `InvalidReference` has the status 500, after which Terraform repeats a request. Terraform needs that, because it
        # writes `config/acme` and `config/cluster` at the same time.
        raise InvalidReference(
            "ACME feature requires local cluster 'path' field configuration to be set: see config/cluster"
        )
    return url.rstrip("/") + "/"


def role_named(ctx: Context, name: str) -> Role:
    """Return a role that must exist and store its certificates."""
    role = find_role(ctx.storage, name)
    if role is None:
        raise InvalidRequest(f"role does not exist: {name}")
    if role.no_store:
        raise InvalidRequest(f"ACME cannot use the role {name}, because it has no_store=true")
    return role


def issuer_id(ctx: Context, reference: str) -> str:
    """Return the id of an issuer; empty if it does not exist."""
    issuer = catalog_of(ctx.storage).find_issuer(reference)
    return "" if issuer is None else issuer.id


def check_names(ctx: MountContext, policy: IssuancePolicy, identifiers: Sequence[Identifier]) -> None:
    """Reject identifiers that the role or the issuer's name constraints forbid."""
    names = _names(identifiers)
    subject = x509.Name([])
    NameRules(ctx, policy.role).check(names, "the order")
    catalog_of(ctx.storage).check_constraints(policy.issuer, subject, names.alternatives(subject))


def draft(
    ctx: MountContext, policy: IssuancePolicy, identifiers: Sequence[Identifier], request: SigningRequest
) -> Draft:
    """Return a certificate's content before it is signed, for a signing request that names exactly these identifiers."""
    role = policy.role if policy.keeps_usages else _for_servers(policy.role)
    check_key(role, request.kind)
    rules = NameRules(ctx, policy.role)
    names = _names(identifiers)
    # Most clients send no common name. If the role wants one, it is the first identifier that fits.
    candidates = [each.value for each in common_names(request)]
    if role.require_cn:
        candidates += [each.value for each in identifiers]
    fitting = (name for name in candidates if len(name) <= COMMON_NAME_CHARACTERS_MAX and rules.allows_name(name))
    names.common_name = next(fitting, "")
    rules.check(names, "the order")
    subject = names.subject(role.fixed_subject)
    return new_draft(
        ctx, policy.issuer, role, subject, _validity(ctx, policy), role.fixed_extensions + names.alternatives(subject)
    )


def _validity(ctx: Context, policy: IssuancePolicy) -> tuple[int, int]:
    # Returns the start and the end, in seconds since 1970.
    # With "err", an issuer rejects a certificate that would outlive it. But an ACME client cannot request a shorter lifetime,
    # so the certificate is shortened instead. An empty `behavior` keeps the issuer's own setting.
    behavior = "truncate" if policy.issuer.settings.leaf_not_after_behavior == "err" else ""
    role = structs.replace(
        policy.role, ttl=min(policy.role.ttl or ctx.mount.default_lease_ttl_seconds, policy.max_ttl_seconds)
    )
    start, end = validity(ctx, role, CertificateFields(), policy.issuer, behavior)
    end = min(end, ctx.wall_ns // NANOSECONDS + policy.max_ttl_seconds)  # The role may have a fixed not_after.
    if start >= end:
        raise InvalidRequest("the role's not_before is beyond the max_ttl of config/acme")
    return start, end


def _names(identifiers: Sequence[Identifier]) -> Names:
    return Names(
        hosts=[each.value for each in identifiers if each.type == "dns"],
        addresses=[ip_address(each.value) for each in identifiers if each.type == "ip"],
    )


def _for_servers(role: Role) -> Role:
    return structs.replace(
        role,
        server_flag=True,
        client_flag=False,
        code_signing_flag=False,
        email_protection_flag=False,
        ext_key_usage=[],
        ext_key_usage_oids=[],
    )
