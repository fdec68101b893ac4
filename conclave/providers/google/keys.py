"""Creates and removes keys of service accounts, so that a failed request or a crash leaves no key behind at Google.

The *removal* of a key is a stored record with a scheduled task. It is committed before Google gets the key, and is cancelled
once the key has an owner.

Only Google's response has the id of a key. If Google generated the pair and that response were lost, the key could not be
told from one that somebody else created at the same time. So the pair is generated here, and its public half is uploaded:

    recorded   `key/<fingerprint>` is committed, with a task that finds the key by its public half and deletes it
    uploaded   Google has it, and the request knows its id
    adopted    the step that stores the key with its owner, or leases it, drops the record and the task
    retired    the step that takes it from its owner writes both again

Google may not show a new key at once. So a removal that finds none is repeated `SETTLE_SECONDS` after the key's creation.

If an organization policy forbids uploads, Google generates the key, and it is recorded afterwards. A lost response then
leaves a key whose private half nobody has.

Source: IAM v1, `projects.serviceAccounts.keys`; Google's page "Upload service account keys".
"""

import datetime as dt
import hashlib
import logging
import re
from collections.abc import Callable
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)
from msgspec import Struct, structs

from conclave.providers.google.api import (
    LAG_SECONDS,
    SETTLE_SECONDS,
    TARGET,
    Google,
    Rejected,
    ServiceAccount,
    lagging,
    result,
)
from conclave.providers.google.credentials import KEY_ID, Credentials, account_name, read_credentials
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.http_client import Reply
from conclave.sdk.engine import MountContext, Response, Step
from conclave.sdk.errors import Unavailable
from conclave.sdk.formats import NANOSECONDS

log = logging.getLogger(__name__)

KEY_TASK: Final = "key/"
"""The start of a removal's task, and of the path of its record."""
ABANDONED_SECONDS: Final = 30
"""The removal of a new key is due this long after the deadline or failure of its request. `adopt` fails from then on."""
BRIEF_LAG_SECONDS: Final = 5
"""How long a call is repeated after a 403 or 404, for an account that Google has shown before. That is shorter than the
`LAG_SECONDS` of a new account, because a missing permission is a more likely cause than Google's delay."""
LISTED_KEYS_MAX: Final = 100
"""Google allows 10 keys for an account."""
_LEFT_BEHIND: Final = "a service account may have a new key that nobody can use"
_NO_EXPIRY: Final = dt.datetime(9999, 12, 31, 23, 59, 59, tzinfo=dt.UTC)
_NO_UPLOADS: Final = re.compile(rb"(?i)constraint|key ?upload")
_BACKDATED_SECONDS: Final = 300


class Key(Struct, frozen=True, array_like=True):
    """What is needed to remove a key. New fields go last, with defaults.

    Attributes:
        account: the resource name of its service account.
        id: empty until Google has responded.
        fingerprint: of its public half; empty for a key that Google has generated.
        created_ns: the latest time of its creation, which is the deadline of its request.
    """

    account: str
    id: str = ""
    fingerprint: str = ""
    created_ns: int = 0

    @property
    def task(self) -> str:
        """The name of its removal."""
        return KEY_TASK + (self.fingerprint or self.id)

    @property
    def path(self) -> str:
        """Its path in IAM's API."""
        return f"v1/{self.account}/keys/{self.id}"


class NewKey(NamedTuple):
    """A key that Google has. Unless it is adopted, it is removed again."""

    key: Key
    credentials: Credentials
    private_key: rsa.RSAPrivateKey
    certificate: x509.Certificate


class _Listed(Struct, rename="camel"):
    name: str
    key_origin: str = ""
    public_key_data: bytes = b""
    private_key_data: bytes = b""

    @property
    def id(self) -> str:
        found = self.name.rpartition("/")[2]
        if not KEY_ID.fullmatch(found):
            raise Unavailable("Google responds with a malformed name of a key")
        return found


class _List(Struct):
    keys: list[_Listed] = []


async def create_key(
    ctx: MountContext, google: Google, account: ServiceAccount, bits: int = 2048, *, is_new: bool = False
) -> NewKey:
    """Give a service account a new key; the caller's step must `adopt` it.

    Args:
        is_new: whether the account was just created. The call then waits longer for Google to show it.

    Raises:
        RequestError: Google rejects it, or cannot be reached.
    """
    await google.token()  # If the mount gets no access token, this raises before a removal is recorded.
    name = account_name(account.project_id, account.email)
    private_key = await ctx.in_thread(lambda: _generate(bits))
    certificate = await ctx.in_thread(lambda: _certificate(private_key, ctx.wall_ns))
    # Google may not show the account yet. So for this long, a call is also repeated after a 403 or 404.
    repeats = lagging(LAG_SECONDS if is_new else BRIEF_LAG_SECONDS)
    key = await _upload(google, name, certificate, repeats)
    if key is None:
        key, private_key = await _generate_at_google(google, name, bits, repeats)
        certificate = await ctx.in_thread(lambda: _certificate(private_key, ctx.wall_ns))
    pem = private_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    credentials = Credentials(
        account.email, pem, key.id, account.project_id, account.unique_id, google.access.token_uri
    )
    return NewKey(key, credentials, private_key, certificate)


async def _upload(
    google: Google, account: str, certificate: x509.Certificate, repeats: Callable[[Reply], bool]
) -> Key | None:
    """Return the uploaded key; None if an organization policy may forbid it."""
    ctx = google.ctx
    key = await _record(ctx, Key(account, fingerprint=_fingerprint(certificate)), seconds_left())
    try:
        reply = await google.call(
            "POST",
            "iam",
            f"v1/{account}/keys",
            {"publicKeyData": certificate.public_bytes(Encoding.PEM)},
            verb="upload",
            repeats=lambda reply: repeats(reply) and not _forbids_upload(reply),
            is_idempotent=False,
        )
        is_rejected = 400 <= reply.status < 500
        if not is_rejected:
            return structs.replace(key, id=result(reply, _Listed).id)
    except Unavailable:
        # Google may have the key. This request ends now, before its deadline, so the removal is brought forward.
        await _record(ctx, key, request_seconds=0)
        raise
    # Google has rejected the upload, so there is no key to remove.
    await ctx.atomically(lambda step: _forget(step, key))
    if not _forbids_upload(reply):
        # For a rejection, `result` always raises. With `is_late`, its error says that Google may need time, and to try again.
        result(reply, dict, is_late=reply.status == HTTPStatus.NOT_FOUND)
    return None


def _forbids_upload(reply: Reply) -> bool:
    # A 403 counts only if it mentions a constraint or key uploads. Every 400 and 412 counts, whatever its cause.
    is_policy = reply.status == HTTPStatus.FORBIDDEN and bool(_NO_UPLOADS.search(reply.body))
    return is_policy or reply.status in (HTTPStatus.BAD_REQUEST, HTTPStatus.PRECONDITION_FAILED)


async def _generate_at_google(
    google: Google, account: str, bits: int, repeats: Callable[[Reply], bool]
) -> tuple[Key, rsa.RSAPrivateKey]:
    value = {"keyAlgorithm": f"KEY_ALG_RSA_{bits}", "privateKeyType": "TYPE_GOOGLE_CREDENTIALS_FILE"}
    try:
        reply = await google.call("POST", "iam", f"v1/{account}/keys", value, repeats=repeats, is_idempotent=False)
        created = result(reply, _Listed)
    except Unavailable:
        log.warning(_LEFT_BEHIND, extra={"account": account})
        raise
    key = await _record(google.ctx, Key(account, created.id), seconds_left())

    def read() -> Any:
        pem = read_credentials(created.private_key_data.decode(errors="replace")).private_key
        # `read_credentials` has just checked the key.
        return load_pem_private_key(pem.encode(), None, unsafe_skip_rsa_key_validation=True)

    return key, await google.ctx.in_thread(read)


async def _record(ctx: MountContext, key: Key, request_seconds: float) -> Key:
    """Schedule the removal of a key whose request ends within this time."""

    def record(step: MountContext) -> Key:
        dated = structs.replace(key, created_ns=step.now_ns + int(request_seconds * NANOSECONDS))
        retire(step, dated, dated.created_ns + ABANDONED_SECONDS * NANOSECONDS)
        return dated

    return await ctx.atomically(record)


def adopt(step: MountContext, key: Key) -> None:
    """Cancel the removal of a new key, in the step that stores it.

    Raises:
        Unavailable: the removal may have begun.
    """
    if step.now_ns >= key.created_ns + ABANDONED_SECONDS * NANOSECONDS:
        raise Unavailable("creating the key has taken too long; try again")
    _forget(step, key)


def retire(step: MountContext, key: Key, due_ns: int = 0) -> Response:
    """Schedule the removal of a key; by default at once."""
    step.storage.put(key.task, key)
    step.schedule(key.task, due_ns or step.now_ns, target=TARGET, is_cleanup=True)
    return Response()


def removals_of(credentials: Credentials) -> list[str]:
    """Return the names that the removal of a key can have: before its adoption, and after its retirement."""
    private_key = load_pem_private_key(credentials.private_key.encode(), None, unsafe_skip_rsa_key_validation=True)
    return [KEY_TASK + _fingerprint(private_key), KEY_TASK + credentials.private_key_id]


async def remove_key(ctx: MountContext, google: Google, key: Key, *, is_account_deleted: bool = False) -> Step:
    """Delete a key, and return the step that records the result.

    Args:
        is_account_deleted: whether the mount has itself deleted the key's service account.

    Raises:
        RequestError: Google rejects that, or cannot be reached.
    """
    # From this time on, Google shows the key if it has it.
    visible_ns = key.created_ns + SETTLE_SECONDS * NANOSECONDS
    try:
        found = [key] if key.id else await _search(google, key)
        deleted = [each for each in found if await google.delete("iam", each.path)]
    except Rejected as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        # A 403 can mean that the key or its account is gone, or that a permission is missing. The first matching row applies:
        #
        #   the mount has deleted the account    the removal ends
        #   the key has an id, and `_is_gone`    the key counts as not found
        #   the key has an id                    the error is raised, and the removal stays recorded
        #   the key has no id                    the key counts as not found
        if is_account_deleted:
            return lambda step: _forget(step, key)
        if key.id and not await _is_gone(google, key):
            raise
        # A key without an id was never adopted, so nobody has its private half. A mount need not have the permissions to
        # search for such a key: the removal gives up with a warning.
        if not key.id and ctx.now_ns >= visible_ns:
            log.warning(_LEFT_BEHIND, extra={"account": key.account})
        deleted = []
    # A key that was not found may still appear, so its removal is repeated at `visible_ns`. In all other cases it ends.
    if not deleted and ctx.now_ns < visible_ns:
        return lambda step: retire(step, key, visible_ns)
    return lambda step: _forget(step, key)


def _forget(step: MountContext, key: Key) -> Response:
    step.storage.delete(key.task)
    step.unschedule(key.task)
    return Response()


async def _is_gone(google: Google, key: Key) -> bool:
    """Tell whether Google confirms that a key or its account does not exist."""
    try:
        listed = await _unless_missing(google, f"v1/{key.account}/keys", _List, {"keyTypes": "USER_MANAGED"})
    except Rejected:
        return await google.lacks_account(key.account)
    return listed is None or all(each.id != key.id for each in listed.keys)


async def _search(google: Google, key: Key) -> list[Key]:
    """Return the keys of the account that have the recorded public half."""
    listed = await _unless_missing(google, f"v1/{key.account}/keys", _List, {"keyTypes": "USER_MANAGED"})
    if listed is None:
        return []
    found = []
    for each in listed.keys[:LISTED_KEYS_MAX]:
        if each.key_origin != "GOOGLE_PROVIDED":
            candidate = structs.replace(key, id=each.id)
            shown = await _unless_missing(google, candidate.path, _Listed, {"publicKeyType": "TYPE_X509_PEM_FILE"})
            if shown and _fingerprint_of_pem(shown.public_key_data) == key.fingerprint:
                found.append(candidate)
    return found


async def _unless_missing(google: Google, path: str, as_type: type, query: dict[str, str]) -> Any:
    try:
        return await google.get("iam", path, as_type, query)
    except Rejected as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return None


def _certificate(key: rsa.RSAPrivateKey, wall_ns: int) -> x509.Certificate:
    """Google publishes the certificate, so its subject says nothing."""
    name = x509.Name.from_rfc4514_string("CN=unused")
    begins = dt.datetime.fromtimestamp(wall_ns // NANOSECONDS - _BACKDATED_SECONDS, dt.UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), begins, _NO_EXPIRY)
    return builder.sign(key, hashes.SHA256())


def _generate(bits: int) -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, bits)


def _fingerprint(holder: x509.Certificate | PrivateKeyTypes) -> str:
    public = holder.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(public).hexdigest()


def _fingerprint_of_pem(pem: bytes) -> str:
    try:
        return _fingerprint(x509.load_pem_x509_certificate(pem))
    except ValueError, UnsupportedAlgorithm, x509.InvalidVersion:
        return ""  # It is not one of ours.
