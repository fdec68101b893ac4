"""Access tokens for Google's Directory API, from which the provider `gsuite` reads a user's groups and attributes.

The mount's configuration decides where a token comes from:

    gsuite_service_account   the account's key signs the request for a token
    impersonate_principal    the node's default credentials let Google sign for that account
    neither                  the node's default credentials are used directly

With `gsuite_admin_impersonate`, a token of the first two kinds acts for that user, the *subject*. The request for such a
token is an *assertion*: a JWT that the service account has signed.

`gsuite_service_account` is the path of a key file, or a *pasted* key: the file's JSON itself. The *default credentials* are
those that the library google-auth finds on the node; a key needs no further library. Files and default credentials belong to
the node, so a mount in a namespace can only use a pasted key.

Source: RFC 7523; Google's pages "Using OAuth 2.0 for server to server applications" and "Service Account Credentials API".
"""

from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import msgspec
from msgspec import Struct

from conclave.methods.jwt.provider_config import CONFIG_BYTES_MAX, ProviderConfig
from conclave.providers.google.api import (
    DEFAULT_TOKEN_SECONDS,
    TOKEN_MARGIN_SECONDS,
    Bearer,
    SharedToken,
    assertion_claims,
    exchange_assertion,
    repeated,
    result,
)
from conclave.providers.google.credentials import (
    CLOUD_SCOPE,
    TOKEN_ADDRESS,
    Credentials,
    default_token,
    library,
    read_credentials,
)
from conclave.sdk import InvalidRequest, MountContext, Unavailable
from conclave.sdk.connectors.http_client import HttpClients
from conclave.sdk.formats import TextError, clean_value, decode_text, read_file

SIGNING_ADDRESS: Final = "https://iamcredentials.googleapis.com/v1/projects/-/serviceAccounts"
SCOPES: Final = (
    "https://www.googleapis.com/auth/admin.directory.group.readonly",
    "https://www.googleapis.com/auth/admin.directory.user.readonly",
)


class _Generated(Struct, rename="camel"):
    access_token: Bearer


class _Signed(Struct, rename="camel"):
    signed_jwt: str


def check_credentials(config: ProviderConfig, *, is_confined: bool) -> None:
    """Check the credentials without a call to Google. It reads files, so it must not run on the event loop.

    Args:
        config: of the provider `gsuite`.
        is_confined: whether the mount is in a namespace.

    Raises:
        InvalidRequest: they cannot be used.
    """
    needs_token = config.fetch_groups or config.fetches_schemas
    if is_confined and (needs_token or config.gsuite_service_account) and not _is_pasted(config.gsuite_service_account):
        raise InvalidRequest(
            "in a namespace, the node's files and credentials cannot be used: "
            "gsuite_service_account must be the JSON key itself"
        )
    # Both calls raise `InvalidRequest`: for an unusable key, and for a missing library.
    if config.gsuite_service_account:
        _account(config.gsuite_service_account)
    elif needs_token:
        _library()


class AccessTokens:
    """The access token of one mount; simultaneous logins share it."""

    def __init__(self, config: ProviderConfig, clients: HttpClients) -> None:
        self._config = config
        self._clients = clients
        self._token = SharedToken()

    async def current(self, ctx: MountContext) -> str:
        """Return a token.

        Raises:
            Unavailable: the credentials cannot be read, or Google rejects them or cannot be reached.
        """
        try:
            return await self._token.current(ctx.now_ns, lambda: self._new(ctx))
        except InvalidRequest as error:
            raise Unavailable(*error.messages) from None

    def forget(self) -> None:
        """Drop a token that Google has rejected."""
        self._token.expires_ns = 0

    async def _new(self, ctx: MountContext) -> tuple[str, int]:
        # Return a new token, and the seconds for which to use it. `ctx.call` runs blocking work in a thread.
        config = self._config
        subject = self._config.gsuite_admin_impersonate
        if config.gsuite_service_account:
            key = await ctx.call(partial(_account, config.gsuite_service_account))
            claims = assertion_claims(key.client_email, SCOPES, ctx.wall_ns, subject)
            assertion = await ctx.call(partial(key.signed, claims))
            return await self._exchanged(key.token_uri or TOKEN_ADDRESS, assertion)
        if not config.impersonate_principal:
            return await ctx.call(partial(_default_token, *SCOPES)), DEFAULT_TOKEN_SECONDS
        if not subject:
            generated = await self._as_principal(ctx, "generateAccessToken", {"scope": SCOPES}, _Generated)
            return generated.access_token, DEFAULT_TOKEN_SECONDS
        # Only an assertion can name a subject. This node lacks the principal's key, so Google signs the assertion.
        claims = assertion_claims(config.impersonate_principal, SCOPES, ctx.wall_ns, subject)
        signed = await self._as_principal(ctx, "signJwt", {"payload": msgspec.json.encode(claims).decode()}, _Signed)
        return await self._exchanged(TOKEN_ADDRESS, signed.signed_jwt)

    async def _as_principal[T](self, ctx: MountContext, verb: str, value: object, as_type: type[T]) -> T:
        # Call a method of the Service Account Credentials API for `impersonate_principal`.
        node_token = await ctx.call(partial(_default_token, CLOUD_SCOPE))
        headers = {"Authorization": f"Bearer {node_token}"}
        address = f"{SIGNING_ADDRESS}/{quote(self._config.impersonate_principal, safe='@')}:{verb}"
        reply = await repeated(lambda: self._clients.call("POST", address, value=value, headers=headers))
        return result(reply, as_type)

    async def _exchanged(self, address: str, assertion: str) -> tuple[str, int]:
        granted = await exchange_assertion(self._clients, address, assertion)
        return granted.access_token, granted.expires_in - TOKEN_MARGIN_SECONDS


def _is_pasted(text: str) -> bool:
    return clean_value(text).startswith("{")


def _account(given: str) -> Credentials:
    """Read a key, or the file that has it. No message quotes the text, which may be a corrupt key."""
    text = clean_value(given)
    try:
        if not _is_pasted(text):
            text = decode_text(read_file(Path(text), CONFIG_BYTES_MAX), "the file")
    except TextError, OSError, ValueError:
        raise InvalidRequest("gsuite_service_account is neither a JSON key nor a readable file of this node") from None
    try:
        return read_credentials(text, needs_id=False)
    except InvalidRequest as error:
        raise InvalidRequest(f"error parsing service account JSON: {error}") from None


def _default_token(*scopes: str) -> str:
    return default_token(_library(), scopes)


def _library() -> Any:
    return library(field="gsuite_service_account", extra="gsuite")
