"""From a token to a login: the checks of its signature and claims, for logins with a token and through a browser.

Both kinds of login go through these stages:

1. The token is *proven*: its signature is verified with a known key, or else with keys that are fetched now.
2. Its standard claims are checked: issuer, subject, audience and times.
3. If the configuration requires it, the provider's *directory* of users adds groups and fields (`completion.py`).
4. The claims become a `Login`, and are compared with the role's `bound_claims`.

`token_login` returns a coroutine only if a stage must wait, or if the comparison is large (`GLOB_WORK_MAX`). Otherwise, a
standby or a worker can prepare the login.
"""

import json
import logging
import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from conclave.methods.jwt import browser, public_issuers
from conclave.methods.jwt.addresses import check_verified, unverified_address
from conclave.methods.jwt.browser import BegunLogin, Returned
from conclave.methods.jwt.claims import check_bound, check_bound_cooperatively, group_names, mapped, user_name
from conclave.methods.jwt.completion import from_directory, needs_directory, with_split_groups
from conclave.methods.jwt.key_sources import proven_by_known_key, proven_by_new_key, providers_of
from conclave.methods.jwt.roles import BROWSER, Role
from conclave.methods.jwt.settings import Config
from conclave.sdk import InvalidRequest, Later, Login, MountContext, Response, Storage, Unavailable
from conclave.sdk.auth.checks import check_unchanged
from conclave.sdk.auth.identity_provider import LOGIN_ENDPOINTS, Provider
from conclave.sdk.auth.named_roles import role_path
from conclave.sdk.connectors.deadlines import clock
from conclave.sdk.engine.responses import SubjectLogin
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.jwt import (
    ALGORITHMS,
    BadToken,
    Claims,
    SignedToken,
    audiences,
    check_audience,
    check_times,
    read_token,
)

log = logging.getLogger(__name__)

GLOB_WORK_MAX: Final = 50_000
"""Limit of the wildcards in `bound_claims` times the bytes of a token's claims, for a comparison without a pause.

That takes a few milliseconds at worst. A larger comparison runs in a coroutine, and lets other requests run in between.
"""
LOGGED_CHARACTERS_MAX: Final = 16 * 1024
_CONFIDENTIAL: Final = re.compile(r"token|secret|passw|credential|jwt|nonce|_hash|^sid$|key$", re.IGNORECASE)
"""Names of claims whose values are not logged."""


class Attempt(NamedTuple):
    """A login in progress, with the configuration and the role that it has read."""

    ctx: MountContext
    config: Config
    name: str
    role: Role


# -- with a token --


def token_login(attempt: Attempt, text: str, access_token: str) -> Response | Later:
    """Log in with a signed token. If its key is known and its claims are complete, nothing waits.

    Raises:
        InvalidRequest: the token is invalid, or the role does not admit it.
    """
    ctx, config, _, role = attempt
    try:
        token = read_token(text)
    except BadToken as error:
        raise _unproven(error) from None
    providers = providers_of(ctx, config)
    algorithms = config.algorithms or ALGORITHMS
    try:
        claims = proven_by_known_key(config, providers, token, algorithms)
    except BadToken as error:
        if not providers or token.header.alg not in algorithms:  # Then no new key could help.
            raise _unproven(error) from None
        return _login_with_new_key(attempt, providers, token, access_token)
    _check_token(attempt, claims)
    if needs_directory(config, role, claims) or role.glob_count * len(token.payload) > GLOB_WORK_MAX:
        return _login_later(attempt, claims, access_token)
    claims = with_split_groups(config, role, claims)
    login = _login(attempt, claims)
    check_bound(role.bound_claims, claims, are_globs=role.has_globs)
    return Response(login=login)


async def _login_with_new_key(
    attempt: Attempt, providers: Sequence[Provider], token: SignedToken, access_token: str
) -> Response:
    try:
        claims = await proven_by_new_key(providers, token, attempt.config.algorithms or ALGORITHMS)
    except BadToken as error:
        raise _unproven(error) from None
    except Unavailable as error:
        raise _unproven(f"fetching keys: {', '.join(error.messages)}") from None
    _check_token(attempt, claims)
    return await _login_later(attempt, claims, access_token)


def _check_token(attempt: Attempt, claims: Claims) -> None:
    try:
        _check_claims(claims, attempt.config, attempt.role, attempt.ctx.wall_ns / NANOSECONDS)
    except BadToken as error:
        raise _rejected(error) from None


def _check_claims(claims: Claims, config: Config, role: Role, now_seconds: float) -> None:
    if config.bound_issuer and claims.get("iss") != config.bound_issuer:
        raise BadToken("invalid issuer (iss) claim")
    if role.bound_subject and claims.get("sub") != role.bound_subject:
        raise BadToken("invalid subject (sub) claim")
    if role.bound_audiences:
        check_audience(claims, role.bound_audiences)
    check_times(claims, role.leeways, now_seconds)
    # This is no `BadToken`, so its message does not get the prefix of `_rejected`.
    if not role.bound_audiences and audiences(claims):
        raise InvalidRequest("audience claim found in JWT but no audiences bound to the role")


def _rejected(reason: object) -> InvalidRequest:
    return InvalidRequest(f"error validating token: {reason}")


def _unproven(reason: object) -> InvalidRequest:
    return _rejected(f"error verifying token signature: {reason}")


# -- through a browser --


async def browser_login(attempt: Attempt, begun: BegunLogin, returned: Returned) -> Response:
    """Log in with the code or the ID token that a browser has brought back.

    Raises:
        InvalidRequest: it is invalid, or the role does not admit the user.
        Unavailable: the provider cannot be reached.
    """
    ctx, config, name, role = attempt
    # A login through a browser needs a client id, and so a discovery URL. Such a mount has exactly one provider.
    (provider,) = providers_of(ctx, config)
    id_token = returned.id_token
    access_token = returned.access_token
    began_at = clock.get().now()
    if not id_token:  # The browser has brought a code, which the provider exchanges for the tokens.
        # `watching` records the result of the call in the mount's health.
        with provider.watching(LOGIN_ENDPOINTS):
            id_token, access_token = await browser.exchanged(provider, config, begun, returned.code)
    else:
        await provider.login_page()  # The page is not needed, but this call logs a failure of the provider's discovery.
    issuer = (await provider.endpoints()).issuer
    if config.bound_issuer and issuer != config.bound_issuer:
        raise InvalidRequest("the identity provider is not the bound issuer")
    try:
        algorithm, claims = await proven_id_token(ctx, config, id_token)
        # `ctx.wall_ns` is from before the calls above. A token that was issued during them must not seem to be premature.
        waited_seconds = int(clock.get().now() - began_at)
        browser.check_id_token(claims, config, role, begun, issuer, ctx.wall_ns / NANOSECONDS + waited_seconds)
        browser.check_hashes(claims, algorithm, at_hash=access_token, c_hash=returned.code)
    except BadToken as error:
        raise InvalidRequest(f"id_token failed verification: {error}") from None
    if role.bound_subject and claims["sub"] != role.bound_subject:
        raise InvalidRequest("sub claim does not match bound subject")
    claims = {**claims, **await browser.user_information(provider, access_token, claims["sub"])}
    if role.logs_claims:
        # The log's redaction takes everything up to the next space as part of an address. `json.dumps` puts spaces between
        # values, so the claims after an address stay readable.
        text = json.dumps(_loggable(claims))[:LOGGED_CHARACTERS_MAX]
        log.debug("claims of an OIDC login", extra={"mount": ctx.mount.path, "role": name, "claims": text})
    return await _login_later(attempt, claims, access_token)


async def proven_id_token(ctx: MountContext, config: Config, text: str) -> tuple[str, Claims]:
    """Check the signature of an ID token, and return its algorithm and its claims.

    Raises:
        BadToken: the provider has not signed it.
        Unavailable: its keys cannot be fetched.
    """
    token = read_token(text)
    providers = providers_of(ctx, config)
    # As `jwt_supported_algs` documents, the default is narrower here than in `token_login`.
    algorithms = config.algorithms or ["RS256"]
    try:
        return token.header.alg, proven_by_known_key(config, providers, token, algorithms)
    except BadToken:
        return token.header.alg, await proven_by_new_key(providers, token, algorithms)


def _loggable(value: Any, depth: int = 8) -> Any:
    """Return claims without the values that may be credentials, such as the access token of a claim source."""
    if isinstance(value, (dict, list)) and depth == 0:
        return "***"
    if isinstance(value, dict):
        return {key: "***" if _CONFIDENTIAL.search(key) else _loggable(each, depth - 1) for key, each in value.items()}
    if isinstance(value, list):
        return [_loggable(each, depth - 1) for each in value]
    looks_like_jwt = isinstance(value, str) and value.startswith("eyJ")  # base64 of the start of a JSON object
    return "***" if looks_like_jwt else value


# -- both --


async def _login_later(attempt: Attempt, claims: Claims, access_token: str) -> Response:
    ctx, config, _, role = attempt
    if needs_directory(config, role, claims):
        claims = await from_directory(ctx, config, role, claims, access_token)
    claims = with_split_groups(config, role, claims)
    login = _login(attempt, claims)
    await check_bound_cooperatively(role.bound_claims, claims, are_globs=role.has_globs)
    return Response(login=login)


def _login(attempt: Attempt, claims: Claims) -> Login:
    """Return the login for verified claims; the caller still has to check the bound ones.

    Raises:
        InvalidRequest: a claim is missing or of the wrong type, or does not prove who the user is.
    """
    ctx, config, name, role = attempt
    user = user_name(claims, role.user_claim, is_pointer=role.is_user_claim_pointer)
    # The first check rejects a login that relies on an unverified email address. The second rejects a role that would admit
    # everybody at a public issuer, such as GitHub Actions. A role can be exempt from either.
    check_verified(role, claims, user)
    public_issuers.check_login(config, role, claims.get("iss"))
    metadata = mapped(claims, role.claim_mappings)
    # Templates in policies read the metadata, so it must not have an email address that the provider has not verified.
    if address := unverified_address(role, claims):
        metadata = {key: value for key, value in metadata.items() if value.lower() != address}
    metadata["role"] = name
    groups = group_names(claims, role.groups_claim) if role.groups_claim else None

    # Any login may wait, for the provider or for a second factor. So the step that creates the token calls this.
    def confirm(storage: Storage) -> None:
        if storage is not ctx.storage:  # Otherwise, this transaction has itself read the config and the role.
            check_unchanged(storage, "config", config)
            check_unchanged(storage, role_path(name), role)

    is_counted = role.type == BROWSER  # Such a login has counted for the role's rate limit at its beginning.
    # The claim `sub` is an id, so its case matters even if it looks like an email address.
    kind = SubjectLogin if role.user_claim in ("sub", "/sub") else Login
    return kind(
        alias_name=user,
        display_name=user,
        parameters=role.parameters,
        metadata=metadata,
        confirm=confirm,
        groups=groups,
        role=name,
        is_role_counted=is_counted,
    )
