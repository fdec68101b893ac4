"""oidc/role, oidc/token, oidc/introspect: signed tokens about the caller's entity. Any node signs and checks them."""

from typing import Annotated

from msgspec import Meta, Struct, field, structs

from conclave.core.context.request_context import RequestContext
from conclave.engines.identity.oidc.claims import Template, checked_template, filled, standard_claims
from conclave.engines.identity.oidc.discovery import is_token_issuer, keys_used_by, token_issuer
from conclave.engines.identity.oidc.keys import save_with_key
from conclave.engines.identity.oidc.records import Key, Role, allows
from conclave.engines.identity.records import caller, identities, template_entity
from conclave.engines.identity.settings import Duration, Name, shown, updated
from conclave.sdk import (
    NOT_SECRET,
    Context,
    Engine,
    InvalidRequest,
    Page,
    Response,
    Step,
    hints,
    operation,
    refers_to,
    reset_by,
)
from conclave.sdk.crypto import new_base62
from conclave.sdk.formats import NANOSECONDS, clean_value
from conclave.sdk.jwt import BadToken, read_token, verified_claims
from conclave.sdk.key_pairs import ALGORITHMS, public_key


class WriteRole(Struct):
    """The settings of a role; missing ones stay unchanged."""

    key: Annotated[
        Name, Meta(description="Required for a new role. The signing key's name."), NOT_SECRET, refers_to("oidc/key")
    ] = ""
    template: Template = None
    ttl_seconds: Annotated[Duration, Meta(description="Lifetime of tokens; `24h` by default."), reset_by("24h")] = (
        field(default=0, name="ttl")
    )
    client_id: Annotated[Name, Meta(description="The audience of tokens; random by default.")] = ""


class Introspect(Struct):
    """A token to check."""

    token: Annotated[str, Meta(description="Required. The identity token.")] = ""
    client_id: Annotated[str, Meta(description="The audience that the token must have; any by default.")] = ""


class TokenOperations(Engine):
    """The operations on roles and identity tokens."""

    @operation("oidc/role", list=Page)
    def list_roles(self, ctx: Context, body: Page) -> Response:
        """List the roles of identity tokens."""
        return Role.listing(ctx, body)

    @operation("oidc/role/{name}", read=True)
    def read_role(self, ctx: Context, name: str) -> Response:
        """Show a role."""
        return Response(shown(Role.at_path(ctx, name), WriteRole))

    @operation("oidc/role/{name}", update=WriteRole)
    async def write_role(self, ctx: Context, name: str, body: WriteRole) -> Step:
        """Create or change a role."""
        return await save_with_key(ctx, lambda step: _configured(step, name, body))

    @operation("oidc/role/{name}", delete=True)
    def delete_role(self, ctx: Context, name: str) -> Response:
        """Remove a role."""
        return Role.delete(ctx, name)

    @operation("oidc/token/{name}", read=True)
    @hints(title="Generate a token", belongs_to="oidc/role")
    def sign_token(self, ctx: RequestContext, name: str) -> Response:
        """Return a signed token about the caller's entity."""
        entity = caller(ctx)
        role = Role.find(ctx, name)
        if role is None:
            raise InvalidRequest(f'role "{name}" not found')
        key = Key.known(ctx, role.key)
        if not allows(key, role.client_id):
            raise InvalidRequest(
                f'the key "{key.name}" does not list the client ID of the role "{name}" as an allowed client ID'
            )
        claims = filled([role.template], template_entity(ctx, entity), ctx.wall_ns)
        claims |= standard_claims(ctx, token_issuer(ctx), entity.id, role.client_id, role.ttl_seconds)
        current_pair = key.pairs[0]  # The other pair is the next one, which is published but does not sign yet.
        return Response({"client_id": role.client_id, "token": current_pair.sign(claims), "ttl": role.ttl_seconds})

    @operation("oidc/introspect", update=Introspect, writes=False)
    @hints(title="Verify an identity token")
    def introspect(self, ctx: RequestContext, body: Introspect) -> Response:
        """Tell whether an identity token is valid and its entity is enabled."""
        try:
            _verify(ctx, clean_value(body.token), clean_value(body.client_id))
        except BadToken as error:
            return Response({"active": False, "error": str(error)}, is_bare=True)
        return Response({"active": True}, is_bare=True)


def _configured(ctx: Context, name: str, body: WriteRole) -> Role:
    """Return the stored role, or a new one, with the request's changes. It is checked, but not stored."""
    before = Role.find(ctx, name) or Role(name, client_id=new_base62(ctx.random, 26))
    role = updated(before, body)
    if not role.key:
        raise InvalidRequest("the key parameter is required")
    key = Key.find(ctx, role.key)
    if key is None:
        raise InvalidRequest(f'cannot find key "{role.key}"')
    if role.ttl_seconds > key.verification_ttl_seconds:
        raise InvalidRequest("a role's token ttl cannot be longer than the verification_ttl of the key it references")
    return structs.replace(role, template=checked_template(role.template))


def _verify(ctx: RequestContext, text: str, client_id: str) -> None:
    """Raise `BadToken` unless the key of some role has signed the token, its claims hold, and its entity is enabled."""
    token = read_token(text)
    keys = (public_key(jwk) for jwk in keys_used_by(ctx, Role) if jwk["kid"] == token.header.kid)
    claims = verified_claims(token, keys, ALGORITHMS)
    now_seconds = ctx.wall_ns // NANOSECONDS
    if not is_token_issuer(ctx, claims["iss"]):
        raise BadToken("error validating claims: invalid issuer claim (iss)")
    if client_id and claims["aud"] != client_id:
        raise BadToken("error validating claims: invalid audience claim (aud)")
    if claims["exp"] <= now_seconds:
        raise BadToken("error validating claims: token is expired (exp)")
    if isinstance(claims.get("nbf"), int | float) and claims["nbf"] > now_seconds:
        raise BadToken("error validating claims: token not valid yet (nbf)")
    entity = identities(ctx).resolve_entity(claims["sub"])
    if entity is None or entity.is_disabled:
        raise BadToken("entity was not found" if entity is None else "entity is disabled")
