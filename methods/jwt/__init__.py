"""The auth methods jwt and oidc: login with a token signed by an identity provider, or through a browser.

A role defines which claims a token needs, and how they become the name of the entity, its metadata and its external groups.
If the key is known, a login needs no call to the provider.

* `settings` the configuration
* `roles`    the fields of a role, and their validation
* `claims`   checks of a token's claims against a role
* `provider` the provider's endpoints and keys
* `browser`  login through a browser

Source: Vault's API page "JWT/OIDC auth method"; texts measured on a real server.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.core import redirect_uris
from conclave.core.bodies import decode_fields
from conclave.core.contract import (
    Context,
    IssuedToken,
    Later,
    Login,
    MountContext,
    Response,
    Step,
    Storage,
    TokenParameters,
    operation,
)
from conclave.core.errors import InvalidRequest, NotFound, PermissionDenied, RequestError, Unavailable
from conclave.core.provider_health import health_of
from conclave.core.signed_tokens import (
    ALGORITHMS,
    BadToken,
    Claims,
    PublicKey,
    SignedToken,
    audiences,
    check_audience,
    check_times,
    read_public_key,
    read_token,
    verified_claims,
)
from conclave.methods.common import check_origin, check_unchanged
from conclave.methods.jwt import browser
from conclave.methods.jwt.browser import ADDRESS_CHARACTERS_MAX, LOGIN_SECONDS_MAX, NONCE_CHARACTERS_MAX, BegunLogin
from conclave.methods.jwt.claims import check_bound, group_names, mapped, user_name
from conclave.methods.jwt.provider import KEY_SET, LOGIN_ENDPOINTS, USERINFO, Provider
from conclave.methods.jwt.roles import BROWSER, Role, WriteRole, changed
from conclave.methods.jwt.roles import described as described_role
from conclave.methods.jwt.settings import Config, WriteConfig, checked, described
from conclave.methods.named_roles import RoleMethod, role_at_renewal, role_path

NANOSECONDS: Final = 1_000_000_000


class TokenLogin(Struct):
    """The fields of a login with a token."""

    role: Annotated[str, Meta(description="The role; `default_role` of the configuration if not set.")] = ""
    jwt: Annotated[str, Meta(description="The signed token.")] = ""


class BeginLogin(Struct):
    """The fields that begin a login through a browser."""

    role: Annotated[str, Meta(description="The role; `default_role` of the configuration if not set.")] = ""
    redirect_uri: Annotated[str, Meta(description="Address to which the provider redirects the browser.")] = ""
    client_nonce: Annotated[str, Meta(description="Random text; the callback must then have the same.")] = ""


class EndLogin(Struct):
    """The query with which the browser returns from the provider."""

    state: Annotated[str, Meta(description="The `state` of the login page's address.")] = ""
    code: Annotated[str, Meta(description="The authorization code.")] = ""
    client_nonce: Annotated[str, Meta(description="The same text as at the beginning.")] = ""
    error: Annotated[str, Meta(description="The provider's error if there is no code.")] = ""
    error_description: Annotated[str, Meta(description="Details of the error.")] = ""


class Jwt(RoleMethod):
    """Login with signed tokens or through a browser."""

    type = "jwt"
    preparable = frozenset({"login"})
    calls_outside = True
    swept = "ended/"
    role_type = Role
    role_fields = staticmethod(described_role)

    # -- configuration --

    @operation("config", update=WriteConfig)
    async def write_config(self, ctx: MountContext, body: WriteConfig) -> Step:
        """Configure the identity provider or its keys."""
        before = ctx.storage.get("config", Config)
        state_key = before.state_key if before is not None else ctx.random(32)
        config = await ctx.in_thread(lambda: checked(body, state_key))
        problem = await _problem(config)
        if problem and not body.skip_jwks_validation:
            raise InvalidRequest(problem)

        def write(step: MountContext) -> Response:
            step.storage.put("config", config)
            health_of(step, Jwt.type).forget(KEY_SET, LOGIN_ENDPOINTS, USERINFO)
            return Response(warnings=[problem] if problem else [])

        return write

    @operation("config", read=True, writes=True)
    async def read_config(self, ctx: MountContext) -> Response:
        """Return the configuration, with the provider's status."""
        config = ctx.storage.get("config", Config)
        if config is None:
            raise NotFound
        provider = _provider(ctx, config)
        if provider is not None and not provider.keys:
            with suppress(Unavailable):
                await provider.newest_keys()
        return Response(described(config, provider.status if provider is not None else "valid"))

    # -- roles --

    @operation("role/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or change a role."""
        role = changed(ctx.storage.get(role_path(name), Role), body)
        ctx.storage.put(role_path(name), role)
        return Response()

    def renewal(self, ctx: MountContext, token: IssuedToken) -> TokenParameters:
        """Return the role's current token parameters."""
        role = role_at_renewal(ctx, token, Role)
        return role.parameters

    # -- logins with a token --

    @operation("login", update=TokenLogin, authenticated=False)
    def login(self, ctx: MountContext, body: TokenLogin) -> Response | Later:
        """Log in with a signed token."""
        config = _configured(ctx)
        name, role = _named_role(ctx, config, body.role)
        if role.type == BROWSER:
            raise InvalidRequest("role with oidc role_type is not allowed")
        if not body.jwt.strip():
            raise InvalidRequest("missing token")
        check_origin(ctx, role.parameters)
        try:
            token = read_token(body.jwt.strip())
        except BadToken as error:
            raise _unproven(error) from None
        provider = _provider(ctx, config)
        algorithms = config.algorithms or ALGORITHMS
        keys = [read_public_key(text) for text in config.public_keys] if provider is None else provider.keys
        try:
            claims = verified_claims(token, _fitting(token, keys), algorithms)
        except BadToken as error:
            if provider is None or token.header.alg not in algorithms:
                raise _unproven(error) from None
            prove = partial(_proven_by_new_key, provider, token, algorithms)
            return _login_later(prove, partial(_login, ctx, config, name, role))
        return Response(login=_login(ctx, config, name, role, claims))

    def login_role(self, ctx: Context, path: str) -> str:
        """Return the role of a login. A login through a browser counts once, at its beginning."""
        if path == "login":
            name = decode_fields(TokenLogin, ctx.request)[0].role
        elif path == "oidc/auth_url":
            name = decode_fields(BeginLogin, ctx.request)[0].role
        else:
            return ""
        return name or _configured(ctx).default_role

    # -- logins through a browser --

    @operation("oidc/auth_url", update=BeginLogin, authenticated=False)
    async def begin_login(self, ctx: MountContext, body: BeginLogin) -> Response:
        """Return the address of the provider's login page; an empty one if the role does not allow `redirect_uri`."""
        config = _configured(ctx)
        if not config.client_id:
            raise InvalidRequest("OIDC login is not configured for this mount")
        if not body.redirect_uri:
            raise InvalidRequest("missing redirect_uri")
        if len(body.redirect_uri) > ADDRESS_CHARACTERS_MAX or len(body.client_nonce) > NONCE_CHARACTERS_MAX:
            raise InvalidRequest("redirect_uri or client_nonce is too long")
        name, role = _named_role(ctx, config, body.role)
        if role.type != BROWSER or not redirect_uris.is_allowed(body.redirect_uri, role.allowed_redirect_uris):
            return Response({"auth_url": ""})
        expires_seconds = ctx.now_ns // NANOSECONDS + LOGIN_SECONDS_MAX
        begun = BegunLogin(ctx.random(32), name, body.redirect_uri, body.client_nonce, expires_seconds)
        state = begun.sealed(config.state_key, ctx.random(12))
        page = await _known_provider(ctx, config).login_page()
        address = browser.page_address(page, config, role, begun, state)
        return Response({"auth_url": address})

    @operation("oidc/callback", read=EndLogin, authenticated=False, writes=True)
    async def end_login(self, ctx: MountContext, body: EndLogin) -> Response:
        """Finish a login through a browser."""
        config = _configured(ctx)
        begun = browser.opened(body.state, config.state_key, ctx.now_ns / NANOSECONDS)
        if begun is None:
            raise _failed("Expired or missing OAuth state.")
        await ctx.atomically(lambda step: _end(step, begun))
        if begun.client_nonce not in ("", body.client_nonce):
            raise InvalidRequest("invalid client_nonce")
        if not body.code:
            reason = f" {body.error}: {body.error_description}"[:300] if body.error else ""
            raise _failed(f"No code or id_token received.{reason}")
        name, role = _named_role(ctx, config, begun.role)
        check_origin(ctx, role.parameters)
        try:
            claims = await _browser_claims(ctx, config, role, begun, body.code)
            login = _login(ctx, config, name, role, claims)
        except PermissionDenied:
            raise
        except RequestError as error:
            raise _failed(", ".join(error.messages)) from None
        return Response(login=login)

    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        """Remove the record of a used `state` after its expiration."""
        ended = storage.get(path)
        if ended is None or int(ended) * NANOSECONDS < now_ns:
            storage.delete(path)


class Oidc(Jwt):
    """The same method under its second name."""

    type = "oidc"


# -- configuration and roles --


async def _problem(config: Config) -> str:
    """Fetch the provider's keys over new connections; return the error, or an empty text."""
    if config.provider is None:
        return ""
    provider = Provider(config.provider)
    try:
        await provider.newest_keys()
    except Unavailable as error:
        what = "oidc discovery" if config.address else "jwks"
        return f"error checking {what} URL: {', '.join(error.messages)}"
    finally:
        await provider.aclose()
    return ""


def _configured(ctx: Context) -> Config:
    config = ctx.storage.recall("config", Config)
    if config is None:
        raise InvalidRequest("could not load configuration")
    return config


def _named_role(ctx: Context, config: Config, name: str) -> tuple[str, Role]:
    name = name.lower() or config.default_role
    if not name:
        raise InvalidRequest("missing role")
    role = ctx.storage.recall(role_path(name), Role) if "/" not in name else None
    if role is None:
        raise InvalidRequest(f'role "{name[:200]}" could not be found')
    return name, role


def _provider(ctx: MountContext, config: Config) -> Provider | None:
    if config.provider is None:
        return None
    return ctx.resource("provider", config.provider, lambda settings: Provider(settings, health_of(ctx, Jwt.type)))


def _known_provider(ctx: MountContext, config: Config) -> Provider:
    provider = _provider(ctx, config)
    assert provider is not None, "a configuration with a client has a provider"
    return provider


# -- logins --


def _refused(reason: object) -> InvalidRequest:
    return InvalidRequest(f"error validating token: {reason}")


def _unproven(reason: object) -> InvalidRequest:
    return _refused(f"error verifying token signature: {reason}")


def _failed(reason: str) -> InvalidRequest:
    return InvalidRequest(f"Conclave login failed. {reason}")


def _fitting(token: SignedToken, keys: Sequence[PublicKey]) -> list[PublicKey]:
    """Return the candidates for a token's signature: keys with its key id, or without any."""
    return [key for key in keys if not (key.id and token.header.kid) or key.id == token.header.kid]


async def _proven_by_new_key(provider: Provider, token: SignedToken, algorithms: Sequence[str]) -> Claims:
    """Fetch the provider's current keys, and return the claims of a token that is signed with one of them.

    Raises:
        BadToken: it is signed with none of them.
        Unavailable: the provider does not answer.
    """
    return verified_claims(token, _fitting(token, await provider.newest_keys()), algorithms)


async def _login_later(prove: Callable[[], Awaitable[Claims]], login: Callable[[Claims], Login]) -> Response:
    try:
        claims = await prove()
    except BadToken as error:
        raise _unproven(error) from None
    except Unavailable as error:
        raise _unproven(f"fetching keys: {', '.join(error.messages)}") from None
    return Response(login=login(claims))


def _login(ctx: Context, config: Config, name: str, role: Role, claims: Claims) -> Login:
    """Check verified claims against a role, and return the login.

    Raises:
        InvalidRequest: a claim is missing or has the wrong value.
    """
    if role.type != BROWSER:
        _check_token(ctx, config, role, claims)
    if role.bound_subject and claims.get("sub") != role.bound_subject:
        raise InvalidRequest("sub claim does not match bound subject")
    user = user_name(claims, role.user_claim, is_pointer=role.is_user_claim_pointer)
    metadata = mapped(claims, role.claim_mappings) | {"role": name}
    groups = group_names(claims, role.groups_claim) if role.groups_claim else None
    check_bound(role.bound_claims, claims, are_globs=role.has_globs)

    def confirm(storage: Storage) -> None:  # Any login may wait: for the provider, or for a second factor.
        if storage is not ctx.storage:  # otherwise, this is the transaction that has read both
            check_unchanged(storage, "config", config)
            check_unchanged(storage, role_path(name), role)

    return Login(user, user, role.parameters, metadata, confirm=confirm, groups=groups, role=name)


def _check_token(ctx: Context, config: Config, role: Role, claims: Claims) -> None:
    try:
        _check_claims(claims, config, role, ctx.now_ns / NANOSECONDS)
    except BadToken as error:
        raise _refused(error) from None


def _check_claims(claims: Claims, config: Config, role: Role, now_seconds: float) -> None:
    if config.bound_issuer and claims.get("iss") != config.bound_issuer:
        raise BadToken("invalid issuer (iss) claim")
    if role.bound_subject and claims.get("sub") != role.bound_subject:
        raise BadToken("invalid subject (sub) claim")
    if role.bound_audiences:
        check_audience(claims, role.bound_audiences)
    check_times(claims, role.leeways, now_seconds)
    if not role.bound_audiences and audiences(claims):
        raise InvalidRequest("audience claim found in JWT but no audiences bound to the role")


def _end(step: Context, begun: BegunLogin) -> Response:
    """Record that a `state` is used, whether or not the login succeeds."""
    if step.storage.exists(f"ended/{begun.id}"):
        raise _failed("Expired or missing OAuth state.")
    step.storage.put(f"ended/{begun.id}", str(begun.expires_seconds).encode())
    return Response()


async def _browser_claims(ctx: MountContext, config: Config, role: Role, begun: BegunLogin, code: str) -> Claims:
    """Exchange the code, and return the claims of the ID token and of the userinfo endpoint."""
    provider = _known_provider(ctx, config)
    with provider.watching(LOGIN_ENDPOINTS):
        answer = await browser.exchanged(provider, config, begun, code)
    issuer = (await provider.endpoints()).issuer
    if issuer != (config.bound_issuer or issuer):
        raise InvalidRequest("the identity provider is not the bound issuer")
    try:
        token = read_token(answer["id_token"])
        algorithms = config.algorithms or ["RS256"]
        try:
            claims: Claims = verified_claims(token, _fitting(token, provider.keys), algorithms)
        except BadToken:
            claims = await _proven_by_new_key(provider, token, algorithms)
        browser.check_id_token(claims, config, role, begun, issuer, ctx.now_ns / NANOSECONDS)
    except BadToken as error:
        raise InvalidRequest(f"id_token failed verification: {error}") from None
    access_token, subject = answer.get("access_token"), claims.get("sub")
    if not isinstance(access_token, str) or not isinstance(subject, str):
        return claims
    with provider.watching(USERINFO):
        return {**claims, **await browser.user_information(provider, access_token, subject)}
