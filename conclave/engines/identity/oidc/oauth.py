"""The errors and checks that the endpoints of Conclave's own OpenID Connect provider share.

A *client* is an application that users sign in to. Its *assignments* name the entities and groups that may do so. A *scope*
is a set of claims that it can request. `records.py` has these records.

Source: RFC 6749 (OAuth 2.0), RFC 6750 (bearer tokens).
"""

from http import HTTPStatus
from typing import Final

from msgspec import Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.identity.entities import Entity
from conclave.engines.identity.oidc.providers import conflict_of
from conclave.engines.identity.oidc.records import ALLOW_ALL, OPENID, Assignment, Client, Provider, Scope
from conclave.engines.identity.records import identities
from conclave.sdk import Context, Response

CODE_TICKET: Final = "oidc-code"
"""The kind of ticket (`core/login/tickets.py`) that keeps the `Grant` of an authorization code until the code is used."""
INVALID_REQUEST: Final = "invalid_request"
_CHALLENGES: Final = {"invalid_client": "Basic", "invalid_token": 'Bearer error="invalid_token"'}
"""The error codes of a failed authentication, each with its header `WWW-Authenticate`."""


class OAuthError(Exception):
    """A rejection in OAuth's format. It is sent as a response, so the request's changes are kept."""

    def __init__(self, code: str, description: str) -> None:
        super().__init__(description)
        self.code = code

    def respond(self, status: int = HTTPStatus.BAD_REQUEST, **more: str) -> Response:
        """Return the response, with more fields; failed authentication always has the status 401."""
        data = {"error": self.code, "error_description": str(self), **more}
        if self.code in _CHALLENGES:
            headers = {"WWW-Authenticate": _CHALLENGES[self.code]}
            return Response(data, is_bare=True, status=int(HTTPStatus.UNAUTHORIZED), headers=headers)
        return Response(data, is_bare=True, status=int(status))


class Grant(Struct, frozen=True, array_like=True):
    """The record behind an authorization code. New fields go last, with defaults."""

    provider: str
    client_id: str
    entity_id: str
    redirect_uri: str
    scope: str
    nonce: str
    code_challenge: str
    code_challenge_method: str
    auth_time_seconds: int  # 0: the client did not request it


def provider_named(ctx: Context, name: str) -> Provider:
    """Return a provider, or raise `OAuthError`."""
    provider = Provider.find(ctx, name)
    if provider is None:
        raise OAuthError(INVALID_REQUEST, "provider not found")
    return provider


def granted_scopes(ctx: Context, provider: Provider, requested: str) -> list[Scope]:
    """Return the requested scopes that a provider supports; the standard says to ignore others.

    Raises:
        OAuthError: `openid` is missing, or two scopes set the same claim.
    """
    names = set(requested.split())
    if OPENID not in names:
        raise OAuthError(INVALID_REQUEST, f'scope parameter must contain the "{OPENID}" value')
    scopes = [Scope.known(ctx, name) for name in provider.scopes_supported if name in names]
    if conflict := conflict_of(scopes):
        raise OAuthError(INVALID_REQUEST, f"found {conflict}")
    return scopes


def scope_text(scopes: list[Scope]) -> str:
    """Return granted scopes in the form of the parameter `scope`."""
    return " ".join([OPENID, *(scope.name for scope in scopes)])


def assigned_entity(ctx: RequestContext, client: Client, entity_id: str, error_code: str) -> Entity:
    """Return an entity that may use a client now, or raise `OAuthError` with this code."""
    store = identities(ctx)
    entity = store.resolve_entity(entity_id)
    if entity is None or entity.is_disabled:
        raise OAuthError(error_code, "an enabled identity entity must be associated with the request")
    if ALLOW_ALL not in client.assignments:
        ids = store.ids_of(entity)
        assignments = (Assignment.known(ctx, name) for name in client.assignments)
        if all(ids.isdisjoint(each.entity_ids + each.group_ids) for each in assignments):
            raise OAuthError(error_code, "identity entity not authorized by client assignment")
    return entity
