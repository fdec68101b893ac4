"""Groups of Entra ID from Microsoft Graph, for the provider `azure`.

If a user is in more than 200 groups, the token lists none of them. It has an address of Graph instead, which this module
calls with the user's access token:

    {"_claim_names": {"groups": "src1"}, "_claim_sources": {"src1": {"endpoint": "https://…/getMemberObjects"}}}

Source: OpenID Connect Core 1.0, section 5.6.2 (distributed claims); Microsoft Graph, "getMemberObjects".
"""

import re
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from conclave.methods.jwt.claims import pointed
from conclave.sdk import InvalidRequest
from conclave.sdk.connectors.http_client import HttpClients, rejected
from conclave.sdk.connectors.retries import with_retries
from conclave.sdk.jwt import Claims

GRAPH_HOST: Final = "graph.microsoft.com"
_SUCCESSORS: Final = {
    "https://graph.windows.net/": f"https://{GRAPH_HOST}/v1.0/",
    "https://graph.microsoftazure.us/": "https://graph.microsoft.us/v1.0/",
}
"""Tokens still name the retired Azure AD Graph. This has the address of Microsoft Graph that replaces each."""
_BEARER: Final = re.compile(r"[!-~]+")
"""An access token that a header can carry: printable ASCII without spaces."""


class _Memberships(Struct):
    value: list[str]


def own_groups_address(graph_host: str) -> str:
    """Return the address that lists the groups of an access token's user; an empty host is that of the global cloud."""
    return f"https://{graph_host or GRAPH_HOST}/v1.0/me/getMemberObjects"


def source_address(claims: Claims, groups_claim: str) -> str:
    """Return the address that verified claims name instead of the groups.

    Raises:
        InvalidRequest: they name none.
    """
    source = pointed(claims, f"/_claim_names/{groups_claim.removeprefix('/')}")
    sources = claims.get("_claim_sources")
    named = sources.get(source) if isinstance(source, str) and isinstance(sources, Mapping) else None
    address = named.get("endpoint") if isinstance(named, Mapping) else None
    if not isinstance(address, str):
        raise InvalidRequest(f'"{groups_claim}" claim not found in token, nor in _claim_names and _claim_sources')
    for retired, successor in _SUCCESSORS.items():
        if address.startswith(retired):
            return successor + address.removeprefix(retired)
    return address


async def member_groups(clients: HttpClients, address: str, access_token: str) -> list[str]:
    """Return the ids of a user's groups, also of nested ones.

    Raises:
        InvalidRequest: there is no access token, or Graph rejects it.
        Unavailable: Graph cannot be reached.
    """
    if not _BEARER.fullmatch(access_token):
        raise InvalidRequest(
            "Microsoft Graph needs an access token: use the response type 'code', "
            "or send distributed_claim_access_token with the jwt"
        )
    headers = {"Authorization": f"Bearer {access_token}"}
    value = {"securityEnabledOnly": False}
    reply = await with_retries(lambda: clients.call("POST", address, value=value, headers=headers), is_idempotent=True)
    if not reply.is_success:
        raise rejected(reply, "Microsoft Graph rejects the request")
    return reply.read(_Memberships).value
