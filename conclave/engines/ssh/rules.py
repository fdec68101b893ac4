"""Decides the content of a certificate from a role and a request. Nothing that the role forbids gets into it.

* *Principals* are the user or host names for which a certificate is valid. A role can list them with *identity templates*,
  such as `{{identity.entity.name}}`, whose values users can often influence. A comma in a value would add a principal, and a
  `*` could allow all. So such a value is rejected, unless the role allows it.
* *Extensions*, such as `permit-pty`, allow something. Requested ones replace the role's defaults.
* *Critical options*, such as `force-command`, restrict something. So the role's always apply.
"""

import hashlib
import re
from collections.abc import Iterable, Mapping
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.engines.ssh.certificates import Grant, encode_options
from conclave.engines.ssh.keys import KeyKind, PublicKey
from conclave.engines.ssh.roles import Role, entries
from conclave.sdk import COMMA_SEPARATED, Context, InvalidRequest, MountContext, one_of
from conclave.sdk.fields.role_templates import RoleTemplates
from conclave.sdk.formats import NANOSECONDS, Seconds

PRINCIPALS_MAX: Final = 256
"""OpenSSH rejects certificates with more."""
PRINCIPAL_CHARACTERS_MAX: Final = 1024
"""Four times the longest host name."""
KEY_ID_CHARACTERS_MAX: Final = 64 << 10
"""Twice the size of the largest role. A limit is needed, because a role's `key_id_format` can repeat a long display name."""
_KEY_ID_VARIABLE: Final = re.compile(r"\{\{(token_display_name|role_name|public_key_hash)\}\}")


class CertificateRequest(Struct):
    """The requested content of a certificate."""

    cert_type: Annotated[str, Meta(description="The kind of certificate: user or host."), one_of("user", "host")] = (
        "user"
    )
    valid_principals: Annotated[
        str,
        Meta(description="User or host names, separated by commas; for users, the role's `default_user` by default."),
        COMMA_SEPARATED,
    ] = ""
    ttl: Annotated[Seconds, Meta(description="The lifetime of the certificate; 0: the role's.")] = 0
    key_id: Annotated[
        str,
        Meta(description="The text that sshd logs; the role's `key_id_format` by default. Needs `allow_user_key_ids`."),
    ] = ""
    critical_options: Annotated[
        dict[str, str], Meta(description="Critical options by name, besides those of the role.")
    ] = {}
    extensions: Annotated[dict[str, str], Meta(description="Extensions by name; the role's by default.")] = {}


def grant_for(ctx: MountContext, role: Role, request: CertificateRequest) -> Grant:
    """Return the rights that the requested certificate will give.

    Raises:
        InvalidRequest: the role does not allow them.
    """
    if request.key_id and not role.allow_user_key_ids:
        raise InvalidRequest("setting key_id is not allowed by role")
    if request.cert_type not in ("user", "host"):
        raise InvalidRequest("cert_type must be either 'user' or 'host'")
    is_host = request.cert_type == "host"
    if not (role.allow_host_certificates if is_host else role.allow_user_certificates):
        raise InvalidRequest(f"cert_type '{request.cert_type}' is not allowed by role")
    now = ctx.wall_ns // NANOSECONDS
    return Grant(
        is_host=is_host,
        principals=_principals(ctx, role, request.valid_principals, is_host=is_host),
        valid_after=max(0, now - role.not_before_duration),
        valid_before=now + _ttl_seconds(ctx, role, request.ttl),
        critical_options=_critical_options(ctx, role, request.critical_options),
        extensions=_extensions(ctx, role, request.extensions),
    )


def key_problem(role: Role, kind: KeyKind) -> str:
    """Return why a role does not sign keys of a kind; empty if it does."""
    # The role lists sizes in bits by the name of a key type. It may use a short name, such as "rsa", or OpenSSH's name.
    allowed = role.allowed_user_key_lengths
    if not allowed:
        return ""
    known_names = (*kind.short_names, kind.name)
    listed_names = [name for name in known_names if name in allowed]
    if not listed_names:
        return f"key of type {known_names[0]} is not allowed"
    has_single_size = not kind.bits
    # OpenSSH's name already fixes the size, as in "ecdsa-sha2-nistp256". Only "ssh-rsa" does not.
    is_listed_with_size = kind.name in listed_names and kind.name != "ssh-rsa"
    if has_single_size or is_listed_with_size:
        return ""
    if any(kind.bits in allowed[name] for name in listed_names):
        return ""
    return f"key is of an invalid size: {kind.bits}"


def default_key_id(role: Role, role_name: str, display_name: str, key: PublicKey) -> str:
    """Return the key id for a request without one."""
    digest = hashlib.sha256(key.blob).hexdigest()
    if not role.key_id_format:
        return f"vault-{display_name}-{digest}" if display_name else f"vault-{digest}"
    values = {"token_display_name": display_name, "role_name": role_name, "public_key_hash": digest}
    if sum(len(values[name]) for name in _KEY_ID_VARIABLE.findall(role.key_id_format)) > KEY_ID_CHARACTERS_MAX:
        raise InvalidRequest(f"the role's key_id_format yields more than {KEY_ID_CHARACTERS_MAX} characters")
    return _KEY_ID_VARIABLE.sub(lambda found: values[found[1]], role.key_id_format)


def _principals(ctx: MountContext, role: Role, requested: str, *, is_host: bool) -> list[str]:
    names = sorted(set(entries(requested)))
    if not names and not is_host:
        names = sorted(set(_default_users(ctx, role)))
    listed = role.allowed_domains if is_host else role.allowed_users
    if not (names or role.allow_empty_principals):
        raise InvalidRequest(  # The message has the words of both Vault and OpenBao.
            "empty valid principals not allowed by role: refusing to issue unsafe, globally-valid certificate with no "
            "principals specified; set valid_principals or default_user"
        )
    if names and not listed:
        raise InvalidRequest("role is not configured to allow any principals")
    if len(names) > PRINCIPALS_MAX:
        raise InvalidRequest(f"a certificate has at most {PRINCIPALS_MAX} principals")
    allowed, allows_any = _allowed_principals(ctx, role, is_host=is_host)
    for name in names:
        if len(name) > PRINCIPAL_CHARACTERS_MAX or not name.isprintable():
            raise InvalidRequest(f"a principal has at most {PRINCIPAL_CHARACTERS_MAX} characters, all printable")
        if allows_any:
            continue
        is_allowed = _is_allowed_host(role, allowed, name) if is_host else name in allowed
        if not is_allowed:
            raise InvalidRequest(f"{name} is not a valid value for valid_principals")
    return names


def _allowed_principals(ctx: MountContext, role: Role, *, is_host: bool) -> tuple[frozenset[str], bool]:
    """Return the role's domains or users for this client, and whether that list is a lone "*"."""
    if is_host:
        if not role.allowed_domains_template:
            return role.domains, role.allowed_domains == "*"
        filled = _filled(ctx, role, "allowed_domains", role.domains)
    else:
        if not role.allowed_users_template:
            return role.users, role.allowed_users == "*"
        filled = _filled(ctx, role, "allowed_users", role.users)
    return frozenset(_names_in(filled)), filled == ["*"]


def _default_users(ctx: MountContext, role: Role) -> list[str]:
    if not (role.default_user_template and role.default_user):
        return role.default_users
    names = _names_in(_filled(ctx, role, "default_user", role.default_users))
    if not names:
        raise InvalidRequest(f"template '{role.default_user}' could not be rendered: it has no value for this token")
    return names


def _names_in(filled: Iterable[str]) -> list[str]:
    """Return the names in filled entries. A template can yield no name, or several with commas between them."""
    return [name for text in filled for name in text.split(",") if name]


def _filled(ctx: MountContext, role: Role, field: str, listed: Iterable[str]) -> list[str]:
    """Fill the identity templates in a role's list with the values of the client's entity.

    An entry whose template has no value becomes "". The results are not trimmed: otherwise an entity with the name " root"
    would get the principal "root". Only a space after a comma is removed, so that "a, b" gives two usable names.
    """
    templates = RoleTemplates(ctx, field)
    forbidden = "" if role.allow_commas_in_identity_templates else ","
    forbidden += "" if role.allow_wildcards_in_identity_templates else "*"
    return [(templates.fill(entry, forbidden) or "").replace(", ", ",") for entry in listed]


def _is_allowed_host(role: Role, domains: frozenset[str], name: str) -> bool:
    if role.allow_bare_domains and name in domains:
        return True
    # The parents of "db.example.com" are "example.com" and "com".
    parents = (name[at + 1 :] for at, character in enumerate(name) if character == ".")
    return role.allow_subdomains and not domains.isdisjoint(parents)


def _ttl_seconds(ctx: Context, role: Role, requested: int) -> int:
    longest = role.max_ttl or ctx.mount.max_lease_ttl_seconds
    if requested > longest:
        raise InvalidRequest(f"ttl is larger than maximum allowed {longest}")
    seconds = requested or min(role.ttl or ctx.mount.default_lease_ttl_seconds, longest)
    # If a temporary `access grant` permits this request, the certificate ends with it. That is not this file's `Grant`.
    return ctx.within_grant(seconds)


def _critical_options(ctx: Context, role: Role, requested: Mapping[str, str]) -> bytes:
    if not requested:
        return role.encoded_critical_options
    if role.allowed_critical_options:  # An empty list allows every option. For extensions, it allows none.
        rejected = _unlisted(requested, role.allowed_critical_options)
        if rejected:
            raise InvalidRequest(f"critical options not on allowed list: {rejected}")
    for name, value in role.default_critical_options.items():
        if requested.get(name, value) != value:
            ctx.warn(f"The critical option {name} has the value from the role's default_critical_options.")
    return encode_options({**requested, **role.default_critical_options})


def _extensions(ctx: MountContext, role: Role, requested: Mapping[str, str]) -> bytes:
    if requested:
        if role.allowed_extensions != "*":
            rejected = _unlisted(requested, role.allowed_extensions)
            if rejected:
                raise InvalidRequest(f"extensions {rejected} are not on allowed list")
        return encode_options(requested)
    if not role.default_extensions_template:
        return role.encoded_extensions
    extensions = {}
    templates = RoleTemplates(ctx, "default_extensions")
    for name, template in role.default_extensions.items():
        value = templates.fill(template)
        if value is None:
            ctx.warn(f"The extension {name} was left out: its template has no value for this token.")
        else:
            extensions[name] = value
    return encode_options(extensions)


def _unlisted(requested: Mapping[str, str], allowed: str) -> str:
    """Return the names that are not allowed, as Go prints a list; empty if there are none."""
    names = sorted(requested.keys() - entries(allowed))
    return f"[{' '.join(names)}]" if names else ""
