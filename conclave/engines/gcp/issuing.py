"""The secrets of rolesets and static accounts: access tokens, and keys with leases.

Both kinds of record stand for a service account at Google. The engine creates the account of a *roleset*, while that of a
*static account* already exists.

Elsewhere a lease is stored before its credential exists. But a lease needs the key's id, which only Google's response has.
So `create_key` first schedules the key's removal, in case the request never finishes (`providers/google/keys.py`). The
request's last step cancels that removal (`adopt`), and begins the lease.
"""

from typing import Annotated, Any, Final, override
from urllib.parse import quote

import msgspec
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import PrivateFormat, pkcs12
from msgspec import Meta, Struct, structs

from conclave.engines.gcp.accounts import missing
from conclave.engines.gcp.cleanups import awaits_deletion
from conclave.engines.gcp.own_account import check_not_own
from conclave.engines.gcp.records import KEYS, REPORTED, ROLESET, STATIC, TOKENS, Account
from conclave.engines.gcp.settings import config_of
from conclave.providers.google.api import SETTLE_SECONDS, TARGET, Rejected
from conclave.providers.google.keys import Key, NewKey, adopt, create_key, remove_key
from conclave.providers.google.mounts import google_of
from conclave.sdk import (
    NOT_SECRET,
    Context,
    Engine,
    HeldLease,
    InvalidRequest,
    Lease,
    MountContext,
    Response,
    Step,
    Unavailable,
    hints,
    one_of,
    operation,
)
from conclave.sdk.formats import NANOSECONDS, Seconds, base64_text

JSON_FILE: Final = "TYPE_GOOGLE_CREDENTIALS_FILE"
PKCS12_FILE: Final = "TYPE_PKCS12_FILE"
_BITS: Final = {"KEY_ALG_RSA_2048": 2048, "KEY_ALG_UNSPECIFIED": 2048, "KEY_ALG_RSA_1024": 1024}
_PKCS12_PASSWORD: Final = b"notasecret"
"""The one that Google documents for all such files."""


class KeyLease(Struct, frozen=True, array_like=True):
    """The data of a lease. `owner` is the path of a record, and `version` its `Account.version` at that time."""

    # An owner is a roleset or a static account, such as "roleset/ci". Its version changes with its account and its roles.

    key: Key
    owner: str
    version: str


class KeyOptions(Struct):
    """The fields of a new key."""

    key_algorithm: Annotated[
        str,
        Meta(description="`KEY_ALG_RSA_2048` or `KEY_ALG_RSA_1024`."),
        NOT_SECRET,
        one_of("KEY_ALG_RSA_2048", "KEY_ALG_RSA_1024"),
    ] = "KEY_ALG_RSA_2048"
    key_type: Annotated[
        str,
        Meta(description=f"`{JSON_FILE}` or `{PKCS12_FILE}`."),
        NOT_SECRET,
        one_of("TYPE_GOOGLE_CREDENTIALS_FILE", "TYPE_PKCS12_FILE"),
    ] = JSON_FILE
    ttl: Annotated[Seconds, Meta(description="Lifetime of the key; the `ttl` of `config` by default.")] = 0


class IssuingOperations(Engine):
    """The paths that generate secrets, and their leases."""

    # A read of these paths generates a secret, too. So it has `writes=True`, and runs on the leader like an update.

    @operation("token/{name}", read=True, update=True, writes=True)
    @operation("roleset/{name}/token", read=True, update=True, writes=True)
    @hints(title="Generate an access token")
    async def roleset_token(self, ctx: MountContext, name: str) -> Response:
        """Generate an access token. It has no lease, because Google cannot revoke it."""
        return await _token(ctx, f"{ROLESET}/{name}")

    @operation("static-account/{name}/token", read=True, update=True, writes=True)
    @hints(title="Generate an access token")
    async def static_token(self, ctx: MountContext, name: str) -> Response:
        """Generate an access token. It has no lease, because Google cannot revoke it."""
        return await _token(ctx, f"{STATIC}/{name}")

    @operation("key/{name}", read=KeyOptions, update=KeyOptions, writes=True)
    @operation("roleset/{name}/key", read=KeyOptions, update=KeyOptions, writes=True)
    @hints(title="Generate a key")
    async def roleset_key(self, ctx: MountContext, name: str, body: KeyOptions) -> Step:
        """Generate a key; it is deleted when its lease expires or is revoked."""
        return await _key(ctx, f"{ROLESET}/{name}", body)

    @operation("static-account/{name}/key", read=KeyOptions, update=KeyOptions, writes=True)
    @hints(title="Generate a key")
    async def static_key(self, ctx: MountContext, name: str, body: KeyOptions) -> Step:
        """Generate a key; it is deleted when its lease expires or is revoked."""
        return await _key(ctx, f"{STATIC}/{name}", body)

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> Step:
        held = lease.read(KeyLease)
        is_account_deleted = await _is_account_deleted(ctx, held)
        return await remove_key(ctx, google_of(ctx), held.key, is_account_deleted=is_account_deleted)

    @override
    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Renew the lease of a key that still exists, and has the same roles."""
        held = lease.read(KeyLease)
        config = config_of(ctx)
        account = ctx.storage.get(held.owner, Account)
        if account is None or account.version != held.version:
            raise InvalidRequest(f"{held.owner} was deleted or changed since the key was generated, cannot renew")
        await check_not_own(ctx, account.email)
        try:
            await google_of(ctx).get("iam", held.key.path, dict)
        except Rejected as error:
            if not _is_new(ctx, held.key):  # Google may not show a new key yet.
                raise InvalidRequest(f"could not confirm key still exists in GCP: {error}") from None
        return ctx.renewed(lease, ttl_seconds=config.ttl, max_ttl_seconds=config.max_ttl)


def token_response(ctx: Context, token: str, expires_seconds: int) -> Response:
    """Return the response with an access token."""
    seconds = expires_seconds - ctx.wall_ns // NANOSECONDS
    return Response({"token": token, "token_ttl": seconds, "expires_at_seconds": expires_seconds})


def _account(ctx: Context, path: str, secret_type: str) -> Account:
    account = ctx.storage.get(path, Account)
    if account is None:
        raise missing(path)
    if account.secret_type != secret_type:
        secrets = "access tokens" if secret_type == TOKENS else "service account keys"
        raise InvalidRequest(f"{path} cannot generate {secrets} (has secret type {account.secret_type})")
    kind, _, name = path.partition("/")
    ctx.note_use(REPORTED[kind], name)  # Reports show when a record was last used.
    return account


async def _is_account_deleted(ctx: Context, held: KeyLease) -> bool:
    """Tell whether the mount has deleted the service account of a key, so that Google's 403 means that the key is gone."""
    # The mount deletes only the accounts of rolesets: in a cleanup task, after the roleset is deleted or has a new account.
    # New roles also give a roleset a new account, so another version always means another account. An imported lease of an
    # unknown account has no version, so nothing shows that its account was replaced.
    account = ctx.storage.get(held.owner, Account)
    is_replaced = bool(held.version) and (account is None or account.version != held.version)
    return held.owner.startswith(ROLESET) and is_replaced and not await awaits_deletion(ctx.storage, held.key.account)


def _is_new(ctx: Context, key: Key) -> bool:
    return ctx.now_ns < key.created_ns + SETTLE_SECONDS * NANOSECONDS


async def _token(ctx: MountContext, path: str) -> Response:
    account = _account(ctx, path, TOKENS)
    await check_not_own(ctx, account.email)
    if account.token_key is None:
        raise InvalidRequest(f"{path} has no key for access tokens: write to {path}/rotate-key")
    key = account.token_key.key
    credentials = account.token_key.credentials

    # `exchange` waits for Google to accept a new key, but only while the record, and so its key, stays the same.
    def is_stored() -> bool:
        return ctx.storage.get(path, Account) == account

    try:
        token = await google_of(ctx).exchange(
            credentials, account.scopes, is_new=_is_new(ctx, key), is_stored=is_stored
        )
    except Rejected as error:
        if not is_stored():  # A rotation has deleted the key meanwhile.
            return await _token(ctx, path)
        raise InvalidRequest(f"unable to generate token; check that the account and its key exist: {error}") from None
    return token_response(ctx, token.access_token, ctx.wall_ns // NANOSECONDS + token.expires_in)


async def _key(ctx: MountContext, path: str, sent: KeyOptions) -> Step:
    account = _account(ctx, path, KEYS)
    config = config_of(ctx)
    await check_not_own(ctx, account.email)
    if sent.key_algorithm not in _BITS:
        raise InvalidRequest("key_algorithm must be KEY_ALG_RSA_2048 or KEY_ALG_RSA_1024")
    if sent.key_type not in (JSON_FILE, PKCS12_FILE, "TYPE_UNSPECIFIED"):
        raise InvalidRequest(f"key_type must be {JSON_FILE} or {PKCS12_FILE}")
    bits = _BITS[sent.key_algorithm]
    key_type = PKCS12_FILE if sent.key_type == PKCS12_FILE else JSON_FILE
    new = await create_key(ctx, google_of(ctx), account.service_account, bits)
    file = await ctx.in_thread(lambda: _pkcs12_file(new)) if key_type == PKCS12_FILE else _json_file(new)
    data = {"private_key_data": base64_text.encode(file), "key_algorithm": f"KEY_ALG_RSA_{bits}", "key_type": key_type}

    def lease(step: MountContext) -> Response:
        if _account(step, path, KEYS).version != account.version:
            raise Unavailable(f"{path} has just been changed; try again")
        adopt(step, new.key)
        held = KeyLease(new.key, path, account.version)
        ttl_seconds = sent.ttl or config.ttl
        return Response(
            data, lease=step.lease(held, ttl_seconds=ttl_seconds, max_ttl_seconds=config.max_ttl, target=TARGET)
        )

    return lease


def _json_file(new: NewKey) -> bytes:
    """Return a key file with the fields of those that Google generates."""
    email = quote(new.credentials.client_email)
    file: dict[str, Any] = {
        "type": "service_account",
        **structs.asdict(new.credentials),
        "auth_uri": "https://accounts.google.com/o/oauth2/auth",
        "auth_provider_x509_cert_url": "https://www.googleapis.com/oauth2/v1/certs",
        "client_x509_cert_url": f"https://www.googleapis.com/robot/v1/metadata/x509/{email}",
        "universe_domain": "googleapis.com",
    }
    return msgspec.json.format(msgspec.json.encode(file)) + b"\n"


def _pkcs12_file(new: NewKey) -> bytes:
    """Return a file with the old algorithms, which its remaining readers need. Its password is public anyway."""
    builder = PrivateFormat.PKCS12.encryption_builder().key_cert_algorithm(pkcs12.PBES.PBESv1SHA1And3KeyTripleDESCBC)
    encryption = builder.hmac_hash(hashes.SHA1()).build(_PKCS12_PASSWORD)  # noqa: S303
    return pkcs12.serialize_key_and_certificates(b"privatekey", new.private_key, new.certificate, None, encryption)
