"""Impersonated accounts: the mount's own account requests their access tokens, so they need no key.

The mount's *own account* is the service account with which it calls Google. An impersonated account is a record that names
another, existing service account.

Source: IAM Credentials v1, `generateAccessToken`.
"""

import datetime as dt
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.engines.gcp import accounts
from conclave.engines.gcp.issuing import token_response
from conclave.engines.gcp.own_account import check_not_own
from conclave.engines.gcp.settings import config_of
from conclave.providers.google.api import Bearer, result
from conclave.providers.google.credentials import account_name
from conclave.providers.google.mounts import google_of
from conclave.sdk import (
    NOT_SECRET,
    Collection,
    Engine,
    InvalidRequest,
    MountContext,
    Response,
    Step,
    hints,
    keeps_omitted,
    operation,
)
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.formats import NANOSECONDS, Seconds

IMPERSONATED: Final = "impersonated-account"
TOKEN_SECONDS: Final = 3600
TOKEN_SECONDS_MAX: Final = 12 * 3600
"""Google's limit; more than an hour needs an organization policy."""
REPORTED_IMPERSONATED: Final = roles_in(f"{IMPERSONATED}/")
"""Declares these records as roles for the reports, which also need to know when each was used (`ctx.note_use`)."""


class Impersonated(Struct, frozen=True, array_like=True):
    """The stored record. A read returns its fields under these names. New fields go last, with defaults."""

    service_account_email: str
    service_account_project: str
    token_scopes: list[str] = []
    ttl: int = 0


IMPERSONATED_ACCOUNTS: Final = Collection("impersonated-account/{name}", IMPERSONATED, Impersonated)


@keeps_omitted
class WriteImpersonated(Struct):
    """The fields of an impersonated account. Fields that are left out keep their values."""

    service_account_email: Annotated[
        str | None, Meta(description="Required in the first write. An existing service account; cannot be changed.")
    ] = None
    token_scopes: Annotated[
        list[str] | None,
        Meta(description="Required in the first write. The OAuth scopes of access tokens."),
        NOT_SECRET,
    ] = None
    ttl: Annotated[
        Seconds | None, Meta(description="Lifetime of tokens, at most 12 hours; 0: the `ttl` of `config`, or an hour.")
    ] = None


class _Generated(Struct, rename="camel"):
    access_token: Bearer
    expire_time: Annotated[dt.datetime, Meta(tz=True)]


class ImpersonatedOperations(Engine):
    """The paths below `impersonated-account`."""

    @operation("impersonated-account/{name}", update=WriteImpersonated)
    async def write_impersonated(self, ctx: MountContext, name: str, body: WriteImpersonated) -> Step:
        """Create or change an impersonated account: an existing service account that gets tokens without a key."""
        path = f"{IMPERSONATED}/{name}"
        accounts.check_name(name)
        if (body.ttl or 0) > TOKEN_SECONDS_MAX:
            raise InvalidRequest("ttl cannot be more than 12 hours")
        known = ctx.storage.get(path, Impersonated)
        if known is None:
            # This rejects missing or invalid scopes before Google is called.
            accounts.read_scopes(body.token_scopes or [])
            found = await accounts.existing_account(google_of(ctx), body.service_account_email)
            known = Impersonated(found.email, found.project_id)
        await check_not_own(ctx, known.service_account_email)

        def store(step: MountContext) -> Response:
            # Another request may have written or deleted the record during the calls above, so it is read again.
            account = step.storage.get(path, Impersonated)
            if account:
                accounts.check_same_email(account.service_account_email, body.service_account_email)
            account = account or known
            scopes = accounts.read_scopes(account.token_scopes if body.token_scopes is None else body.token_scopes)
            ttl = account.ttl if body.ttl is None else body.ttl
            step.storage.put(path, structs.replace(account, token_scopes=scopes, ttl=ttl))
            return Response()

        return store

    read_impersonated = IMPERSONATED_ACCOUNTS.reader("Return an impersonated account.", structs.asdict)
    delete_impersonated = IMPERSONATED_ACCOUNTS.deleter(
        "Delete an impersonated account. The service account stays, and its tokens stay valid."
    )
    list_impersonated = IMPERSONATED_ACCOUNTS.lister(
        "List the impersonated accounts.",
        at=("impersonated-account", "impersonated-accounts"),
        title="Impersonated accounts",
    )

    @operation("impersonated-account/{name}/token", read=True, update=True, writes=True)
    @hints(title="Generate an access token")
    async def impersonated_token(self, ctx: MountContext, name: str) -> Response:
        """Generate an access token. It has no lease, because Google cannot revoke it."""
        account = IMPERSONATED_ACCOUNTS.get(ctx, name)
        config = config_of(ctx)
        if account is None:
            raise accounts.missing(f"{IMPERSONATED}/{name}")
        await check_not_own(ctx, account.service_account_email)
        ctx.note_use(REPORTED_IMPERSONATED, name)
        seconds = min(account.ttl or config.ttl or TOKEN_SECONDS, TOKEN_SECONDS_MAX)
        if 0 < config.max_ttl < seconds:
            seconds = config.max_ttl
            ctx.warn(f"the token's lifetime is limited to the max_ttl of config, {seconds} seconds")
        path = f"v1/{account_name('', account.service_account_email)}"
        value = {"scope": account.token_scopes}
        reply = await google_of(ctx).call(
            "POST", "iamcredentials", path, value | {"lifetime": f"{seconds}s"}, verb="generateAccessToken"
        )
        token = result(reply, _Generated)
        # The response's `token_ttl` is the expiry minus the time of `ctx`, which is from before the call. After a slow call,
        # Google's expiry would therefore give more than `seconds`.
        expires_seconds = min(int(token.expire_time.timestamp()), ctx.wall_ns // NANOSECONDS + seconds)
        return token_response(ctx, token.access_token, expires_seconds)
