"""The operations of the jwt auth method.

A client that has a signed token logs in with one request. A login through a browser takes several:

    `oidc/auth_url`         returns the provider's login page, with a `state` that is the encrypted `BegunLogin`
    POST `oidc/callback`    only in the response mode `form_post`: the browser posts the provider's result, which is stored
    GET `oidc/callback`     the client sends the `state`, and gets its token

Each `state` must give only one token. So a successful login stores `ended/ID`, which `sweep` removes when the `state` has
expired. `logins.py` checks signatures and claims for both kinds of login.
"""

from typing import Annotated, Final, override

import jwt  # noqa: F401  (workers need it at their first request)
from msgspec import Meta, Struct, structs

from conclave.methods.jwt import browser, form_post, provider_config, public_issuers
from conclave.methods.jwt.addresses import accepts_unverified
from conclave.methods.jwt.browser import (
    ADDRESS_CHARACTERS_MAX,
    LOGIN_SECONDS_MAX,
    NONCE_CHARACTERS_MAX,
    BegunLogin,
    Returned,
)
from conclave.methods.jwt.completion import DIRECTORY
from conclave.methods.jwt.form_post import POSTED_CODE, POSTED_SUFFIX, Posted, Problems, posted_path
from conclave.methods.jwt.key_sources import NO_RESPONSE, health, problem_of, providers_of, status_of
from conclave.methods.jwt.logins import Attempt, browser_login, token_login
from conclave.methods.jwt.risks import risks_of_role
from conclave.methods.jwt.roles import BROWSER, Role, WriteRole, changed
from conclave.methods.jwt.roles import described as described_role
from conclave.methods.jwt.settings import FORM_POST, Config, WriteConfig, checked, described
from conclave.sdk import (
    Context,
    InvalidRequest,
    IssuedToken,
    Later,
    MountContext,
    PermissionDenied,
    RequestError,
    Response,
    Step,
    Storage,
    TokenParameters,
    Unavailable,
    hints,
    operation,
    or_not_found,
    unsupported_operation,
)
from conclave.sdk.auth.checks import check_origin
from conclave.sdk.auth.identity_provider import LOGIN_ENDPOINTS, USERINFO
from conclave.sdk.auth.named_roles import RoleMethod, role_at_renewal, role_path
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.risks import Reviewed
from conclave.sdk.fields.bodies import decode_fields
from conclave.sdk.formats import NANOSECONDS, clean_value
from conclave.sdk.names import DEFAULT

_EXPIRED: Final = "Expired or missing OAuth state."


class TokenLogin(Struct):
    role: Annotated[str, Meta(description="The role; `default_role` of the configuration if not set.")] = ""
    jwt: Annotated[str, Meta(description="Required. The signed token.")] = ""
    distributed_claim_access_token: Annotated[
        str, Meta(description="Entra ID: an access token for Microsoft Graph, if groups are fetched from there.")
    ] = ""


class BeginLogin(Struct):
    """The fields that begin a login through a browser."""

    role: Annotated[str, Meta(description="The role; `default_role` of the configuration if not set.")] = ""
    redirect_uri: Annotated[str, Meta(description="Required. Address to which the provider redirects the browser.")] = (
        ""
    )
    client_nonce: Annotated[str, Meta(description="A random string; the callback must then repeat it.")] = ""


class EndLogin(Struct):
    """The fields with which the browser returns from the provider."""

    state: Annotated[str, Meta(description="Required. The `state` in the address that `oidc/auth_url` returned.")] = ""
    code: Annotated[str, Meta(description="The authorization code.")] = ""
    id_token: Annotated[str, Meta(description="The ID token of the response type `id_token`; only in a POST.")] = ""
    client_nonce: Annotated[str, Meta(description="The `client_nonce` sent to `oidc/auth_url`.")] = ""
    error: Annotated[str, Meta(description="The provider's error if there is no code.")] = ""
    error_description: Annotated[str, Meta(description="Details of the error.")] = ""

    @property
    def problem(self) -> str:
        """The provider's error; empty if there is none."""
        return f"{self.error}: {self.error_description}"[:300] if self.error else ""


class Jwt(RoleMethod):
    """Login with signed tokens or through a browser."""

    type = "jwt"
    importer = "conclave.methods.jwt.importing:JwtImporter"
    # A worker or a standby may run these handlers, and the leader then commits their changes.
    preparable = frozenset({"login", "renewal"})
    calls_outside = True
    # The core calls `sweep` for the records in this directory. A mount that is recovered from a snapshot omits them.
    swept = "ended/"
    leased = ("ended/",)
    # A write to `config` that has waited for an approval runs only if the stored record has not changed meanwhile.
    subjects = (Subject("config", lambda ctx: ctx.storage.get("config")),)
    # Reports show the unsafe settings of roles.
    reviewed = (Reviewed(roles_in("role/", is_lower_case=True), risks_of_role),)
    # For the routes that `RoleMethod` supplies: the record of a role, and its fields in the API.
    role_type = Role
    role_fields = staticmethod(described_role)

    # -- configuration --

    @operation("config", update=WriteConfig)
    async def write_config(self, ctx: MountContext, body: WriteConfig) -> Step:
        """Create or replace the configuration. It needs exactly one source of keys."""
        before = ctx.storage.get("config", Config) or Config(state_key=ctx.random(32))
        # A mount in a namespace must not use the node's files or credentials.
        is_confined = bool(ctx.request.namespace)
        config = await ctx.call(lambda: checked(body, before, is_confined=is_confined))
        problem = await problem_of(config)
        if problem and not body.skip_jwks_validation:
            raise InvalidRequest(problem)

        def write(step: MountContext) -> Response:
            step.storage.put("config", config)
            # The outages of the old provider say nothing about the new configuration.
            health(step).forget(LOGIN_ENDPOINTS, USERINFO, DIRECTORY, *(each.key_set for each in before.providers))
            for advice in provider_config.warnings_about(config.provider_config):
                step.advise(advice)
            return Response(warnings=[problem] if problem else [])

        return write

    # This read stores nothing. `writes=True` sends it to the leader, which keeps the providers open and knows their status.
    @operation("config", read=True, writes=True)
    # The web interface may still send it when a page opens.
    @hints(is_viewable=True)
    async def read_config(self, ctx: MountContext) -> Response:
        """Return the configuration, with the provider's status."""
        config = or_not_found(ctx.storage.get("config", Config))
        return Response(described(config, await status_of(providers_of(ctx, config))))

    # -- roles --

    @operation("role/{name}", update=WriteRole)
    def write_role(self, ctx: Context, name: str, body: WriteRole) -> Response:
        """Create or change a role. If omitted, `role_type` and `bound_claims_type` return to their defaults."""
        before = ctx.storage.get(role_path(name), Role)
        config = ctx.storage.get("config", Config)
        role = changed(before, body)
        if before and role.allows_strangers is None and not public_issuers.open_issuer(config, before):
            # At a public issuer, anybody can get a token, so a role without constraints admits strangers. A role that is
            # imported, or older than `allow_strangers`, has None there, which permits that. If its constraints have kept
            # strangers out so far, this write must not admit them without `allow_strangers=true`.
            public_issuers.check_role(config, structs.replace(role, allows_strangers=False))
        # `check_role` raises only if the role admits strangers although its `allows_strangers` is False.
        public_issuers.check_role(config, role)
        ctx.storage.put(role_path(name), role)
        return Response()

    @operation("role/{name}", read=True)
    @override
    def read_role(self, ctx: Context, name: str) -> Response:
        """Return a role."""
        role = or_not_found(ctx.storage.get(role_path(name), Role))
        # An older or imported role has None in these two fields, which counts as True. The read shows that True only if
        # the role makes use of the permission, so that other roles read as they do in Vault.
        if accepts_unverified(role):
            role = structs.replace(role, allows_unverified_email=True)
        if role.allows_strangers is None and public_issuers.open_issuer(ctx.storage.get("config", Config), role):
            role = structs.replace(role, allows_strangers=True)
        return Response(described_role(role))

    def renewal(self, ctx: MountContext, token: IssuedToken) -> TokenParameters:
        """Return the role's current token parameters, if it still gives all policies of the token."""
        role = role_at_renewal(ctx, token, Role)
        if not {DEFAULT, *role.parameters.policies}.issuperset(token.policies):
            raise InvalidRequest("policies have changed, not renewing")
        return role.parameters

    # -- logins with a token --

    @operation("login", update=TokenLogin, authenticated=False)
    def login(self, ctx: MountContext, body: TokenLogin) -> Response | Later:
        """Log in with a signed token."""
        config = _configured(ctx)
        name, role = _named_role(ctx, config, body.role)
        if role.type == BROWSER:
            raise InvalidRequest("role with oidc role_type is not allowed")
        text = clean_value(body.jwt)
        if not text:
            raise InvalidRequest("missing token")
        check_origin(ctx, role.parameters)
        return token_login(Attempt(ctx, config, name, role), text, clean_value(body.distributed_claim_access_token))

    def login_role(self, ctx: Context, path: str) -> str:
        """Return the role of a login, for rate limits. A login through a browser counts once, at its beginning."""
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
        redirect_uri, namespace = browser.allowed_redirect(body.redirect_uri, config, role)
        if role.type != BROWSER or not redirect_uri:
            return Response({"auth_url": ""})
        expires_seconds = ctx.now_ns // NANOSECONDS + LOGIN_SECONDS_MAX
        begun = BegunLogin(ctx.random(32), name, redirect_uri, body.client_nonce, expires_seconds)
        state = begun.sealed(config.state_key, ctx.random(12), namespace)
        try:
            page = await providers_of(ctx, config)[0].login_page()
        except Unavailable:
            raise Unavailable(NO_RESPONSE) from None
        return Response({"auth_url": browser.page_address(page, config, role, begun, state)})

    @operation(
        "oidc/callback",
        update=EndLogin,
        authenticated=False,
        storage_bound="one result for each login that the provider confirms, for ten minutes",
    )
    async def post_result(self, ctx: MountContext, body: EndLogin) -> Response | Step:
        """Take the provider's result in the response mode `form_post`; a read of this path then finishes the login."""
        config = _configured(ctx)
        if config.response_mode != FORM_POST:
            raise unsupported_operation()
        begun = browser.opened(body.state, config.state_key, ctx.now_ns / NANOSECONDS)
        if begun is None or not config.client_id or _has_ended(ctx, begun):
            return form_post.expired_page()
        page = form_post.accepted_page(ctx.mount.path, body.state)
        posted = ctx.storage.get(posted_path(begun), Posted)
        # The browser may post the same result again. Its code must not be exchanged twice: the provider may then revoke the
        # tokens that it has issued for it.
        if posted and posted.has(body.code, body.id_token):
            return page
        returned = await form_post.checked(ctx, config, begun, Returned(body.code, body.id_token, body.problem))
        if not (returned.code or returned.id_token):
            # Anybody can post, so a failure is not stored. Its reason stays in memory, for the client's GET.
            Problems.of(ctx).add(begun, returned.problem)
            return page

        def keep(step: MountContext) -> Response:
            if _has_ended(step, begun):
                return form_post.expired_page()
            step.storage.put(posted_path(begun), Posted(begun.expires_seconds, returned))
            return page

        return keep

    @operation("oidc/callback", read=EndLogin, authenticated=False, writes=True)
    async def end_login(self, ctx: MountContext, body: EndLogin) -> Step:
        """Finish a login through a browser."""
        config = _configured(ctx)
        begun = browser.opened(body.state, config.state_key, ctx.now_ns / NANOSECONDS)
        if begun is None or not config.client_id or _has_ended(ctx, begun):
            raise _failed(_EXPIRED)
        if begun.client_nonce and begun.client_nonce != body.client_nonce:
            raise InvalidRequest("invalid client_nonce")
        returned = _returned(ctx, config, begun, body)
        # In the implicit flow, the browser brings the ID token itself instead of a code.
        proof = returned.id_token if config.is_implicit else returned.code
        if not proof:
            raise _failed(f"No code or id_token received. {returned.problem}".strip())
        name, role = _named_role(ctx, config, begun.role)
        if role.type != BROWSER:
            raise _failed("The role is no longer of the type oidc.")
        check_origin(ctx, role.parameters)
        try:
            response = await browser_login(Attempt(ctx, config, name, role), begun, returned)
        except PermissionDenied:
            raise
        except Unavailable:
            raise _failed(NO_RESPONSE) from None
        except RequestError as error:
            raise _failed(", ".join(error.messages)) from None
        return lambda step: _end(step, begun, response)

    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        """Remove the record of a used `state`, or a posted result, after its expiration."""
        if path.endswith(POSTED_SUFFIX):
            posted = storage.get(path, Posted)
            expires_seconds = posted.expires_seconds if posted else 0
        else:
            expires_seconds = int(storage.get(path) or 0)
        if expires_seconds * NANOSECONDS < now_ns:
            storage.delete(path)

    @override
    def after_recovery(self, ctx: MountContext) -> None:
        # The snapshot lacks the `ended/` records of later logins, so their `state` could be used again. A new key makes
        # every earlier `state` invalid.
        if config := ctx.storage.get("config", Config):
            ctx.storage.put("config", structs.replace(config, state_key=ctx.random(32)))


class Oidc(Jwt):
    """Login through a browser with OpenID Connect; the same method as `jwt`."""

    type = "oidc"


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


def _failed(reason: str) -> InvalidRequest:
    return InvalidRequest(f"Conclave login failed. {reason}")


def _returned(ctx: MountContext, config: Config, begun: BegunLogin, body: EndLogin) -> Returned:
    """Return the provider's result for a login: the posted one, unless the request has another code.

    A client sends `POSTED_CODE` instead of a code to ask for the posted result. If there is no result at all, the return
    value has only the reason.
    """
    posted = ctx.storage.get(posted_path(begun), Posted)
    has_code = body.code not in ("", POSTED_CODE) and not config.is_implicit
    if posted and (not has_code or posted.has(body.code)):
        return posted.returned
    if has_code:
        return Returned(body.code)
    return Returned(problem=body.problem or Problems.of(ctx).get(begun))


def _has_ended(ctx: Context, begun: BegunLogin) -> bool:
    return ctx.storage.exists(f"ended/{begun.id}")


def _end(step: Context, begun: BegunLogin, login: Response) -> Response:
    """Record that a `state` is used, in the step of its login. Anybody can get a `state`, so a failure stores nothing."""
    if _has_ended(step, begun):
        raise _failed(_EXPIRED)
    step.storage.put(f"ended/{begun.id}", str(begun.expires_seconds).encode())
    step.storage.delete(posted_path(begun))
    return login
