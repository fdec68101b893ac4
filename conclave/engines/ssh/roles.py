"""Roles of the ssh engine: type `ca` for certificates, type `otp` for one-time passwords.

A write replaces the role, except for the *restrictions* that it omits: stored values that allow less than their defaults
(`sdk/fields/restrictions.py`).

An `otp` role issues passwords only for the hosts in its `cidr_list`. The *zero address* roles, which `config/zeroaddress`
lists, ignore that field and issue them for any address.
"""

from collections.abc import AsyncIterator
from functools import cached_property, partial
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import asdict, replace

from conclave.engines.ssh.certificates import RSA_HASHES, encode_options
from conclave.engines.ssh.issuers import DEFAULT
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    Later,
    NotFound,
    Page,
    Response,
    common,
    hints,
    list_described,
    names_in,
    normalized,
    one_of,
    operation,
    or_not_found,
    refers_to,
)
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.fields.cidrs import check_cidrs
from conclave.sdk.fields.marks import split_commas
from conclave.sdk.fields.restrictions import is_whole_role, values_of, with_restrictions
from conclave.sdk.formats import Seconds, clean_value

BODY_BYTES_MAX: Final = 32 << 10
"""The largest role or request; it bounds the time for all checks."""
SSH_PORT: Final = 22
ZERO_ADDRESS_PATH: Final = "zeroaddress"
_COMMON_FIELDS: Final = frozenset({"key_type", "default_user", "allowed_users"})
_OTP_FIELDS: Final = frozenset({"cidr_list", "exclude_cidr_list", "port"})
_LIFTED_WHEN_EMPTY: Final = (
    "default_critical_options",
    "allowed_critical_options",
    "allowed_user_key_lengths",
    "exclude_cidr_list",
)
"""Restrictions that Terraform omits when they are empty."""
_SWITCHES: Final = (
    "allow_user_certificates",
    "allow_host_certificates",
    "allow_bare_domains",
    "allow_subdomains",
    "allow_user_key_ids",
)
"""Fields that every version of Terraform's provider sends. They identify its writes; see `_with_kept`."""
_SENT_BY_HVAC: Final = "install_script"
"""A field of the key type `dynamic`, which Vault has removed. Every call of hvac's `create_role` still sends it."""
REPORTED_ROLES: Final = roles_in("roles/")


@common("key_type", "allow_user_certificates", "allow_host_certificates", "allowed_users", "default_user", "ttl")
class WriteRole(Struct, frozen=True):
    """The fields of a role. Lists are separated by commas."""

    key_type: Annotated[
        str,
        Meta(description="Required. ca for certificates, otp for one-time passwords."),
        one_of("ca", "otp"),
        normalized(str.lower),
    ] = ""
    default_user: Annotated[
        str, Meta(description="The user if a request names none; required for otp."), normalized(split_commas)
    ] = ""
    allowed_users: Annotated[
        str,
        Meta(description="The users that a request may name, separated by commas; * for all."),
        normalized(split_commas),
    ] = ""
    cidr_list: Annotated[
        str,
        Meta(description="For otp: the address ranges of the hosts, separated by commas."),
        normalized(split_commas),
    ] = ""
    exclude_cidr_list: Annotated[
        str, Meta(description="For otp: exceptions from cidr_list."), normalized(split_commas)
    ] = ""
    port: Annotated[int, Meta(description="For otp: the port that clients connect to.", ge=0, le=65535)] = SSH_PORT
    issuer_ref: Annotated[
        str,
        Meta(description="The id or name of the issuer."),
        refers_to("issuers", also=(DEFAULT,), name_key="issuer_name"),
    ] = DEFAULT
    algorithm_signer: Annotated[
        str,
        Meta(description="An RSA issuer's algorithm: rsa-sha2-256 (also called default), rsa-sha2-512 or ssh-rsa."),
        one_of("default", "rsa-sha2-256", "rsa-sha2-512", "ssh-rsa"),
    ] = DEFAULT
    ttl: Annotated[Seconds, Meta(description="The lifetime of a certificate; 0: the mount's default.")] = 0
    max_ttl: Annotated[Seconds, Meta(description="The longest lifetime; 0: the mount's maximum.")] = 0
    not_before_duration: Annotated[Seconds, Meta(description="How far certificates are backdated.")] = 30
    allow_user_certificates: Annotated[
        bool, Meta(description="Sign keys of users. A ca role needs this or `allow_host_certificates`.")
    ] = False
    allow_host_certificates: Annotated[bool, Meta(description="Sign keys of hosts.")] = False
    allow_empty_principals: Annotated[bool, Meta(description="Sign certificates that name no user or host.")] = False
    allowed_domains: Annotated[
        str, Meta(description="The domains of hosts, separated by commas; * for all."), normalized(split_commas)
    ] = ""
    allow_bare_domains: Annotated[bool, Meta(description="Allow the `allowed_domains` themselves as host names.")] = (
        False
    )
    allow_subdomains: Annotated[bool, Meta(description="Allow host names below the `allowed_domains`.")] = False
    allow_user_key_ids: Annotated[bool, Meta(description="Let requests choose the key id, which sshd logs.")] = False
    key_id_format: Annotated[
        str,
        Meta(
            description="The key id, with {{token_display_name}}, {{role_name}} and {{public_key_hash}}. Empty: "
            "vault-DISPLAY_NAME-HASH."
        ),
    ] = ""
    allowed_user_key_lengths: Annotated[
        dict[str, Any], Meta(description="The allowed key types, each with its sizes in bits; empty for all.")
    ] = {}
    allowed_critical_options: Annotated[
        str,
        Meta(description="Critical options that requests may set, separated by commas; empty for all."),
        normalized(split_commas),
    ] = ""
    default_critical_options: Annotated[
        dict[str, str], Meta(description="The critical options of every certificate; requests cannot change them.")
    ] = {}
    allowed_extensions: Annotated[
        str,
        Meta(description="Extensions that requests may set, separated by commas; * for all."),
        normalized(split_commas),
    ] = ""
    default_extensions: Annotated[dict[str, str], Meta(description="The extensions if a request sets none.")] = {}
    default_user_template: Annotated[
        bool, Meta(description="Fill identity templates, such as `{{identity.entity.name}}`, in `default_user`.")
    ] = False
    allowed_users_template: Annotated[bool, Meta(description="Fill identity templates in allowed_users.")] = False
    allowed_domains_template: Annotated[bool, Meta(description="Fill identity templates in allowed_domains.")] = False
    default_extensions_template: Annotated[bool, Meta(description="Fill identity templates in default_extensions.")] = (
        False
    )
    allow_commas_in_identity_templates: Annotated[
        bool, Meta(description="Accept commas in a value from an identity template; they separate several names.")
    ] = False
    allow_wildcards_in_identity_templates: Annotated[
        bool, Meta(description="Accept `*` in a value from an identity template.")
    ] = False


class Role(WriteRole, frozen=True, array_like=True, dict=True):
    """A stored role. New fields of `WriteRole` go last, with defaults."""

    @cached_property
    def users(self) -> frozenset[str]:
        """The entries of `allowed_users`."""
        return frozenset(entries(self.allowed_users))

    @cached_property
    def domains(self) -> frozenset[str]:
        """The entries of `allowed_domains`."""
        return frozenset(entries(self.allowed_domains))

    @cached_property
    def default_users(self) -> list[str]:
        """The entries of `default_user`."""
        return entries(self.default_user)

    @cached_property
    def encoded_critical_options(self) -> bytes:
        """Its default critical options, as a certificate contains them."""
        return encode_options(self.default_critical_options)

    @cached_property
    def encoded_extensions(self) -> bytes:
        """Its default extensions, as a certificate contains them; templates are not filled."""
        return encode_options(self.default_extensions)


class WriteZeroAddress(Struct, frozen=True):
    """The roles whose one-time passwords are for any address."""

    roles: Annotated[
        list[str],
        Meta(description="Required. The names of the roles; replaces the current list.", max_length=256),
        refers_to("roles"),
    ] = []


class ZeroAddress(WriteZeroAddress, frozen=True, array_like=True):
    """The stored form of these roles."""


def entries(text: str) -> list[str]:
    """Return the entries of a list with commas."""
    if not text:
        return []
    return [entry for entry in map(clean_value, text.split(",")) if entry]


def find_role(ctx: Context, name: str) -> Role | None:
    return ctx.storage.recall(f"roles/{name}", Role)


def zero_address_roles(ctx: Context) -> list[str]:
    """Return the names of the roles for any address."""
    return (ctx.storage.recall(ZERO_ADDRESS_PATH, ZeroAddress) or ZeroAddress()).roles


async def each_role(ctx: Context) -> AsyncIterator[tuple[str, Role]]:
    """Yield the roles in the order of their names, letting other requests run in between."""
    async for name in names_in(ctx.storage, "roles"):
        role = ctx.storage.get(f"roles/{name}", Role)
        if role is not None:
            yield name, role


class RoleOperations(Engine):
    """The part of the ssh engine that manages roles."""

    type = "ssh-roles"

    @operation("roles/{name}", update=WriteRole, body_bytes_max=BODY_BYTES_MAX)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or replace a role. Omitted fields get their defaults, unless that would lift a restriction."""
        stored = find_role(ctx, name)
        if stored and stored.key_type == body.key_type.lower():  # A role that changes its type keeps nothing.
            body = _with_kept(ctx, body, stored)
        role = checked_role(Role(**asdict(body)))
        defaults = asdict(Role())
        for field, value in asdict(role).items():
            if value and value != defaults[field] and not _applies(field, role):
                ctx.advise(f"'{field}' has no effect: the role has key_type={role.key_type}")
        ctx.storage.put(f"roles/{name}", role)
        return Response()

    @operation("roles/{name}", read=True)
    def read_role(self, ctx: Context, name: str) -> Response:
        """Show a role."""
        role = or_not_found(find_role(ctx, name))
        return Response({field: value for field, value in asdict(role).items() if _applies(field, role)})

    @operation("roles/{name}", delete=True)
    def delete_role(self, ctx: Context, name: str) -> Response:
        """Delete a role; its certificates and passwords stay valid."""
        ctx.storage.delete(f"roles/{name}")
        unlimited = zero_address_roles(ctx)
        if name in unlimited:
            ctx.storage.put(ZERO_ADDRESS_PATH, ZeroAddress([each for each in unlimited if each != name]))
        return Response()

    @operation("roles", list=Page)
    @operation("roles/", list=Page)
    def list_roles(self, ctx: Context, body: Page) -> Later:
        """List the roles with their types."""
        return list_described(ctx.storage, "roles", body, partial(_summary, ctx))

    @operation("config/zeroaddress", update=WriteZeroAddress, body_bytes_max=BODY_BYTES_MAX)
    def write_zero_address(self, ctx: Context, body: WriteZeroAddress) -> Response:
        """Choose the roles that issue one-time passwords for any IP address, regardless of their `cidr_list`."""
        if not body.roles:
            raise InvalidRequest("Missing roles")
        for name in body.roles:
            if not name or "/" in name or not ctx.storage.exists(f"roles/{name}"):
                raise InvalidRequest(f'Role "{name}" does not exist')
        ctx.storage.put(ZERO_ADDRESS_PATH, ZeroAddress(body.roles))
        return Response()

    @operation("config/zeroaddress", read=True)
    @hints(title="Roles for any address")
    def read_zero_address(self, ctx: Context) -> Response:
        """List the roles that ignore their `cidr_list`."""
        if not ctx.storage.exists(ZERO_ADDRESS_PATH):
            raise NotFound
        return Response({"roles": zero_address_roles(ctx)})

    @operation("config/zeroaddress", delete=True)
    def delete_zero_address(self, ctx: Context) -> Response:
        """Limit all roles to their `cidr_list` again."""
        ctx.storage.delete(ZERO_ADDRESS_PATH)
        return Response()


def _with_kept(ctx: Context, written: WriteRole, stored: Role) -> WriteRole:
    """Return a written role with the stored values that it omits, where their defaults could allow more.

    For example, an empty `allowed_critical_options` allows every option, so a write that omits it keeps the stored list. An
    empty `allowed_users` is the strictest value, so that field needs no such protection.

    Two clients cannot distinguish "empty" from "omitted". Terraform empties a field of `_LIFTED_WHEN_EMPTY` by omitting it,
    and hvac omits a field by sending an empty string.
    """
    names = ["issuer_ref", "ttl", "max_ttl", *_LIFTED_WHEN_EMPTY]
    if stored.not_before_duration < Role().not_before_duration:
        names.append("not_before_duration")
    return with_restrictions(
        ctx,
        written,
        values_of(stored, (name for name in names if _applies(name, stored))),
        lifted_if_omitted=_LIFTED_WHEN_EMPTY if is_whole_role(ctx, _SWITCHES) else (),
        is_blank_omitted=_SENT_BY_HVAC in ctx.request.parameters(),
    )


def _summary(ctx: Context, name: str) -> dict[str, str] | None:
    role = ctx.storage.get(f"roles/{name}", Role)
    if role is None:
        return None
    summary = {"key_type": role.key_type}
    if role.key_type == "ca":
        summary["issuer_ref"] = role.issuer_ref
    return summary


def _applies(field: str, role: Role) -> bool:
    """Tell whether a field has an effect with the role's `key_type`."""
    if field in _COMMON_FIELDS:
        return True
    if role.key_type == "otp":
        return field in _OTP_FIELDS
    return field not in _OTP_FIELDS


def checked_role(role: Role) -> Role:
    """Return a role in its stored form; some clients send empty values for the defaults."""
    role = replace(
        role,
        key_type=role.key_type.lower(),
        port=role.port or SSH_PORT,
        issuer_ref=role.issuer_ref or DEFAULT,
        algorithm_signer=role.algorithm_signer or DEFAULT,
        allowed_user_key_lengths={name: _sizes(name, sizes) for name, sizes in role.allowed_user_key_lengths.items()},
    )
    if role.key_type == "otp":
        _check_otp_role(role)
    elif role.key_type == "ca":
        _check_ca_role(role)
    else:
        raise InvalidRequest("invalid key type" if role.key_type else "missing key type")
    return role


def _check_otp_role(role: Role) -> None:
    if not role.default_user:
        raise InvalidRequest("missing default user")
    for field in ("cidr_list", "exclude_cidr_list"):
        try:
            check_cidrs(entries(getattr(role, field)))
        except InvalidRequest as error:
            raise InvalidRequest(f"failed to validate {field} entry: invalid CIDR address: {error}") from None


def _check_ca_role(role: Role) -> None:
    if not (role.allow_user_certificates or role.allow_host_certificates):
        raise InvalidRequest("Either 'allow_user_certificates' or 'allow_host_certificates' must be set to 'true'")
    if role.algorithm_signer not in (DEFAULT, *RSA_HASHES):
        raise InvalidRequest(f'unknown algorithm signer "{role.algorithm_signer}"')
    if role.ttl > role.max_ttl > 0:
        raise InvalidRequest('"ttl" value must be less than "max_ttl" when both are specified')


def _sizes(name: str, given: object) -> list[int]:
    """Return the sizes in bits for the key type `name`. Clients send a number, a list, or a text with commas."""
    sizes = entries(given) if isinstance(given, str) else given
    if not isinstance(sizes, list):
        sizes = [sizes]
    try:
        return msgspec.convert(sizes, list[Annotated[int, Meta(ge=0, le=1 << 16)]], strict=False)
    except msgspec.ValidationError:
        raise InvalidRequest(f"error processing allowed_user_key_lengths: {name} needs numbers of bits") from None
