"""The settings of ACME for a mount: `config/acme`. A write changes only the given fields.

A *directory* is an ACME endpoint of the mount, such as `acme/` or `roles/web/acme/`; its path may choose a role and an
issuer. With an *external account binding* (EAB), a new account must present a key from `acme/new-eab`, which only a client
with a token can get. A variable in the server's environment can require that for all mounts, whatever is stored here.

Source: Vault's API page "PKI secrets engine", section "Set ACME configuration".
"""

import os
from ipaddress import ip_address
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.engines.pki.acme import authority
from conclave.sdk import Context, InvalidRequest, Response, common, keeps_omitted, one_of, refers_to
from conclave.sdk.fields import cidrs
from conclave.sdk.formats import Seconds, variable

ALL: Final = ("*",)
ALLOWED_MAX: Final = 100
"""Entries of `allowed_roles` and of `allowed_issuers`; each takes a read."""
_PATH: Final = "acme/config"
_EAB_POLICIES: Final = ("not-required", "new-account-required", "always-required")
_HEADERS: Final = ("Link", "Location", "Replay-Nonce")
"""The response headers that ACME clients need. A mount sends only those in its `allowed_response_headers`."""


class Settings(Struct, frozen=True, array_like=True):
    """The settings as they are stored. New fields go last, with defaults."""

    enabled: bool = False
    allowed_issuers: tuple[str, ...] = ALL
    allowed_roles: tuple[str, ...] = ALL
    allow_role_ext_key_usage: bool = False
    default_directory_policy: str = "sign-verbatim"
    dns_resolver: str = ""
    eab_policy: str = "not-required"
    max_ttl: int = 90 * 24 * 3600
    challenge_permitted_ip_ranges: tuple[str, ...] | None = None
    challenge_excluded_ip_ranges: tuple[str, ...] | None = None

    @property
    def default_role(self) -> str:
        """The role of directories that name none; empty if there is none."""
        kind, _, name = self.default_directory_policy.partition(":")
        return name if kind == "role" else ""

    @property
    def requires_binding(self) -> bool:
        """Whether new accounts need an external binding."""
        return self.eab_policy != "not-required"

    def allows_role(self, name: str) -> bool:
        """Tell whether ACME may use a role."""
        return self.allowed_roles == ALL or name in self.allowed_roles

    def allows_address(self, address: str) -> bool:
        """Tell whether the ranges let a challenge contact an address; an exclusion takes priority."""
        excluded = self.challenge_excluded_ip_ranges
        if excluded and cidrs.contains(excluded, address):
            return False
        return cidrs.contains(self.challenge_permitted_ip_ranges or (), address)  # True if there are no ranges


@common("enabled", "default_directory_policy", "allowed_roles", "eab_policy")
@keeps_omitted
class WriteSettings(Struct):
    """The fields of `config/acme`."""

    enabled: Annotated[bool | None, Meta(description="Whether the mount serves ACME requests.")] = None
    allowed_issuers: Annotated[
        list[str] | None,
        Meta(description="Issuers that clients may choose with `issuer/{issuer_ref}/acme/`; `*` by default."),
        refers_to("issuers", also=("*", "default"), name_key="issuer_name"),
    ] = None
    allowed_roles: Annotated[
        list[str] | None, Meta(description="Roles that ACME may use; `*` by default."), refers_to("roles", also=("*",))
    ] = None
    allow_role_ext_key_usage: Annotated[
        bool | None, Meta(description="Use the role's extended key usages instead of only ServerAuth.")
    ] = None
    default_directory_policy: Annotated[
        str | None,
        Meta(
            description="For ACME paths without a role: `forbid` rejects requests, `role:NAME` uses that role, and "
            "`sign-verbatim` allows any validated name; `sign-verbatim` by default."
        ),
    ] = None
    dns_resolver: Annotated[
        str | None, Meta(description="DNS server for challenges, as IP:port; the system's by default.")
    ] = None
    eab_policy: Annotated[
        str | None,
        Meta(
            description="Whether accounts need an external account binding from `acme/new-eab`; `not-required` by "
            "default."
        ),
        one_of(*_EAB_POLICIES),
    ] = None
    max_ttl: Annotated[Seconds | None, Meta(description="Longest lifetime of a certificate; `2160h` by default.")] = (
        None
    )
    challenge_permitted_ip_ranges: Annotated[
        list[str] | None,
        Meta(description="The only address ranges that challenges may contact; empty for all."),
    ] = None
    challenge_excluded_ip_ranges: Annotated[
        list[str] | None,
        Meta(description="Address ranges that challenges never contact, even if they are permitted."),
    ] = None


def load(ctx: Context) -> Settings:
    """Return the settings in effect: the stored ones, with the `eab_policy` that the environment may enforce."""
    stored = _stored(ctx)
    return structs.replace(stored, eab_policy="always-required") if _restricting_variable() else stored


def shown(ctx: Context) -> Response:
    """Return the settings as a response, with warnings about anything that stops clients."""
    stored = _stored(ctx)
    missing = [name for name in _HEADERS if name.lower() not in ctx.mount.response_headers]
    if stored.enabled and missing:
        ctx.warn(f"ACME clients will fail until the mount's allowed_response_headers include {', '.join(missing)}.")
    if stored.enabled and stored != load(ctx):
        ctx.warn(f"{_restricting_variable()} is set, so every account needs an external binding.")
    return Response(structs.asdict(stored))


def change(ctx: Context, body: WriteSettings, *, checks_references: bool = True) -> None:
    """Store the given fields.

    `checks_references` requires that the named roles and issuers exist, and that the mount knows its URL. An import skips
    that. This is safe, because the directories of a missing role or issuer reject all requests.

    Raises:
        InvalidRequest: the resulting settings are invalid.
    """
    given = {name: value for name, value in structs.asdict(body).items() if value is not None}
    for field in given.keys() & {"challenge_permitted_ip_ranges", "challenge_excluded_ip_ranges"}:
        given[field] = _checked_ranges(field, given[field])
    changes = {name: tuple(value) if isinstance(value, list) else value for name, value in given.items()}
    new = structs.replace(_stored(ctx), **changes)
    only_disables = given == {"enabled": False}
    if not only_disables:  # Disabling must work even after a role or an issuer was deleted.
        _check_values(new)
        if checks_references:
            _check_references(ctx, new)
    ctx.storage.put(_PATH, new)


def _checked_ranges(field: str, strings: list[str]) -> list[str]:
    try:
        return cidrs.check_cidrs(strings, keeps_length=True)
    except InvalidRequest as error:
        raise InvalidRequest(f"invalid CIDR or IP address in {field}: {error}") from None


def _check_values(new: Settings) -> None:
    if new.eab_policy not in _EAB_POLICIES:
        raise InvalidRequest(f"invalid eab policy name: use one of {', '.join(_EAB_POLICIES)}")
    if new.enabled and new.eab_policy != "always-required":
        variable_name = _restricting_variable()
        if variable_name:
            raise InvalidRequest(f"{variable_name} is set, so eab_policy must be always-required")
    if not new.default_role and new.default_directory_policy not in ("forbid", "sign-verbatim"):
        raise InvalidRequest("invalid default_directory_policy: use forbid, sign-verbatim or role:NAME")
    if new.max_ttl <= 0:
        raise InvalidRequest("max_ttl must be greater than 0")
    if new.dns_resolver:
        resolver_address(new.dns_resolver)
    for field, names in (("allowed_roles", new.allowed_roles), ("allowed_issuers", new.allowed_issuers)):
        if names != ALL and ("*" in names or not 1 <= len(names) <= ALLOWED_MAX):
            raise InvalidRequest(f"{field} must be either '*' or 1 to {ALLOWED_MAX} names")
    if new.default_role and not new.allows_role(new.default_role):
        raise InvalidRequest("the role of default_directory_policy must be in allowed_roles")


def _check_references(ctx: Context, new: Settings) -> None:
    # `role_named` and `mount_url` are called only for their errors.
    if new.default_role:
        authority.role_named(ctx, new.default_role)
    if new.allowed_roles != ALL:
        for name in new.allowed_roles:
            authority.role_named(ctx, name)
    if new.allowed_issuers != ALL:
        for reference in new.allowed_issuers:
            if not authority.issuer_id(ctx, reference):
                raise InvalidRequest(f"allowed_issuers: unable to find PKI issuer for reference: {reference}")
    if new.enabled:
        authority.mount_url(ctx)


def resolver_address(text: str) -> tuple[str, int]:
    """Split the address of a DNS server.

    Raises:
        InvalidRequest: it is not an IP address with a port.
    """
    host, _, port = text.strip().rpartition(":")
    try:
        address = ip_address(host.strip("[]"))
        has_brackets = host.startswith("[")
        needs_brackets = address.version == 6
        if 0 < int(port) < 65536 and has_brackets == needs_brackets:
            return str(address), int(port)
    except ValueError:
        pass
    raise InvalidRequest("failed to parse DNS resolver address: expected IP:port, such as 10.0.0.2:53 or [fd00::2]:53")


def _stored(ctx: Context) -> Settings:
    return ctx.storage.recall(_PATH, Settings) or Settings()


def _restricting_variable() -> str:
    """Return the name of the server's environment variable that forbids accounts without a binding, if it is set."""
    name, value = variable(os.environ, "BAO_DISABLE_PUBLIC_ACME", "VAULT_DISABLE_PUBLIC_ACME")
    return "" if value.lower() in ("0", "f", "false") else name  # If neither is set, `name` is empty.
