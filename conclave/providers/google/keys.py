"""New keys of service accounts. Each has a record that removes it before Google knows it.

Only Google's response has the id of a key. If Google generated the pair and that response were lost, the key could not be
told from one that somebody else created at the same time. So the pair is generated here, and its public half is uploaded:

    recorded   `key/<fingerprint>` is committed, with a task that finds the key by its public half and deletes it
    uploaded   Google has it, and the request knows its id
    adopted    the step that stores the key with its owner, or leases it, drops the record and the task
    retired    the step that takes it from its owner writes both again

Google may not show a new key at once. So a removal that finds none is repeated when the key would be visible.

Source: IAM v1, `projects.serviceAccounts.keys`; Google's page "Upload service account keys".
"""

import datetime as dt
import hashlib
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from msgspec import Struct, structs

from conclave.providers.google.api import SETTLE_SECONDS, TARGET, Google, Rejected, ServiceAccount, result
from conclave.providers.google.credentials import KEY_ID, Credentials, account_name
from conclave.sdk.engine import CALL_SECONDS_MAX, MountContext, Response, Step
from conclave.sdk.errors import Unavailable
from conclave.sdk.formats import NANOSECONDS

KEY_TASK: Final = "key/"
"""The start of a removal's task, and of the path of its record."""
ABANDONED_SECONDS: Final = 3 * CALL_SECONDS_MAX
"""After this time, the request that has begun something cannot finish it any more."""
LISTED_KEYS_MAX: Final = 100
"""Google allows 10 keys for an account."""
_NO_EXPIRY: Final = dt.datetime(9999, 12, 31, 23, 59, 59, tzinfo=dt.UTC)
_BACKDATED_SECONDS: Final = 300


class Key(Struct, frozen=True, array_like=True):
    """What is needed to remove a key. New fields go last, with defaults.

    Attributes:
        account: the resource name of its service account.
        id: empty until Google has responded.
        fingerprint: of its public half; empty for a key that Google has generated.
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

    @property
    def id(self) -> str:
        found = self.name.rpartition("/")[2]
        if not KEY_ID.fullmatch(found):
            raise Unavailable("Google responds with a malformed name of a key")
        return found


class _List(Struct):
    keys: list[_Listed] = []


async def create_key(ctx: MountContext, google: Google, account: ServiceAccount, bits: int = 2048) -> NewKey:
    """Give a service account a new key; the caller's step must `adopt` it.

    Raises:
        RequestError: Google rejects it, or cannot be reached.
    """
    await google.token()  # Without one, nothing needs to be recorded.
    private_key, certificate = await ctx.in_thread(lambda: _new_pair(bits, ctx.wall_ns // NANOSECONDS))
    key = Key(account_name(account.project_id, account.email), "", _fingerprint(certificate), ctx.now_ns)
    await ctx.atomically(lambda step: retire(step, key, step.now_ns + ABANDONED_SECONDS * NANOSECONDS))
    reply = await google.call(
        "POST",
        "iam",
        f"v1/{key.account}/keys",
        {"publicKeyData": certificate.public_bytes(Encoding.PEM)},
        verb="upload",
        repeats=lambda reply: reply.status in (HTTPStatus.NOT_FOUND, HTTPStatus.TOO_MANY_REQUESTS),
    )
    if 400 <= reply.status < 500:
        await ctx.atomically(lambda step: _forget(step, key))
    key = structs.replace(key, id=result(reply, _Listed, is_late=reply.status == HTTPStatus.NOT_FOUND).id)
    pem = private_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    token_address = google.access.token_address(google.access.credentials)
    credentials = Credentials(account.email, pem, key.id, account.project_id, account.unique_id, token_address)
    return NewKey(key, credentials, private_key, certificate)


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


async def remove_key(ctx: MountContext, google: Google, key: Key) -> Step:
    """Delete a key, and return the step that records the result.

    Raises:
        RequestError: Google rejects that, or cannot be reached.
    """
    found = [key] if key.id else await _search(google, key)
    deleted = [each for each in found if await google.delete("iam", each.path)]
    visible_ns = key.created_ns + SETTLE_SECONDS * NANOSECONDS
    if not deleted and ctx.now_ns < visible_ns:
        return lambda step: retire(step, key, visible_ns)
    return lambda step: _forget(step, key)


def _forget(step: MountContext, key: Key) -> Response:
    step.storage.delete(key.task)
    step.unschedule(key.task)
    return Response()


async def _search(google: Google, key: Key) -> list[Key]:
    """Return the keys of the account that have the recorded public half."""
    listed = await _unless_missing(google, f"v1/{key.account}/keys", _List, {"keyTypes": "USER_MANAGED"})
    found = []
    for each in listed.keys[:LISTED_KEYS_MAX] if listed else ():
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


def _new_pair(bits: int, now_seconds: int) -> tuple[rsa.RSAPrivateKey, x509.Certificate]:
    """Return a key with its certificate. Google publishes the certificate, so its subject says nothing."""
    key, name = _generate(bits), x509.Name.from_rfc4514_string("CN=unused")
    begins = dt.datetime.fromtimestamp(now_seconds - _BACKDATED_SECONDS, dt.UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), begins, _NO_EXPIRY)
    return key, builder.sign(key, hashes.SHA256())


def _generate(bits: int) -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, bits)


def _fingerprint(certificate: x509.Certificate) -> str:
    public = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(public).hexdigest()


def _fingerprint_of_pem(pem: bytes) -> str:
    try:
        return _fingerprint(x509.load_pem_x509_certificate(pem))
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion):
        return ""  # It is not one of ours.
