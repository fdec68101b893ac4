"""Rejects a login that relies on an e-mail address that the identity provider calls unverified. Pure.

Many providers let users type any address, also that of somebody else. So an unverified address must not become a user's
name or group, or match a *bound claim*, a claim whose value a role prescribes. A missing `email_verified` passes, because
providers that manage the addresses themselves leave it out.

The check applies only if a role's `allows_unverified_email` is False. An older or imported role has None, which counts as
True.

Source: OpenID Connect Core 1.0, sections 5.1 and 5.7.
"""

from typing import Final

from conclave.methods.jwt.claims import as_list, claim
from conclave.methods.jwt.roles import Role
from conclave.sdk import InvalidRequest
from conclave.sdk.jwt import Claims

_EMAIL: Final = "email"
_UNVERIFIED: Final = (
    "the identity provider has not verified this e-mail address; verify it there, "
    "or set allow_unverified_email=true in the role"
)


def address_claims(role: Role) -> list[str]:
    """Return the claims with an address that name a role's users or admit them, such as `email` or `/user/email`."""
    return [name for name in (role.user_claim, *role.bound_claims) if name.endswith(_EMAIL)]


def accepts_unverified(role: Role) -> bool:
    """Whether a role relies on addresses, and does not mind unverified ones."""
    return role.allows_unverified_email is not False and bool(address_claims(role))


def check_verified(role: Role, claims: Claims, user: str) -> None:
    """Raise `InvalidRequest` if a login relies on an unverified address.

    First, each of the role's `address_claims` is checked by its own flag, such as `/user/email_verified`. But a claim of any
    other name may repeat the address in `email`. So if that address is unverified, it is also looked for in the user's name,
    the bound claims and the groups.
    """
    if role.allows_unverified_email is not False:
        return
    names = address_claims(role)
    if any(_is_false(claim(claims, f"{name}_verified")) for name in names):
        raise InvalidRequest(_UNVERIFIED)
    address = unverified_address(role, claims)
    if not address:
        return
    relied_on = [user]
    relied_on += [claim(claims, name) for name in (*role.bound_claims, role.groups_claim) if name]
    for value in relied_on:
        if any(str(each).lower() == address for each in as_list(value)):
            raise InvalidRequest(_UNVERIFIED)


def unverified_address(role: Role, claims: Claims) -> str:
    """Return a token's address in lower case if the role must not rely on it; otherwise ""."""
    if role.allows_unverified_email is False and _is_false(claims.get("email_verified")):
        return str(claims.get(_EMAIL) or "").lower()
    return ""


def _is_false(value: object) -> bool:
    """Some providers, such as Amazon Cognito, send the boolean as a string."""
    return str(value).lower() in ("false", "0")
