"""oidc/provider, oidc/scope: OpenID Connect providers, and the claims that applications can request.

A *provider* is an issuer through which applications (*clients*) let users log in with this server. A *scope* is a template
of claims, which a client requests by the scope's name. `records.py` stores both.
"""

from collections.abc import Iterable
from typing import Annotated, Any

from msgspec import Meta, Struct, structs

from conclave.core.context.request_context import RequestContext
from conclave.engines.identity.oidc.claims import Template, checked_template, claim_names
from conclave.engines.identity.oidc.discovery import WriteIssuer, checked_origin, provider_issuer, store_first_origin
from conclave.engines.identity.oidc.records import OPENID, Provider, Scope, allows
from conclave.engines.identity.records import in_pieces
from conclave.engines.identity.settings import Name, Names, shown, updated
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    Later,
    Page,
    Response,
    keeps_omitted,
    list_details,
    operation,
    refers_to,
)


@keeps_omitted
class WriteProvider(WriteIssuer):
    """The settings of a provider; missing ones stay unchanged."""

    allowed_client_ids: Annotated[
        Names | None,
        Meta(description="Clients that may use the provider; `*`: all."),
        refers_to("oidc/client", also=("*",), is_checked=False, id_key="client_id"),
    ] = None
    scopes_supported: Annotated[
        Names | None, Meta(description="Scopes that clients can request."), refers_to("oidc/scope")
    ] = None


class ListProviders(Page):
    """A page of providers."""

    allowed_client_id: Annotated[str, Meta(description="Only providers that this client may use.")] = ""


@keeps_omitted
class WriteScope(Struct):
    """The settings of a scope; missing ones stay unchanged."""

    template: Template = None
    description: Annotated[Name | None, Meta(description="Free text.")] = None


class ProviderOperations(Engine):
    @operation("oidc/provider", list=ListProviders)
    def list_providers(self, ctx: RequestContext, body: ListProviders) -> Later:
        """List the providers, with their settings."""
        return _listed(ctx, body)

    @operation("oidc/provider/{name}", read=True)
    def read_provider(self, ctx: RequestContext, name: str) -> Response:
        """Show a provider."""
        return Response(_described(ctx, Provider.at_path(ctx, name)))

    @operation("oidc/provider/{name}", update=WriteProvider)
    def write_provider(self, ctx: Context, name: str, body: WriteProvider) -> Response:
        """Create or change a provider."""
        provider = updated(Provider.find(ctx, name) or Provider(name), body)
        scopes = [scope for scope in provider.scopes_supported if scope != OPENID]  # `openid` is always supported.
        structs.replace(provider, issuer=checked_origin(provider.issuer), scopes_supported=scopes).save(ctx)
        # Without a configured issuer, the leader's address is used. Store it once, so that a new leader changes no issuer.
        store_first_origin(ctx)
        if conflict := conflict_of(Scope.known(ctx, scope) for scope in scopes):
            ctx.warn(f"Found {conflict}. A client cannot request both.")
        return Response()

    @operation("oidc/provider/{name}", delete=True)
    def delete_provider(self, ctx: Context, name: str) -> Response:
        """Remove a provider."""
        return Provider.delete(ctx, name)

    @operation("oidc/scope", list=Page)
    def list_scopes(self, ctx: Context, body: Page) -> Response:
        """List the scopes."""
        return Scope.listing(ctx, body)

    @operation("oidc/scope/{name}", read=True)
    def read_scope(self, ctx: Context, name: str) -> Response:
        """Show a scope."""
        return Response(shown(Scope.at_path(ctx, name), WriteScope))

    @operation("oidc/scope/{name}", update=WriteScope)
    def write_scope(self, ctx: Context, name: str, body: WriteScope) -> Response:
        """Create or change a scope."""
        if name == OPENID:
            raise InvalidRequest(f'the "{OPENID}" scope name is reserved')
        if " " in name:
            raise InvalidRequest("the name of a scope cannot contain spaces")
        scope = updated(Scope.find(ctx, name) or Scope(name), body)
        return structs.replace(scope, template=checked_template(scope.template)).save(ctx)

    @operation("oidc/scope/{name}", delete=True)
    def delete_scope(self, ctx: Context, name: str) -> Response:
        """Remove a scope that no provider uses."""
        return Scope.delete(ctx, name)


def conflict_of(scopes: Iterable[Scope]) -> str:
    """Describe the first claim that two of these scopes set; "" if there is none."""
    owners: dict[str, str] = {}
    for scope in scopes:
        for claim in claim_names(scope.template):
            owner = owners.setdefault(claim, scope.name)
            if owner != scope.name:
                return f'scope templates with conflicting top-level keys: "{claim}" in "{owner}" and "{scope.name}"'
    return ""


async def _listed(ctx: RequestContext, body: ListProviders) -> Response:
    # The limit counts only the providers that pass the filter, so the names are read without it.
    providers = (Provider.find(ctx, name) for name in Provider.names(ctx, Page(after=body.after)))
    wanted = body.allowed_client_id
    found = {}
    async for provider in in_pieces(providers):
        if provider and (not wanted or allows(provider, wanted)):
            found[provider.name] = _described(ctx, provider)
            if len(found) == body.limit:
                break
    return list_details(found, body)


def _described(ctx: RequestContext, provider: Provider) -> dict[str, Any]:
    return shown(provider, WriteProvider) | {"issuer": provider_issuer(ctx, provider)}
