"""The authorization endpoint of the OpenID Connect provider: exchanges the caller's token for a code for an application.

The application is the provider's `Client`. It later exchanges the code for tokens at the token endpoint. Until
then, a `Grant` with the details of the request is stored as a *ticket* that the code finds (`core/login/tickets.py`).

Browsers have no token, so they get a page (`sign_in.html`) that logs in through the ordinary API, calls the endpoint, and
returns to the application. Source: OpenID Connect Core 1.0, section 3.1.2; RFC 7636 (PKCE).
"""

from functools import cache
from pathlib import Path
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.login import tickets
from conclave.engines.identity.oidc import oauth
from conclave.engines.identity.oidc.oauth import INVALID_REQUEST, Grant, OAuthError
from conclave.engines.identity.oidc.records import PUBLIC, Client, Provider, allows
from conclave.sdk import HIDDEN, Context, Engine, Response, operation
from conclave.sdk.auth import redirect_uris
from conclave.sdk.crypto import new_base62
from conclave.sdk.formats import NANOSECONDS

PARAMETER_CHARACTERS_MAX: Final = 4096
type Parameter = Annotated[str, Meta(max_length=PARAMETER_CHARACTERS_MAX)]


class Application(Struct):
    """The application that requests a sign-in."""

    client_id: Annotated[
        Parameter,
        Meta(description="Required. The client's id. The token endpoint also accepts it by HTTP Basic authentication."),
    ] = ""
    redirect_uri: Annotated[
        Parameter,
        Meta(description="Required, except for the grant `client_credentials`. One of the client's `redirect_uris`."),
    ] = ""


class Authorize(Application):
    """An authentication request."""

    response_type: Annotated[Parameter, Meta(description="Required. Must be `code`.")] = ""
    scope: Annotated[Parameter, Meta(description="Required. Space-separated scopes, including `openid`.")] = ""
    state: Annotated[Parameter, Meta(description="Returned unchanged.")] = ""
    nonce: Annotated[Parameter, Meta(description="Copied into the ID token.")] = ""
    max_age: Annotated[
        int | None, Meta(description="The maximum age of the caller's token, in seconds; unlimited by default.")
    ] = None
    code_challenge: Annotated[Parameter, Meta(description="Required for public clients. The PKCE challenge.")] = ""
    code_challenge_method: Annotated[Parameter, Meta(description="`S256`, or `plain` by default.")] = ""
    request: Annotated[str, Meta(description="Rejected: request objects are not supported."), HIDDEN] = ""
    request_uri: Annotated[str, Meta(description="Rejected, like `request`."), HIDDEN] = ""


class AuthorizeOperations(Engine):
    """The operations that begin a sign-in."""

    # Even a read stores a ticket, so it needs `writes=True`.
    @operation("oidc/provider/{name}/authorize", read=Authorize, update=Authorize, writes=True)
    def authorize(self, ctx: RequestContext, name: str, body: Authorize) -> Response:
        """Return an authorization code for the caller's entity; it works once, within five minutes."""
        try:
            grant = _grant(ctx, oauth.provider_named(ctx, name), body)
        except OAuthError as error:
            return error.respond(state=body.state)
        code = new_base62(ctx.random, 32)
        tickets.issue(ctx.view, oauth.CODE_TICKET, code, grant)
        return Response({"code": code, "state": body.state}, is_bare=True)

    @operation("oidc/provider/{name}/sign-in", read=Application, authenticated=False)
    def sign_in_page(self, ctx: Context, name: str, body: Application) -> Response:
        """Return the sign-in page for browsers. It takes the same parameters as `authorize`."""
        try:
            # The page sends the browser to `redirect_uri` without a check of its own, so the address is checked here.
            _client(ctx, oauth.provider_named(ctx, name), body)
        except OAuthError as error:
            return error.respond()
        nonce = new_base62(ctx.random, 24)
        policy = (
            f"default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; connect-src 'self'; "
            "form-action 'none'; frame-ancestors 'none'; base-uri 'none'"
        )
        return Response(
            raw=_page().replace(b"$NONCE", nonce.encode()),
            content_type="text/html; charset=utf-8",
            headers={"Content-Security-Policy": policy, "Referrer-Policy": "same-origin"},
        )


@cache
def _page() -> bytes:
    return Path(__file__).with_name("sign_in.html").read_bytes()


def _client(ctx: Context, provider: Provider, body: Application) -> Client:
    """Return the client of a request, or raise `OAuthError` unless it may use this provider and this `redirect_uri`."""
    client = Client.with_id(ctx, body.client_id)
    if client is None:
        raise OAuthError("invalid_client_id", "client with client_id not found")
    if not body.redirect_uri:
        raise OAuthError(INVALID_REQUEST, "redirect_uri parameter is required")
    if not redirect_uris.is_allowed(body.redirect_uri, client.redirect_uris):
        raise OAuthError("invalid_redirect_uri", "redirect_uri is not allowed for the client")
    if not (allows(provider, client.client_id) and client.authorization_code):
        raise OAuthError("unauthorized_client", "client is not authorized to use the provider")
    return client


def _grant(ctx: RequestContext, provider: Provider, body: Authorize) -> Grant:
    client = _client(ctx, provider, body)
    token = ctx.token_record
    assert token is not None, "the operation is authenticated"
    _check_parameters(client, body)
    scopes = oauth.granted_scopes(ctx, provider, body.scope)
    entity = oauth.assigned_entity(ctx, client, token.entity_id, error_code="access_denied")
    # The cluster's time can miss real time, as in a pause of all nodes. `by_wall_clock` moves the token's creation back by
    # that much, so that its age includes the pause. The result is still a cluster's time; `to_wall` makes it a date.
    logged_in_ns = token.by_wall_clock(ctx.view).created_ns
    if body.max_age is not None and ctx.now_ns - logged_in_ns > body.max_age * NANOSECONDS:
        raise OAuthError("max_age_violation", "active re-authentication is required by max_age")
    auth_time_seconds = 0  # Without `max_age`, the client has not asked for the time of the login.
    if body.max_age is not None:
        auth_time_seconds = ctx.to_wall(logged_in_ns, ctx.now_ns) // NANOSECONDS
    return Grant(
        provider=provider.name,
        client_id=client.client_id,
        entity_id=entity.id,
        redirect_uri=body.redirect_uri,
        scope=oauth.scope_text(scopes),
        nonce=body.nonce,
        code_challenge=body.code_challenge,
        code_challenge_method=body.code_challenge_method,
        auth_time_seconds=auth_time_seconds,
    )


def _check_parameters(client: Client, body: Authorize) -> None:
    if body.request or body.request_uri:
        name = "request" if body.request else "request_uri"
        raise OAuthError(f"{name}_not_supported", f"{name} parameter is not supported")
    if not body.response_type:
        raise OAuthError(INVALID_REQUEST, "response_type parameter is required")
    if body.response_type != "code":
        raise OAuthError("unsupported_response_type", "unsupported response_type value")
    if body.max_age is not None and body.max_age < 1:
        raise OAuthError(INVALID_REQUEST, "max_age must be greater than zero")
    if client.client_type == PUBLIC and not body.code_challenge:
        raise OAuthError(INVALID_REQUEST, "PKCE is required for public clients")
    if body.code_challenge_method not in ("", "plain", "S256"):
        raise OAuthError(INVALID_REQUEST, "invalid code_challenge_method")
    if body.code_challenge and not 43 <= len(body.code_challenge) <= 128:  # RFC 7636, section 4.2
        raise OAuthError(INVALID_REQUEST, "invalid code_challenge")
