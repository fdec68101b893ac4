"""external-keys/NAME: public keys of tokens that were signed elsewhere, such as a cluster's `sa.pub`.

The mount *publishes* them: its route `keys` lists them beside its own keys, so that Kubernetes' API server accepts those
tokens. They are not for the API server's OIDC discovery. One name can have several keys, and one record has the keys of all
names.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.engines.kubernetes_signer.config import ALGORITHMS, Duration
from conclave.engines.kubernetes_signer.keyring import Public
from conclave.engines.kubernetes_signer.names import check_name
from conclave.sdk import (
    MULTILINE,
    NOT_SECRET,
    Context,
    Engine,
    InvalidRequest,
    Page,
    Response,
    Storage,
    keeps_omitted,
    list_keys,
    operation,
    or_not_found,
)
from conclave.sdk.formats import NANOSECONDS, TextError, pem, rfc3339
from conclave.sdk.jwt import read_public_key

EXTERNAL_KEYS_MAX: Final = 32
"""The most external keys of a mount, under all names."""
_EXTERNAL_KEYS: Final = "external-keys"
_FIELD: Final = "public_key"
_TOO_MANY: Final = f"a mount has at most {EXTERNAL_KEYS_MAX} external keys"


class Entry(Struct, frozen=True, array_like=True):
    """The keys under one name. New fields go last, with defaults."""

    keys: list[Public]
    created_ns: int
    ttl_seconds: int = 0
    expires_ns: int = 0  # 0: never

    def is_published(self, now_ns: int) -> bool:
        """Whether the keys have not expired."""
        return not self.expires_ns or now_ns < self.expires_ns


class Entries(Struct, frozen=True, array_like=True):
    """The stored external keys. New fields go last, with defaults."""

    by_name: dict[str, Entry] = {}


@keeps_omitted
class WriteExternalKey(Struct):
    """The fields of external keys. Fields that are left out keep their values."""

    public_key: Annotated[
        Annotated[str, Meta(max_length=64 * 1024)] | None,
        Meta(
            description="Required in the first write. Public keys or certificates, as PEM: RSA, P-256, P-384 or P-521."
        ),
        MULTILINE,
        NOT_SECRET,
    ] = None
    ttl: Annotated[
        Duration | None, Meta(description="How long the keys are published, from this write; 0 for no limit.")
    ] = None


class ExternalKeyOperations(Engine):
    """The part of the signer that keeps external keys."""

    @operation("external-keys", list=Page)
    def list_external_keys(self, ctx: Context, body: Page) -> Response:
        """List the external keys, which verify tokens that were signed elsewhere; includes expired ones."""
        return list_keys(sorted(_entries(ctx.storage)), body)

    @operation("external-keys/{name}", read=True)
    def read_external_key(self, ctx: Context, name: str) -> Response:
        """Return external keys, their ids and their expiry."""
        entry = or_not_found(_entries(ctx.storage).get(name))
        return Response(
            {
                "public_key": "".join(key.pem for key in entry.keys),
                "key_ids": [key.key_id for key in entry.keys],
                "ttl": entry.ttl_seconds,
                "creation_time": rfc3339(ctx.to_wall(entry.created_ns)),
                "expiration_time": rfc3339(ctx.to_wall(entry.expires_ns)) if entry.expires_ns else None,
                "published": entry.is_published(ctx.now_ns),
            }
        )

    @operation("external-keys/{name}", update=WriteExternalKey)
    def write_external_key(self, ctx: Context, name: str, body: WriteExternalKey) -> Response:
        """Add or change public keys, so that tokens that were signed elsewhere stay valid."""
        check_name(name)
        before = _entries(ctx.storage)
        entry = before.get(name) or Entry([], ctx.now_ns)
        if body.public_key is not None or not entry.keys:
            entry = structs.replace(entry, keys=_read_keys(body.public_key or ""))
        if body.ttl is not None:
            expires_ns = ctx.now_ns + body.ttl * NANOSECONDS if body.ttl else 0
            entry = structs.replace(entry, ttl_seconds=body.ttl, expires_ns=expires_ns)
        entries = before | {name: entry}
        if sum(len(each.keys) for each in entries.values()) > EXTERNAL_KEYS_MAX:
            raise InvalidRequest(_TOO_MANY)
        if not entry.is_published(ctx.now_ns):
            ctx.warn("these keys have expired; write a new ttl to publish them")
        ctx.storage.put(_EXTERNAL_KEYS, Entries(entries))
        return Response()

    @operation("external-keys/{name}", delete=True)
    def delete_external_key(self, ctx: Context, name: str) -> Response:
        """Delete external keys, which invalidates the tokens that they signed."""
        entries = _entries(ctx.storage)
        if name in entries:
            ctx.storage.put(_EXTERNAL_KEYS, Entries({other: each for other, each in entries.items() if other != name}))
        return Response()


def published_external_keys(storage: Storage, now_ns: int) -> list[dict[str, Any]]:
    """Return the external keys that have not expired, as the route `keys` lists them."""
    return [
        key.describe("external", entry.created_ns, expires_ns=entry.expires_ns)
        for entry in _entries(storage).values()
        if entry.is_published(now_ns)
        for key in entry.keys
    ]


def delete_external_keys(storage: Storage) -> None:
    """Delete all external keys."""
    storage.delete(_EXTERNAL_KEYS)


def _entries(storage: Storage) -> dict[str, Entry]:
    return (storage.recall(_EXTERNAL_KEYS, Entries) or Entries()).by_name


def _read_keys(text: str) -> list[Public]:
    if "PRIVATE KEY" in text:
        raise InvalidRequest(
            f"{_FIELD} contains a private key; send only the output of `openssl pkey -pubout -in FILE`"
        )
    content = text.encode(errors="replace")
    try:
        # If the text has no PEM object, `pem.public_key` raises the error that says what is wrong with it.
        blocks = [block for _, block in pem.objects(content, _FIELD)] or [pem.public_key(content, _FIELD)]
    except TextError as error:
        raise InvalidRequest(str(error)) from None
    if len(blocks) > EXTERNAL_KEYS_MAX:
        raise InvalidRequest(_TOO_MANY)
    return list(dict.fromkeys(_read_key(block, number) for number, block in enumerate(blocks, 1)))


def _read_key(block: str, number: int) -> Public:
    try:
        key = read_public_key(block)
    except ValueError as error:
        raise InvalidRequest(f"{_FIELD}, object {number}: {error}") from None
    for algorithm in ALGORITHMS:
        if key.fits(algorithm):
            return Public.of(key.key, algorithm)
    raise InvalidRequest(f"{_FIELD}, object {number}: Kubernetes supports only RSA, P-256, P-384 and P-521")
