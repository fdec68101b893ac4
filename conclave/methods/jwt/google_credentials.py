"""Access tokens for Google's Directory API.

    gsuite_service_account   the account's key signs the request for a token
    impersonate_principal    the node's default credentials let Google sign for that account
    neither                  the node's default credentials are used directly

Files and default credentials belong to the node, so a mount in a namespace can only use a pasted key. The library google-auth
finds the default credentials; a key needs no further library.

Source: RFC 7523; Google's pages "Using OAuth 2.0 for server to server applications" and "Service Account Credentials API".
"""

import asyncio
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeVar
from urllib.parse import quote

import msgspec
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from msgspec import Meta, Struct

from conclave.methods.jwt.provider_config import CONFIG_BYTES_MAX, ProviderConfig
from conclave.providers.google.credentials import CLOUD_SCOPE, default_token, library
from conclave.sdk import InvalidRequest, MountContext, Unavailable
from conclave.sdk.connectors.http_client import HttpClients, Reply, check_address, rejected
from conclave.sdk.formats import NANOSECONDS, TextError, clean_value, decode_text, read_file

T = TypeVar("T")

TOKEN_ADDRESS: Final = "https://oauth2.googleapis.com/token"  # noqa: S105  (an address)
SIGNING_ADDRESS: Final = "https://iamcredentials.googleapis.com/v1/projects/-/serviceAccounts"
SCOPES: Final = (
    "https://www.googleapis.com/auth/admin.directory.group.readonly",
    "https://www.googleapis.com/auth/admin.directory.user.readonly",
)
KEPT_SECONDS: Final = 120
"""How long a token is used. A shared token of the node's platform may have only a few minutes left."""
_ASSERTION_SECONDS: Final = 600
_Bearer = Annotated[str, Meta(pattern=r"\A[!-~]+\Z")]


class _KeyFile(Struct):
    type: Literal["service_account"]
    client_email: str
    private_key: str
    private_key_id: str = ""
    token_uri: str = ""


class _Account(NamedTuple):
    email: str
    key: rsa.RSAPrivateKey
    key_id: str
    token_address: str


class _Granted(Struct):
    access_token: _Bearer


class _Generated(Struct, rename="camel"):
    access_token: _Bearer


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
    if config.gsuite_service_account:
        _account(config.gsuite_service_account)
    elif needs_token:
        _library()


class AccessTokens:
    """The access token of one mount; simultaneous logins share it."""

    def __init__(self, config: ProviderConfig, clients: HttpClients) -> None:
        self._config, self._clients = config, clients
        self._lock = asyncio.Lock()
        self._token, self._expires_ns = "", 0

    async def current(self, ctx: MountContext) -> str:
        """Return a token.

        Raises:
            Unavailable: the credentials cannot be read, or Google rejects them or cannot be reached.
        """
        async with self._lock:
            if ctx.now_ns >= self._expires_ns:
                try:
                    self._token = await self._new(ctx)
                except InvalidRequest as error:
                    raise Unavailable(*error.messages) from None
                self._expires_ns = ctx.now_ns + KEPT_SECONDS * NANOSECONDS
            return self._token

    async def _new(self, ctx: MountContext) -> str:
        config, now_seconds = self._config, ctx.wall_ns // NANOSECONDS
        if config.gsuite_service_account:
            return await self._exchanged(*await ctx.call(partial(_signed_assertion, config, now_seconds)))
        if not config.impersonate_principal:
            return await ctx.call(partial(_default_token, *SCOPES))
        headers = {"Authorization": f"Bearer {await ctx.call(partial(_default_token, CLOUD_SCOPE))}"}
        account = f"{SIGNING_ADDRESS}/{quote(config.impersonate_principal, safe='@')}"
        if not config.gsuite_admin_impersonate:
            reply = await self._clients.call(
                "POST", f"{account}:generateAccessToken", value={"scope": SCOPES}, headers=headers
            )
            return _read(reply, _Generated).access_token
        claims = _assertion(config, config.impersonate_principal, TOKEN_ADDRESS, now_seconds)
        payload = {"payload": msgspec.json.encode(claims).decode()}
        reply = await self._clients.call("POST", f"{account}:signJwt", value=payload, headers=headers)
        return await self._exchanged(TOKEN_ADDRESS, _read(reply, _Signed).signed_jwt)

    async def _exchanged(self, address: str, assertion: str) -> str:
        form = {"grant_type": "urn:ietf:params:oauth:grant-type:jwt-bearer", "assertion": assertion}
        return _read(await self._clients.call("POST", address, form=form), _Granted).access_token


def _read(reply: Reply, as_type: type[T]) -> T:
    if not reply.is_success:
        raise rejected(reply, "Google rejects the service account")
    return reply.read(as_type)


def _assertion(config: ProviderConfig, account: str, address: str, now_seconds: int) -> dict[str, Any]:
    claims = {"iss": account, "aud": address, "scope": " ".join(SCOPES)}
    subject = {"sub": config.gsuite_admin_impersonate} if config.gsuite_admin_impersonate else {}
    return {**claims, **subject, "iat": now_seconds, "exp": now_seconds + _ASSERTION_SECONDS}


def _signed_assertion(config: ProviderConfig, now_seconds: int) -> tuple[str, str]:
    """Return the address that grants tokens, and the assertion for it."""
    import jwt  # noqa: PLC0415  # Only nodes with signed tokens load it.

    account = _account(config.gsuite_service_account)
    claims = _assertion(config, account.email, account.token_address, now_seconds)
    header = {"kid": account.key_id} if account.key_id else {}
    return account.token_address, jwt.encode(claims, account.key, "RS256", header)


def _is_pasted(text: str) -> bool:
    return clean_value(text).startswith("{")


def _account(given: str) -> _Account:
    """Read a key, or the file that has it. No message quotes the text, which may be a corrupt key."""
    text = clean_value(given)
    try:
        if not _is_pasted(text):
            text = decode_text(read_file(Path(text), CONFIG_BYTES_MAX), "the file")
    except (TextError, OSError, ValueError):
        raise InvalidRequest("gsuite_service_account is neither a JSON key nor a readable file of this node") from None
    try:
        file = msgspec.json.decode(text, type=_KeyFile)
        key = load_pem_private_key(file.private_key.encode(), None)
    except (msgspec.DecodeError, RecursionError, TypeError, UnsupportedAlgorithm, ValueError):
        key = None
    if not isinstance(key, rsa.RSAPrivateKey):
        raise InvalidRequest(
            "error parsing service account JSON: the type service_account, a client_email and an RSA private_key "
            "are expected"
        )
    address = check_address(file.token_uri or TOKEN_ADDRESS, "the key's token_uri")
    return _Account(file.client_email, key, file.private_key_id, address)


def _default_token(*scopes: str) -> str:
    return default_token(_library(), scopes)


def _library() -> Any:
    return library("gsuite_service_account", "gsuite")
