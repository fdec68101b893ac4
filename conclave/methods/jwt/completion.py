"""Completes verified claims with the groups and fields that `provider_config` names.

Some providers leave groups out of their tokens. A login then fetches them from the provider's *directory*: Microsoft Graph
for Entra ID, or that of Google Workspace. Google's also has *custom schemas*, which are further fields of a user.

Fetched groups become the value of the role's `groups_claim`, and custom schemas become claims, so that `bound_claims` and
`claim_mappings` see them. If a fetch fails, so does the login, because a login without groups would take the user out of
every external group.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct

from conclave.methods.jwt import entra
from conclave.methods.jwt.claims import claim, user_name, with_claim
from conclave.methods.jwt.gsuite import Workspace
from conclave.methods.jwt.key_sources import NO_RESPONSE, health, providers_of
from conclave.methods.jwt.provider_config import AZURE, GROUP_SEPARATORS, GSUITE
from conclave.methods.jwt.roles import Role
from conclave.methods.jwt.settings import Config
from conclave.sdk import InvalidRequest, MountContext, Unavailable
from conclave.sdk.connectors.http_client import HttpClients
from conclave.sdk.jwt import Claims

DIRECTORY: Final = "directory API"
"""The directory's name in reports of a provider's health."""


class _GraphSettings(Struct, frozen=True):
    authorities_pem: str


def needs_directory(config: Config, role: Role, claims: Claims) -> bool:
    """Whether a login has to query the provider's directory."""
    custom = config.custom
    if custom.fetches_schemas or (role.groups_claim and custom.fetch_groups):
        return True
    # For a user with too many groups, a token of Entra ID has an address instead of the claim (`entra.py`).
    return custom.provider == AZURE and bool(role.groups_claim) and claim(claims, role.groups_claim) is None


def with_split_groups(config: Config, role: Role, claims: Claims) -> Claims:
    """Return the claims with a list of groups, if the provider sends them as one string."""
    separator = GROUP_SEPARATORS.get(config.custom.provider)
    groups = claim(claims, role.groups_claim) if separator and role.groups_claim else None
    return with_claim(claims, role.groups_claim, groups.split(separator)) if isinstance(groups, str) else claims


async def from_directory(ctx: MountContext, config: Config, role: Role, claims: Claims, access_token: str) -> Claims:
    """Return the completed claims of a login that `needs_directory`.

    Raises:
        InvalidRequest: the directory rejects the request, or cannot be reached.
    """
    custom = config.custom
    if custom.provider != GSUITE:  # The only other directory is that of Entra ID.
        with _fetching(ctx, "groups"):
            return with_claim(claims, role.groups_claim, await _entra_groups(ctx, config, role, claims, access_token))
    user = user_name(claims, role.user_claim, is_pointer=role.is_user_claim_pointer)
    workspace = ctx.resource("workspace", custom, Workspace)
    if custom.fetches_schemas:
        with _fetching(ctx, "user info"):
            claims = {**claims, **await workspace.custom_schemas(ctx, user)}
    if custom.fetch_groups and role.groups_claim:
        with _fetching(ctx, "groups"):
            claims = with_claim(claims, role.groups_claim, await workspace.groups(ctx, user))
    return claims


async def _entra_groups(ctx: MountContext, config: Config, role: Role, claims: Claims, access_token: str) -> list[str]:
    if config.custom.fetch_groups:
        host = ""  # that of the global cloud
        if config.address:
            # With `oidc_discovery_url`, there is one provider, and its discovery document names the host.
            (provider,) = providers_of(ctx, config)
            host = (await provider.endpoints()).msgraph_host
        address = entra.own_groups_address(host)
    else:
        address = entra.source_address(claims, role.groups_claim)
    # Graph's certificate is from a public CA. But as in Vault, if `oidc_discovery_ca_pem` is set, only those CAs are trusted.
    clients = ctx.resource("graph", _GraphSettings(config.authorities_pem), lambda it: HttpClients(it.authorities_pem))
    return await entra.member_groups(clients, address, access_token)


@contextmanager
def _fetching(ctx: MountContext, what: str) -> Iterator[None]:
    try:
        with health(ctx).watching(DIRECTORY):
            yield
    except Unavailable:
        raise InvalidRequest(f"failed to fetch {what}: {NO_RESPONSE}") from None
    except InvalidRequest as error:
        raise InvalidRequest(f"failed to fetch {what}: {', '.join(error.messages)}") from None
