"""Issuers, and the public documents below `.well-known`: the configuration and the key set.

Verifiers compare the issuer, so it must not change with the leader. By default it starts with the API address of the node
that led when the first role, client, provider or setting was written. If no member has that address any more, as after a
move or a restore, the issuer still stays. But verifiers fetch their keys from there, so the report lists it.

Two kinds of tokens have an issuer. *Identity tokens* are generated from roles, and share one issuer. An OpenID *provider*
issues ID tokens to its *clients*, which are applications, and has its own issuer.

An issuer is an *origin* (scheme, host and port), followed by a path such as `/v1/identity/oidc`. The *first origin* is the
stored default. The `risks_of_…` functions find the problems that `sys/reports` lists, each with the fields of a write that
solves it.

Source: OpenID Connect Discovery 1.0.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Annotated, Any, Final
from urllib.parse import quote

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext, core_context
from conclave.engines.identity.oidc.records import ANY, OPENID, Client, Key, Provider, Role
from conclave.engines.identity.settings import Name
from conclave.sdk import (
    Context,
    Engine,
    InvalidRequest,
    MountContext,
    Response,
    Unavailable,
    hints,
    keeps_omitted,
    operation,
)
from conclave.sdk.engine.risks import Risk
from conclave.sdk.formats import clean_value
from conclave.sdk.key_pairs import ALGORITHMS

_ORIGIN: Final = re.compile(r"https?://(?:[\w.-]+|\[[0-9A-Fa-f:.]+\])(?::\d{1,5})?", re.ASCII)

ISSUER_RECORD: Final = "oidc/issuer"
_FIRST_ORIGIN: Final = "oidc/first-origin"
_ANY_ORIGIN: Final = "https://HOST:PORT"
"""What the report proposes; only the operator knows where verifiers reach the cluster."""


@keeps_omitted
class WriteIssuer(Struct):
    """The address at which applications reach the cluster."""

    issuer: Annotated[
        Name | None,
        Meta(description="The issuer's scheme, host and port; the API address of the first leader by default."),
    ] = None


class DiscoveryOperations(Engine):
    """The operations on issuers and public documents."""

    @operation("oidc/config", read=True)
    @hints(title="OIDC issuer")
    def read_issuer(self, ctx: Context) -> Response:
        """Show the issuer of identity tokens."""
        if problem := _problem_of_tokens(ctx):
            ctx.advise(f"{problem}; set issuer")
        return Response({"issuer": _configured_origin(ctx)})

    @operation("oidc/config", update=WriteIssuer)
    def write_issuer(self, ctx: Context, body: WriteIssuer) -> Response:
        """Set the issuer of identity tokens."""
        store_first_origin(ctx)
        if body.issuer is not None:
            ctx.storage.put(ISSUER_RECORD, checked_origin(body.issuer).encode())
        if body.issuer:
            ctx.warn('If "issuer" is set explicitly, all tokens must be validated against that address.')
        return Response()

    @operation("oidc/.well-known/openid-configuration", read=True, authenticated=False)
    def describe_issuer(self, ctx: RequestContext) -> Response:
        """Return the discovery document of identity tokens."""
        return Response(_document(token_issuer(ctx), "id_token"), is_bare=True)

    @operation("oidc/.well-known/keys", read=True, authenticated=False)
    def read_key_set(self, ctx: Context) -> Response:
        """Return the public keys that verify identity tokens."""
        return Response({"keys": keys_used_by(ctx, Role)}, is_bare=True)

    @operation("oidc/provider/{name}/.well-known/openid-configuration", read=True, authenticated=False)
    def describe_provider(self, ctx: RequestContext, name: str) -> Response:
        """Return the discovery document of a provider."""
        provider = Provider.at_path(ctx, name)
        issuer = provider_issuer(ctx, provider)
        more = {
            # Users open this endpoint in a browser, so it is a page of the web interface.
            "authorization_endpoint": issuer.replace(_path(ctx), _path(ctx, "/ui/vault/"), 1) + "/authorize",
            "token_endpoint": f"{issuer}/token",
            "userinfo_endpoint": f"{issuer}/userinfo",
            "request_parameter_supported": False,
            "request_uri_parameter_supported": False,
            "scopes_supported": [*provider.scopes_supported, OPENID],
            "claims_supported": [],
            "grant_types_supported": ["authorization_code"],
            "token_endpoint_auth_methods_supported": ["none", "client_secret_basic", "client_secret_post"],
            "code_challenge_methods_supported": ["plain", "S256"],
        }
        return Response(_document(issuer, "code") | more, is_bare=True)

    @operation("oidc/provider/{name}/.well-known/keys", read=True, authenticated=False)
    def read_provider_key_set(self, ctx: Context, name: str) -> Response:
        """Return the public keys of a provider's clients."""
        client_ids = Provider.at_path(ctx, name).allowed_client_ids
        if ANY in client_ids:
            return Response({"keys": keys_used_by(ctx, Client)}, is_bare=True)
        clients = [Client.with_id(ctx, client_id) for client_id in client_ids]
        key_names = {client.key for client in clients if client}
        return Response({"keys": _published(ctx, sorted(key_names))}, is_bare=True)


def checked_origin(text: str) -> str:
    """Return the start of an issuer, or "" for the default.

    Raises:
        InvalidRequest: it is not an HTTP address without a path.
    """
    origin = clean_value(text).removesuffix("/")
    if origin and _ORIGIN.fullmatch(origin) is None:
        raise InvalidRequest(
            "invalid issuer, which must include only a scheme, host, and optional port (e.g. https://example.com:8200)"
        )
    return origin


def store_first_origin(ctx: Context) -> None:
    """Make the leader's address the default origin for good, unless there is one."""
    if not ctx.storage.exists(_FIRST_ORIGIN):
        with suppress(Unavailable):  # Without an address, only a configured issuer can sign.
            ctx.storage.put(_FIRST_ORIGIN, core_context(ctx).runtime.leader_address.encode())


def risks_of_issuers(ctx: MountContext, _path: str) -> Iterator[Risk]:
    """Yield a risk if the issuer is outside the cluster, or follows the leader, as it does after an import."""
    if problem := _problem_of_tokens(ctx):
        yield Risk(problem, {"issuer": _ANY_ORIGIN})
    if ctx.storage.exists(_FIRST_ORIGIN):
        return
    origin = _configured_origin(ctx)
    # Without a first origin, the default is the address of the current leader. The tokens of roles use the default unless an
    # origin is configured, and those of clients unless their provider has an issuer of its own.
    roles_use_default = not origin and Role.names(ctx)
    clients_use_default = Client.names(ctx) and not all(
        Provider.known(ctx, name).issuer for name in Provider.names(ctx)
    )
    if roles_use_default or clients_use_default:
        # Any write of `oidc/config` stores the first origin, so the proposed write repeats the current setting.
        yield Risk("the issuer of its tokens changes with the leader", {"issuer": origin})


def risks_of_provider(ctx: MountContext, name: str) -> Iterator[Risk]:
    """Yield a risk if the clients of a provider are sent to an address outside the cluster."""
    provider = Provider.find(ctx, name)
    if provider is None or provider.issuer:
        return
    if not Client.names(ctx):
        return
    if problem := _problem_of_first_origin(ctx):
        yield Risk(problem, {"issuer": _ANY_ORIGIN})


# The `_problem_of_…` functions return the text of a risk, or "" if there is none.
def _problem_of_tokens(ctx: Context) -> str:
    if _configured_origin(ctx) or not Role.names(ctx):
        return ""
    return _problem_of_first_origin(ctx)


def _problem_of_first_origin(ctx: Context) -> str:
    origin = (ctx.storage.get(_FIRST_ORIGIN) or b"").decode()
    if not origin or origin in core_context(ctx).runtime.member_addresses:
        return ""
    return f"verifiers fetch the keys for its tokens from {origin}, which is no longer the api_addr of a member"


def _default_origin(ctx: RequestContext) -> str:
    return (ctx.storage.recall(_FIRST_ORIGIN, bytes) or b"").decode() or ctx.runtime.leader_address


def _path(ctx: Context, prefix: str = "/v1/") -> str:
    return f"{prefix}{quote(ctx.request.namespace)}identity/oidc"


def token_issuer(ctx: RequestContext) -> str:
    """Return the issuer of identity tokens."""
    return (_configured_origin(ctx) or _default_origin(ctx)) + _path(ctx)


def is_token_issuer(ctx: Context, issuer: str) -> bool:
    """Whether the issuer of a token with our signature is that of identity tokens, and not that of a provider."""
    origin = _configured_origin(ctx)
    if origin:
        return issuer == origin + _path(ctx)
    # A token with the default origin may have the address of an earlier leader, so only the path is compared.
    return issuer.endswith(_path(ctx))


def provider_issuer(ctx: RequestContext, provider: Provider) -> str:
    """Return the issuer of a provider's tokens."""
    return f"{provider.issuer or _default_origin(ctx)}{_path(ctx)}/provider/{quote(provider.name)}"


def keys_used_by(ctx: Context, kind: type[Role | Client]) -> list[dict[str, str]]:
    """Return the public keys of all roles, or of all clients."""
    return _published(ctx, (name for name in Key.names(ctx) if Key(name).is_used_by(ctx, kind)))


def _published(ctx: Context, names: Iterable[str]) -> list[dict[str, str]]:
    return [jwk for name in names for jwk in Key.known(ctx, name).published(ctx.now_ns)]


def _configured_origin(ctx: Context) -> str:
    return (ctx.storage.recall(ISSUER_RECORD, bytes) or b"").decode()


def _document(issuer: str, response_type: str) -> dict[str, Any]:
    return {
        "issuer": issuer,
        "jwks_uri": f"{issuer}/.well-known/keys",
        "response_types_supported": [response_type],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": list(ALGORITHMS),
    }
