"""Roles: the names, keys, usages and lifetimes that certificates may have. `rules.py` and `validity.py` enforce them.

A write replaces the role, except for the *restrictions* that it omits: stored values that allow less than their defaults
(`sdk/fields/restrictions.py`). A PATCH changes single fields.

`WriteRole` is a role as clients send and read it, and `Role` is its stored form. The record `roles/<name>` is a map by field
name, so the order of the fields does not matter.
"""

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Annotated, Any, Final

import msgspec
from cryptography import x509
from msgspec import Meta, Struct, field, structs

from conclave.engines.pki.encoding import extensions, fields
from conclave.engines.pki.encoding.algorithms import KEY_TYPES, check_signature_bits, key_kind
from conclave.engines.pki.encoding.fields import String, Strings, merged
from conclave.engines.pki.encoding.formats import parse_time
from conclave.engines.pki.encoding.names import folded, organization_parts, other_name
from conclave.engines.pki.store.catalog import DEFAULT, NAME, catalog_of
from conclave.sdk import (
    Collection,
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Operation,
    Response,
    Storage,
    common,
    group,
    normalized,
    one_of,
    operation,
    or_not_found,
)
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.risks import Reviewed, Risk
from conclave.sdk.fields.cidrs import check_cidrs
from conclave.sdk.fields.restrictions import is_whole_role, report_lifted, values_of, with_restrictions
from conclave.sdk.formats import NANOSECONDS, Seconds, clean_value

DOMAINS_MAX: Final = 4096
"""Entries of `allowed_domains`; plain domains are looked up in a set."""
PATTERNS_MAX: Final = 128
"""Globs and templates among them; each name is compared with each of these."""
REPORTED_ROLES: Final = roles_in("roles/")
LOOPBACK: Final = ["127.0.0.0/8", "::1/128"]
"""The default of `allowed_ip_sans_cidr`. It has these addresses because published scripts request certificates for them."""
WITHIN_MAX_TTL: Final = "max-ttl"
"""The `not_after_bound` of a new role."""
_RESTRICTIONS: Final = (
    "issuer_ref",
    "ttl",
    "max_ttl",
    "not_before",
    "not_before_bound",
    "not_after_bound",
    "allow_wildcard_certificates",
    "allow_localhost",
    "allow_ip_sans",
    "allowed_ip_sans_cidr",
    "server_flag",
    "client_flag",
    "use_csr_common_name",
    "use_csr_sans",
    "basic_constraints_valid_for_non_ca",
    "generate_lease",
)
"""Fields whose defaults can allow more than any other value. `_restrictions` adds others by their stored values."""
_SWITCHES: Final = (
    "allow_any_name",
    "allow_bare_domains",
    "allow_glob_domains",
    "allow_ip_sans",
    "allow_localhost",
    "allow_subdomains",
    "allow_wildcard_certificates",
    "allowed_uri_sans_template",
    "basic_constraints_valid_for_non_ca",
    "client_flag",
    "code_signing_flag",
    "email_protection_flag",
    "enforce_hostnames",
    "generate_lease",
    "no_store",
    "require_cn",
    "server_flag",
    "use_csr_common_name",
    "use_csr_sans",
)
"""The switches that Terraform's provider always sends, in every version that knows `not_after`. They identify its writes."""
_USAGES: Final = (
    "server_flag",
    "client_flag",
    "code_signing_flag",
    "email_protection_flag",
    "ext_key_usage",
    "ext_key_usage_oids",
)
"""The fields that give a certificate its extended key usages."""


class Domains(Struct, frozen=True):
    """Allowed domains, prepared for comparisons."""

    names: frozenset[str]
    globs: list[str]

    @classmethod
    def of(cls, domains: Iterable[str]) -> Domains:
        """Prepare the entries of `allowed_domains`; an empty one allows nothing."""
        names = frozenset(folded(domain) for domain in domains if domain)
        return cls(names, [name for name in names if "*" in name])


@common("allowed_domains", "allow_subdomains", "allow_bare_domains", "ttl", "max_ttl", "key_type")
class WriteRole(Struct):
    """The fields of a role, with the defaults of a new one."""

    issuer_ref: Annotated[fields.IssuerRef, group("Issuer and validity")] = DEFAULT
    ttl: Annotated[Seconds, Meta(description="The default lifetime of certificates; 0: the mount's.")] = 0
    max_ttl: Annotated[Seconds, Meta(description="The longest `ttl`; 0: the mount's.")] = 0
    not_before_duration: fields.Backdating = 30
    not_before: Annotated[String, Meta(description="A fixed start of the validity, as `YYYY-MM-DDTHH:MM:SSZ`.")] = ""
    not_after: Annotated[String, Meta(description="A fixed end of the validity.")] = ""
    not_before_bound: Annotated[
        String,
        Meta(
            description="Whether requests may set `not_before`: `permit`, `forbid`, or `duration` (at most "
            "`not_before_duration` ago)."
        ),
        one_of("permit", "duration", "forbid"),
    ] = "permit"
    not_after_bound: Annotated[
        String,
        Meta(
            description="The limit of a request's `not_after`: `max-ttl` (within `max_ttl`), `ttl-limited` (within the "
            "role's `ttl`), a time such as `2030-01-01T00:00:00Z`, `forbid`, or `permit` (none)."
        ),
    ] = WITHIN_MAX_TTL

    allowed_domains: Annotated[
        list[String],
        Meta(
            description="The domains for `allow_bare_domains`, `allow_subdomains` and `allow_glob_domains`.",
            max_length=DOMAINS_MAX,
        ),
        group("Host names"),
        fields.HOST_NAMES,
    ] = []
    allowed_domains_template: Annotated[
        bool, Meta(description="Fill identity templates, such as `{{identity.entity.name}}`, in `allowed_domains`.")
    ] = False
    allow_bare_domains: Annotated[bool, Meta(description="Allow the `allowed_domains` themselves.")] = False
    allow_subdomains: Annotated[bool, Meta(description="Allow names below the `allowed_domains`, at any depth.")] = (
        False
    )
    allow_glob_domains: Annotated[bool, Meta(description="Let `*` in a domain match any characters.")] = False
    allow_globs_in_identity_templates: Annotated[
        bool, Meta(description="Accept `*` in a value from an identity template.")
    ] = False
    allow_wildcard_certificates: Annotated[bool, Meta(description="Allow names such as `*.example.com`.")] = True
    allow_localhost: Annotated[bool, Meta(description="Allow `localhost` and `localdomain`.")] = True
    allow_any_name: Annotated[bool, Meta(description="Allow names in any domain.")] = False
    allow_token_displayname: Annotated[
        bool, Meta(description="Allow the display name of the client's token as a name.")
    ] = False
    enforce_hostnames: Annotated[bool, Meta(description="Allow only well-formed host names.")] = True
    allow_ip_sans: Annotated[
        bool, Meta(description="Allow the IP addresses in `allowed_ip_sans_cidr`."), group("Other names")
    ] = True
    allowed_ip_sans_cidr: Annotated[
        Strings,
        Meta(
            description="Allowed ranges of IP addresses; empty: all. A write with `allow_ip_sans=true` and without "
            "this field empties the default."
        ),
    ] = field(default_factory=LOOPBACK.copy)
    allowed_uri_sans: Annotated[Strings, Meta(description="Allowed URIs, with globs.")] = []
    allowed_uri_sans_template: Annotated[bool, Meta(description="Fill identity templates in `allowed_uri_sans`.")] = (
        False
    )
    allowed_other_sans: Annotated[Strings, Meta(description="Allowed other names, as `OID;UTF8:glob`; `*`: all.")] = []
    allowed_serial_numbers: Annotated[Strings, Meta(description="Allowed serial numbers of subjects, with globs.")] = []
    allowed_user_ids: Annotated[Strings, Meta(description="Allowed user ids, with globs.")] = []
    require_cn: Annotated[bool, Meta(description="Reject requests without a common name."), group("Requests")] = True
    cn_validations: Annotated[
        Strings,
        Meta(description="The allowed kinds of common names: `email`, `hostname`; `disabled` allows any text."),
        normalized(str.lower),
    ] = field(default_factory=lambda: ["email", "hostname"])
    use_csr_common_name: Annotated[bool, Meta(description="Take the common name from the CSR.")] = True
    use_csr_sans: Annotated[bool, Meta(description="Take the alternative names from the CSR.")] = True
    serial_number_source: Annotated[
        String,
        Meta(description="`json` ignores the serial number in a CSR's subject; `json-csr` uses it."),
        one_of("json-csr", "json"),
    ] = "json-csr"

    key_type: Annotated[
        String,
        Meta(description="The key type: `rsa`, `ec`, `ed25519`, `mldsa` or `any`."),
        one_of(*KEY_TYPES, "any"),
        group("Key and signature"),
    ] = "rsa"
    key_bits: fields.KeyBits = 0
    signature_bits: fields.SignatureBits = 0
    use_pss: fields.UsePss = False
    key_usage: Annotated[fields.KeyUsages, group("Usages")] = field(
        default_factory=lambda: list(extensions.LEAF_USAGES)
    )
    ext_key_usage: fields.Purposes = []
    ext_key_usage_oids: fields.PurposeOids = []
    server_flag: Annotated[bool, Meta(description="Add the usage `ServerAuth`.")] = True
    client_flag: Annotated[bool, Meta(description="Add the usage `ClientAuth`.")] = True
    code_signing_flag: Annotated[bool, Meta(description="Add the usage `CodeSigning`.")] = False
    email_protection_flag: Annotated[bool, Meta(description="Add the usage `EmailProtection`.")] = False
    policy_identifiers: Annotated[
        Strings, Meta(description="Policy OIDs, or a JSON list of objects with `oid`, `cps` and `notice`.")
    ] = []
    basic_constraints_valid_for_non_ca: fields.MarksLeaf = False

    country: Annotated[fields.Countries, group("Subject")] = []
    province: fields.Provinces = []
    locality: fields.Localities = []
    street_address: fields.Streets = []
    postal_code: fields.PostalCodes = []
    organization: fields.Organizations = []
    ou: fields.Units = []

    generate_lease: Annotated[
        bool,
        Meta(description="Give each certificate a lease, whose expiry or revocation revokes it."),
        group("Storage"),
    ] = False
    no_store: Annotated[bool, Meta(description="Do not store the certificates.")] = False


class Role(WriteRole, dict=True):
    """A stored role. Its defaults are Vault's, for imported roles and for requests without a role.

    A cluster member with an older release does not know the `not_after_bound` `max-ttl`, and would reject every request for
    such a role. So that value is stored as `permit`, with `is_within_max_ttl`.
    """

    not_after_bound: String = "permit"
    allowed_ip_sans_cidr: Strings = []
    is_within_max_ttl: bool = False

    @classmethod
    def of(cls, written: WriteRole) -> Role:
        """Return the stored form of these fields."""
        role = cls(**structs.asdict(written))
        if role.not_after_bound in ("", WITHIN_MAX_TTL):
            role.not_after_bound = "permit"
            role.is_within_max_ttl = True
        return role

    def as_fields(self) -> WriteRole:
        """Return the role as clients read and write it."""
        written = WriteRole(**{name: getattr(self, name) for name in WriteRole.__struct_fields__})
        if self.is_within_max_ttl:
            written.not_after_bound = WITHIN_MAX_TTL
        return written

    @cached_property
    def fixed_extensions(self) -> list[extensions.Extension]:
        """The extensions that all its certificates have."""
        flags = {
            "ServerAuth": self.server_flag,
            "ClientAuth": self.client_flag,
            "CodeSigning": self.code_signing_flag,
            "EmailProtection": self.email_protection_flag,
        }
        purposes = [*self.ext_key_usage, *(name for name, is_set in flags.items() if is_set)]
        found = extensions.key_usage(self.key_usage) + extensions.purposes(purposes, self.ext_key_usage_oids)
        if self.basic_constraints_valid_for_non_ca:
            found.append(extensions.extension(x509.BasicConstraints(ca=False, path_length=None), is_critical=True))
        return [extensions.encoded(each) for each in found + extensions.policies(self.policy_identifiers)]

    @cached_property
    def fixed_subject(self) -> list[x509.RelativeDistinguishedName]:
        """The parts of the subject that all its certificates have."""
        return organization_parts(self)

    @cached_property
    def domains(self) -> Domains:
        """Its domains, except for templates."""
        return Domains.of(set(self.allowed_domains) - set(self.domain_templates))

    @cached_property
    def domain_templates(self) -> list[str]:
        """Its domains that depend on the client."""
        if not self.allowed_domains_template:
            return []
        return [domain for domain in self.allowed_domains if "{{" in domain]


ROLES: Final = Collection("roles/{name}", "roles", Role)


class RoleOperations(Engine):
    list_roles = ROLES.lister("List the roles.")

    @operation("roles/{name}", read=True)
    def read_role(self, ctx: Context, name: str) -> Response:
        """Return a role."""
        role = or_not_found(find_role(ctx.storage, name))
        return Response(_shown(ctx, role))

    @operation("roles/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or replace a role. Omitted fields get their defaults, unless that would lift a restriction."""
        if current := find_role(ctx.storage, name):
            stored = current.as_fields()
            # The order matters: `_with_kept` puts omitted address ranges back, and `_with_kept_addresses` may empty them.
            body = _with_kept(ctx, body, stored)
            body = _with_kept_addresses(ctx, body, stored)
        else:
            body = _with_addresses(ctx, body)
        return store_role(ctx, name, Role.of(body))

    @operation("roles/{name}", patch=WriteRole)
    def patch_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Change some fields of a role."""
        current = role_of(ctx.storage, name).as_fields()
        role = merged(ctx, current, body)
        if role.key_type != current.key_type:  # the size of the old type does not fit the new one
            role.key_bits = body.key_bits
        return store_role(ctx, name, Role.of(_with_addresses(ctx, role)))

    delete_role = ROLES.deleter("Delete a role; its certificates stay valid.")


def _with_kept(ctx: Context, role: WriteRole, stored: WriteRole) -> WriteRole:
    """Return a written role with the stored restrictions that it omits.

    For example, a script that writes only `allowed_domains` must not turn a stored `allow_localhost=false` back to true.
    """
    written_ttl = role.ttl
    # `with_restrictions` gives each of these fields its stored value if the request omits it, and warns of that. It keeps
    # a `ttl` or `max_ttl` only if that is shorter than the lifetime that would apply instead.
    role = with_restrictions(ctx, role, values_of(stored, _restrictions(ctx, role, stored)))
    # A certificate without extended key usages is valid for all of them. So if the write leaves none, the omitted ones stay.
    if not any(getattr(role, each) for each in _USAGES):
        role = with_restrictions(ctx, role, values_of(stored, _USAGES))
    if stored.not_after:
        # A fixed end overrides `ttl` and `max_ttl`, so it is a restriction only if it comes before the end they give.
        # Only a `ttl` that this write sends counts here, but `max_ttl` may be a kept one.
        lifetime_seconds = written_ttl or role.max_ttl or ctx.mount.max_lease_ttl_seconds
        end_by_lifetime = ctx.wall_ns // NANOSECONDS + lifetime_seconds
        if parse_time(stored.not_after, "not_after") < end_by_lifetime:
            # Terraform's provider removes `not_after` by omitting it, so its writes must not keep the stored value.
            lifted = ["not_after"] if is_whole_role(ctx, _SWITCHES) else []
            role = with_restrictions(ctx, role, {"not_after": stored.not_after}, lifted_if_omitted=lifted)
    return role


def _restrictions(ctx: Context, written: WriteRole, stored: WriteRole) -> Iterator[str]:
    """Yield the fields whose defaults can allow something that their stored values forbid."""
    default = WriteRole()
    yield from _RESTRICTIONS
    if 0 < stored.not_before_duration < default.not_before_duration:
        yield "not_before_duration"
    if stored.cn_validations in (["email"], ["hostname"]):
        yield "cn_validations"
    if stored.serial_number_source == "json":
        yield "serial_number_source"
    usages = {name.strip().lower() for name in stored.key_usage} & extensions.KEY_USAGES.keys()
    # A certificate without key usages is valid for all of them.
    if usages and not usages.issuperset(name.lower() for name in default.key_usage):
        yield "key_usage"
    if stored.key_type != "any":
        yield "key_type"
        # The size is a restriction if it exceeds the default size of its type, which `key_kind` returns for 0. It means
        # nothing for another type, or for Ed25519.
        keeps_type = ctx.request.parameters().get("key_type") is None or written.key_type == stored.key_type
        if keeps_type and stored.key_type != "ed25519" and stored.key_bits > key_kind(stored.key_type, 0).bits:
            yield "key_bits"


def _with_kept_addresses(ctx: Context, role: WriteRole, stored: WriteRole) -> WriteRole:
    """Adjust the address ranges of a role that is written again.

    `_with_addresses` takes a sent `allow_ip_sans=true` as a request for every address. But Terraform sends that value by
    default, and its plan does not show the ranges. So Terraform's write leaves the ranges of a role that already allows IP
    addresses. It asks for every address only if it changes `allow_ip_sans` from false to true.
    """
    was_limited = stored.allow_ip_sans and bool(stored.allowed_ip_sans_cidr)
    keeps_ranges = was_limited and is_whole_role(ctx, _SWITCHES)  # `is_whole_role`: the write looks like Terraform's.
    if not keeps_ranges:
        role = _with_addresses(ctx, role)
    if was_limited and role.allow_ip_sans and not role.allowed_ip_sans_cidr:
        report_lifted(ctx, ["allowed_ip_sans_cidr"])  # a warning
    return role


def _with_addresses(ctx: Context, role: WriteRole) -> WriteRole:
    """Adjust a role's address ranges to a request that sends `allow_ip_sans`, but no `allowed_ip_sans_cidr`.

    In Vault, `allow_ip_sans=true` allows every address. Here it is true by default, but a new role has only the `LOOPBACK`
    ranges. So a client that sends true explicitly gets Vault's meaning: no ranges, which allows every address. Ranges other
    than the default were chosen by someone, and stay.
    """
    sent = ctx.request.parameters()
    sends_ranges = sent.get("allowed_ip_sans_cidr") is not None
    if "allow_ip_sans" not in sent or sends_ranges or not role.allow_ip_sans:
        return role

    sends_true = sent["allow_ip_sans"] is not None  # False has returned above.
    has_default_ranges = role.allowed_ip_sans_cidr == LOOPBACK
    if sends_true and has_default_ranges:
        return structs.replace(role, allowed_ip_sans_cidr=[])

    # In a PATCH, null restores the default, which allows only loopback addresses. In a write, null is like an omission.
    restores_default = not sends_true and ctx.request.operation is Operation.PATCH
    allows_every_address = not role.allowed_ip_sans_cidr
    if restores_default and allows_every_address:
        return structs.replace(role, allowed_ip_sans_cidr=LOOPBACK)
    return role


def _risks(ctx: MountContext, name: str) -> Iterator[Risk]:
    """Yield the unsafe settings of a role for `conclave report`, each with the PATCH that mends it."""
    role = find_role(ctx.storage, name)
    if role is None:
        return
    if role.allow_ip_sans and not role.allowed_ip_sans_cidr:
        yield Risk("it issues certificates for any IP address", {"allowed_ip_sans_cidr": ",".join(LOOPBACK)}, "patch")
    if role.as_fields().not_after_bound == "permit" and not role.not_after:
        yield Risk("a request's not_after can exceed max_ttl", {"not_after_bound": WITHIN_MAX_TTL}, "patch")


REVIEWED_ROLES: Final = Reviewed(REPORTED_ROLES, _risks)


def find_role(storage: Storage, name: str) -> Role | None:
    """Return a cached role, which must not be changed; `structs.replace` creates variants."""
    return storage.recall(ROLES.path(name), Role) if NAME.fullmatch(name) else None


def role_of(storage: Storage, name: str) -> Role:
    """Return a role that must exist, like `find_role`."""
    role = find_role(storage, name)
    if role is None:
        raise InvalidRequest(f"unknown role: {name}")
    return role


def store_role(ctx: Context, name: str, role: Role) -> Response:
    """Check and store a role, and return it as a response."""
    if not NAME.fullmatch(name):
        raise InvalidRequest("a role's name has up to 256 letters, digits and `_`, with `-` and `.` between them")
    _complete(ctx, role)
    _check_lifetimes(role)
    _check_name_rules(role)
    check_signature_bits(role.signature_bits)
    _ = role.fixed_extensions  # rejects malformed usages and policies
    if catalog_of(ctx.storage).find_issuer(role.issuer_ref) is None:
        ctx.warn(f"the issuer {role.issuer_ref} does not exist yet; this role cannot issue certificates without it")
    ctx.storage.put(ROLES.path(name), role)
    return Response(_shown(ctx, role), warnings=extensions.usage_warnings(role.key_usage, role.ext_key_usage))


def as_written(ctx: Context, name: str, shown: dict[str, Any]) -> dict[str, Any]:
    """Return the fields that write a role again when it is recovered from a snapshot; `shown` is the result of its read.

    A read may show a default for `signature_bits`. The stored value replaces it, so that the default is not stored.
    """
    return shown | {"signature_bits": or_not_found(find_role(ctx.storage, name)).signature_bits}


def _shown(ctx: Context, role: Role) -> dict[str, Any]:
    """Return the fields of a read."""
    # As in Vault, an unset `signature_bits` is shown as the default 256 for an RSA issuer or a missing one. With other
    # issuers, the key determines the hash, so it is shown as 0.
    issuer = catalog_of(ctx.storage).find_issuer(role.issuer_ref)
    default_bits = 256 if issuer is None or issuer.kind.type == "rsa" else 0
    return structs.asdict(role.as_fields()) | {"signature_bits": role.signature_bits or default_bits}


def _complete(ctx: Context, role: Role) -> None:
    """Bring the fields into their stored form, in place."""
    role.issuer_ref = role.issuer_ref or DEFAULT
    role.not_before_bound = role.not_before_bound or "permit"
    role.not_after_bound = role.not_after_bound or "permit"
    role.allowed_domains = [clean_value(domain) for domain in role.allowed_domains]
    role.allowed_ip_sans_cidr = check_cidrs(role.allowed_ip_sans_cidr, keeps_length=True)
    role.cn_validations = [kind.lower() for kind in role.cn_validations] or Role().cn_validations
    # Ed25519 has one size, but Terraform expects to read back the 2048 that it sends.
    if role.key_type not in {"any", "ed25519"}:
        role.key_bits = key_kind(role.key_type, role.key_bits).bits
    if role.no_store and role.generate_lease:
        ctx.warn("no_store and generate_lease exclude each other; no_store takes priority")
        role.generate_lease = False
    # A string in a list field is split at its commas. That is wrong for a JSON list, so this one is parsed from the request.
    policies = ctx.request.parameters().get("policy_identifiers")
    if isinstance(policies, str) and policies.lstrip().startswith("["):
        try:
            parsed = msgspec.json.decode(policies, type=list[extensions.Policy])
            role.policy_identifiers = msgspec.convert([msgspec.json.encode(each).decode() for each in parsed], Strings)
        except (msgspec.DecodeError, RecursionError) as error:
            raise InvalidRequest(f"policy_identifiers: {error}") from None


def _check_lifetimes(role: Role) -> None:
    if 0 < role.max_ttl < role.ttl:
        raise InvalidRequest('"ttl" value must be less than "max_ttl" value')
    for name, text in (("not_before", role.not_before), ("not_after", role.not_after)):
        if text:
            parse_time(text, name)
    if role.not_before_bound not in ("permit", "duration", "forbid"):
        raise InvalidRequest("not_before_bound must be permit, duration or forbid")
    if role.not_after_bound not in ("permit", "ttl-limited", "forbid"):
        parse_time(role.not_after_bound, "not_after_bound, unless it is max-ttl, permit, ttl-limited or forbid,")


def _check_name_rules(role: Role) -> None:
    if role.cn_validations != ["disabled"] and not {"email", "hostname"}.issuperset(role.cn_validations):
        raise InvalidRequest("cn_validations must be email, hostname, both of them, or disabled alone")
    if role.serial_number_source not in ("", "json", "json-csr"):
        raise InvalidRequest("serial_number_source must be json or json-csr")
    if sum("*" in domain or "{{" in domain for domain in role.allowed_domains) > PATTERNS_MAX:
        raise InvalidRequest(f"allowed_domains has at most {PATTERNS_MAX} globs and templates")
    if role.allowed_other_sans != ["*"]:
        for pattern in role.allowed_other_sans:
            other_name(pattern)  # rejects a malformed one
