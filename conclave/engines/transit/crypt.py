"""transit/encrypt, decrypt, rewrap and datakey, each for a single value or a batch.

Encrypting with a missing key creates it, unless the mount forbids that: on the leader, and with the capability `create`. All
other operations change nothing, and any node serves them.

Each operation has a function for one item, and one of three runners calls it:

    key         request        runner             functions
    internal    one value      batches.run_one    _encrypt, _decrypt, _rewrap
    internal    batch          batches.run        the same
    external    either         external.run       _external_encrypt, _external_decrypt, _external_rewrap

An *item* is one value with its settings: an entry of `batch_input`, or the request's own fields. A key is *external* if
another system, its *holder*, keeps it and encrypts with it (`sys/external-keys`).

These functions are built from *seal* (bytes to "vault:v1:…") and *open* (the reverse); neither concerns the node's seal.
Those for an external key do not encrypt yet. They check the item, and return a function that calls the holder; `external.py`
says why. The runners for internal keys get an estimate in microseconds, by which they move slow work to a thread.
"""

import base64
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, Any, Final, override

from cryptography.hazmat.primitives.asymmetric import rsa
from msgspec import Meta, Raw, Struct

from conclave.engines.transit import batches, external, keyset, primitives
from conclave.engines.transit.batches import MISSING
from conclave.engines.transit.keys import mount_config
from conclave.engines.transit.keyset import Key
from conclave.engines.transit.primitives import EXTERNAL
from conclave.sdk import (
    HIDDEN,
    Context,
    Engine,
    ExternalKey,
    InvalidRequest,
    Later,
    MountContext,
    Response,
    common,
    ignored,
    normalized,
    one_of,
    operation,
)
from conclave.sdk.fields.bodies import INTEGER_MAX
from conclave.sdk.fields.marks import sent_as

DATA_KEY_BITS: Final = (128, 256, 512)
type Padding = Annotated[
    str,
    Meta(description="The padding of RSA: oaep, or pkcs1v15 for old systems; `oaep` by default."),
    one_of("oaep", "pkcs1v15"),
    normalized(str.lower),
]
type AssociatedData = Annotated[str, batches.also_in_items("associated_data"), batches.BASE64]
type KeyVersion = Annotated[
    int,
    Meta(description="The version to use; 0 for the latest."),
    batches.also_in_items("key_version", batches.number_in),
]
type Nonce = Annotated[str, Meta(description="Must be empty: the server chooses each nonce."), HIDDEN]


class Item(Struct):
    """One value of a batch."""

    plaintext: str = MISSING
    ciphertext: str = MISSING
    context: str = ""
    associated_data: str = ""
    key_version: Annotated[int, Meta(ge=-INTEGER_MAX, le=INTEGER_MAX)] = 0  # Longer numbers are slow to parse.
    reference: str = ""
    padding_scheme: str = ""
    decrypt_padding_scheme: str = ""
    encrypt_padding_scheme: str = ""
    nonce: str = ""


@common("plaintext", "context")
class Encrypt(Struct):
    plaintext: Annotated[str, Meta(description="Required without `batch_input`. The value, base64.")] = MISSING
    context: batches.KeyContext = ""
    associated_data: Annotated[
        AssociatedData, Meta(description="Unencrypted data that must match at decryption; base64.")
    ] = ""
    key_version: KeyVersion = 0
    batch_input: Annotated[
        Raw,
        Meta(
            description="Items, each with `plaintext`, `context`, `associated_data`, `key_version` and `reference`. "
            f"{batches.RESULTS_HELP}"
        ),
        sent_as("array", of="object"),
    ] = Raw(b"")
    type: Annotated[str, Meta(description="The type of the key, if this request creates it.")] = "aes256-gcm96"
    convergent_encryption: Annotated[
        bool, Meta(description="Enable convergent encryption, if this request creates the key; needs `context`.")
    ] = False
    partial_failure_response_code: Annotated[
        int, Meta(description="The HTTP status if only some items of a batch fail; `400` by default.")
    ] = 0
    padding_scheme: Annotated[Padding, batches.also_in_items("padding_scheme", str.lower)] = ""
    nonce: Nonce = ""
    iv: Annotated[str, ignored("no key type uses CBC")] = ""


@common("ciphertext", "context")
class Decrypt(Struct):
    ciphertext: Annotated[str, Meta(description="Required without `batch_input`. The result of `encrypt`.")] = MISSING
    context: batches.KeyContext = ""
    associated_data: Annotated[
        AssociatedData, Meta(description="Unencrypted data that must match at decryption; base64.")
    ] = ""
    batch_input: Annotated[
        Raw,
        Meta(
            description="Items, each with `ciphertext`, `context`, `associated_data` and `reference`. "
            f"{batches.RESULTS_HELP}"
        ),
        sent_as("array", of="object"),
    ] = Raw(b"")
    partial_failure_response_code: Annotated[
        int, Meta(description="The HTTP status if only some items of a batch fail; `400` by default.")
    ] = 0
    padding_scheme: Annotated[Padding, batches.also_in_items("padding_scheme", str.lower)] = ""
    nonce: Annotated[str, ignored("a ciphertext contains its nonce")] = ""


@common("ciphertext", "context")
class Rewrap(Struct):
    """The value to encrypt again with a newer version of the key."""

    ciphertext: Annotated[str, Meta(description="Required without `batch_input`. The result of `encrypt`.")] = MISSING
    context: batches.KeyContext = ""
    associated_data: Annotated[
        AssociatedData, Meta(description="Unencrypted data that must match at decryption; base64.")
    ] = ""
    key_version: KeyVersion = 0
    batch_input: Annotated[
        Raw,
        Meta(
            description="Items, each with `ciphertext`, `context`, `associated_data`, `key_version` and `reference`. "
            f"{batches.RESULTS_HELP}"
        ),
        sent_as("array", of="object"),
    ] = Raw(b"")
    decrypt_padding_scheme: Annotated[Padding, batches.also_in_items("decrypt_padding_scheme", str.lower)] = ""
    encrypt_padding_scheme: Annotated[Padding, batches.also_in_items("encrypt_padding_scheme", str.lower)] = ""
    nonce: Nonce = ""


class DataKey(Struct):
    bits: Annotated[int, Meta(description="The length of the data key: 128, 256 or 512.")] = 256
    context: Annotated[str, Meta(description="For a key with `derived`: the context, base64."), batches.BASE64] = ""
    associated_data: Annotated[
        str, Meta(description="Unencrypted data that must match at decryption; base64."), batches.BASE64
    ] = ""
    key_version: Annotated[int, Meta(description="The version that encrypts the data key; 0 for the latest.")] = 0
    padding_scheme: Padding = ""
    nonce: Nonce = ""


class CryptOperations(Engine):
    """The part of transit that encrypts and decrypts."""

    type = "transit-crypt"

    @override
    def exists(self, ctx: Context, path: str) -> bool | None:
        """Tell create from update, because encrypting can create a missing key."""
        first_segment, _, name = path.partition("/")
        if first_segment not in ("encrypt", "keys") or not name or "/" in name:
            return None
        return keyset.find(ctx, name) is not None

    # With `only_creates`, a request counts as a write only if `exists` finds no key. Otherwise any node serves it.
    @operation("encrypt/{name}", update=Encrypt, only_creates=True)
    def encrypt(self, ctx: MountContext, name: str, body: Encrypt) -> Response | Later:
        """Encrypt a value, or a batch of them. A missing key is created, unless the mount has `disable_upsert`."""
        _reject_nonce(body.nonce)
        items = _items_of(ctx, body, required="plaintext", purpose="encrypt")
        if items is None and body.plaintext == MISSING:
            raise InvalidRequest("missing plaintext to encrypt")
        found = keyset.find(ctx, name)
        if found is not None or mount_config(ctx).disables_upsert:
            return _encrypted(ctx, body, items, keyset.checked(found))  # `checked` rejects a missing key.
        key = _new_key(ctx, name, body, items)
        result = _encrypted(ctx, body, items, key)
        if isinstance(result, Response):
            keyset.save(ctx, key)
            return result
        # The result is a coroutine that has not started. Discard it: a slow encryption must wait until the key is stored.
        result.close()
        return _encrypted_later(ctx, body, items, key)

    @operation("decrypt/{name}", update=Decrypt, writes=False)
    def decrypt(self, ctx: MountContext, name: str, body: Decrypt) -> Response | Later:
        """Decrypt a value, or a batch of them."""
        items = _items_of(ctx, body, required="ciphertext", purpose="decrypt")
        if items is None and body.ciphertext == MISSING:
            raise InvalidRequest("missing ciphertext to decrypt")
        key = keyset.usable(ctx, name)
        item = Item(ciphertext=body.ciphertext, context=body.context, associated_data=body.associated_data)
        on_error = {"plaintext": ""}  # added to the result of each item that fails
        if key.kind is EXTERNAL:
            prepare = partial(_external_decrypt, ctx, key, body.padding_scheme)
            return external.run(ctx, items, item, prepare, failure_code=_failure_code(ctx, body), on_error=on_error)
        microseconds = key.kind.private_microseconds
        if items is not None:
            failure_code = _failure_code(ctx, body)
            return batches.run(
                ctx,
                items,
                partial(_decrypt, key, body.padding_scheme),
                item_microseconds=microseconds,
                failure_code=failure_code,
                on_error=on_error,
            )
        return batches.run_one(ctx, lambda: _decrypt(key, body.padding_scheme, item), microseconds=microseconds)

    @operation("rewrap/{name}", update=Rewrap, writes=False)
    def rewrap(self, ctx: MountContext, name: str, body: Rewrap) -> Response | Later:
        """Encrypt data again with a newer version of its key, without showing the plaintext."""
        _reject_nonce(body.nonce)
        items = _items_of(ctx, body, required="ciphertext", purpose="decrypt")
        if items is None and body.ciphertext in (MISSING, ""):
            raise InvalidRequest("missing ciphertext to decrypt")
        key = keyset.usable(ctx, name)
        item = Item(
            ciphertext=body.ciphertext,
            context=body.context,
            associated_data=body.associated_data,
            key_version=body.key_version,
        )
        if key.kind is EXTERNAL:
            return external.run(ctx, items, item, partial(_external_rewrap, ctx, key, body))
        microseconds = key.kind.private_microseconds + key.kind.public_microseconds
        if items is not None:
            return batches.run(ctx, items, partial(_rewrap, ctx, key, body), item_microseconds=microseconds)
        return batches.run_one(ctx, lambda: _rewrap(ctx, key, body, item), microseconds=microseconds)

    @operation("datakey/{form}/{name}", update=DataKey, writes=False)
    def data_key(self, ctx: MountContext, form: str, name: str, body: DataKey) -> Response | Later:
        """Generate a data key. `{form}` is `wrapped` (return it encrypted) or `plaintext` (also unencrypted)."""
        _reject_nonce(body.nonce)
        if form not in ("plaintext", "wrapped"):
            raise InvalidRequest("Invalid path, must be 'plaintext' or 'wrapped'")
        key = keyset.usable(ctx, name)
        if body.bits not in DATA_KEY_BITS:
            raise InvalidRequest("invalid bit length")
        generated = base64.b64encode(ctx.random(body.bits // 8)).decode()
        item = Item(
            plaintext=generated,
            context=body.context,
            associated_data=body.associated_data,
            key_version=body.key_version,
        )
        shown = {"plaintext": generated} if form == "plaintext" else {}
        if key.kind is not EXTERNAL:
            return Response(_encrypt(ctx, key, body.padding_scheme, item) | shown)
        encrypt = _external_encrypt(ctx, key, body.padding_scheme, item)

        async def later() -> Response:
            return Response(await encrypt() | shown)

        return later()


def _new_key(ctx: Context, name: str, body: Encrypt, items: list[Item] | None) -> Key:
    """Return the new key for an encryption; it is not stored yet."""
    kind = keyset.kind_named(body.type)
    if not kind.encrypts or kind.is_slow:  # A slow kind takes too long to generate within a handler.
        raise InvalidRequest(keyset.NOT_FOUND)
    contexts = [body.context] if items is None else [item.context for item in items]
    is_derived = any(contexts)
    if is_derived and not all(contexts):
        raise InvalidRequest("context should be set either in all the request blocks or in none")
    if body.convergent_encryption and not is_derived:
        raise InvalidRequest("convergent encryption requires derivation to be enabled, so context is required")
    return Key(
        name,
        kind.name,
        {1: keyset.new_version(ctx, kind)},
        is_derived=is_derived,
        is_convergent=body.convergent_encryption,
        derives_like_vault=is_derived,
    )


def _failure_code(ctx: Context, body: Encrypt | Decrypt) -> int:
    """Return the HTTP status of a batch in which some items fail; it must be one that allows a body."""
    code = body.partial_failure_response_code or 400
    if not 200 <= code <= 599 or code in (204, 205, 304):
        ctx.warn("invalid HTTP response code override from partial_failure_response_code, reverting to 400")
        return 400
    return code


def _encrypted(ctx: MountContext, body: Encrypt, items: list[Item] | None, key: Key) -> Response | Later:
    """Respond with the values encrypted by this key."""
    if key.kind is EXTERNAL:
        item = Item(plaintext=body.plaintext, associated_data=body.associated_data, key_version=body.key_version)
        prepare = partial(_external_encrypt, ctx, key, body.padding_scheme)
        return external.run(ctx, items, item, prepare, failure_code=_failure_code(ctx, body))
    microseconds = key.kind.public_microseconds
    if items is not None:
        failure_code = _failure_code(ctx, body)
        return batches.run(
            ctx,
            items,
            partial(_encrypt, ctx, key, body.padding_scheme),
            item_microseconds=microseconds,
            failure_code=failure_code,
        )
    # The body serves as the item. It has its own `padding_scheme`, so it needs no default.
    return batches.run_one(ctx, partial(_encrypt, ctx, key, "", body), microseconds=microseconds)


async def _encrypted_later(ctx: MountContext, body: Encrypt, items: list[Item] | None, new: Key) -> Response:
    """Store a new key, unless it was created in the meantime, and encrypt with the stored one."""

    def store(step: Context) -> Key:
        found = keyset.find(step, new.name)
        if found is not None:
            return keyset.checked(found)
        keyset.save(step, new)
        return new

    result = _encrypted(ctx, body, items, await ctx.atomically(store))
    return result if isinstance(result, Response) else await result


def _encrypt(ctx: Context, key: Key, padding: str, item: Item | Encrypt) -> dict[str, Any]:
    """Encrypt one item. `padding` is the request's padding scheme, the default for an item without its own."""
    plaintext = batches.decoded(item.plaintext)
    return _seal(ctx, key, plaintext, item, item.padding_scheme or padding)


def _seal(ctx: Context, key: Key, plaintext: bytes, item: Item | Encrypt, padding: str) -> dict[str, Any]:
    kind = key.kind
    if not kind.encrypts:
        raise InvalidRequest(f"message encryption not supported for key type {key.type}")
    _reject_nonce(item.nonce)
    number = key.version_for(item.key_version, "encryption")
    if kind.is_symmetric:
        context = batches.decoded(item.context)
        associated = batches.decoded(item.associated_data)
        nonce = (
            key.convergent_nonce(number, context, plaintext, associated)
            if key.is_convergent
            else ctx.random(kind.nonce_bytes)
        )
        sealed = primitives.encrypt_symmetric(key.cipher(number, context), nonce, plaintext, associated)
    else:
        _reject_associated(key, item)
        public = key.public_key(number)
        assert isinstance(public, rsa.RSAPublicKey), "all other encryption keys are symmetric"
        sealed = primitives.encrypt_rsa(public, plaintext, padding)
    return {"ciphertext": keyset.join(number, sealed), "key_version": number}


def _decrypt(key: Key, padding: str, item: Item) -> dict[str, Any]:
    return {"plaintext": primitives.encode_base64(_open(key, item, item.padding_scheme or padding))}


def _open(key: Key, item: Item, padding: str) -> bytes:
    kind = key.kind
    if not kind.encrypts:
        raise InvalidRequest(f"message decryption not supported for key type {key.type}")
    number, payload = key.split(item.ciphertext, "ciphertext")
    try:
        sealed = primitives.decode_base64(payload)
    except ValueError:
        raise InvalidRequest("invalid ciphertext: could not decode base64") from None
    if not kind.is_symmetric:
        _reject_associated(key, item)
        private = key.private_key(number)
        assert isinstance(private, rsa.RSAPrivateKey), "all other encryption keys are symmetric"
        return primitives.decrypt_rsa(private, sealed, padding)
    cipher = key.cipher(number, batches.decoded(item.context))
    return primitives.decrypt_symmetric(cipher, sealed, batches.decoded(item.associated_data), kind.nonce_bytes)


def _rewrap(ctx: Context, key: Key, body: Rewrap, item: Item) -> dict[str, Any]:
    plaintext = _open(key, item, item.decrypt_padding_scheme or body.decrypt_padding_scheme)
    return _seal(ctx, key, plaintext, item, item.encrypt_padding_scheme or body.encrypt_padding_scheme)


def _external_encrypt(ctx: MountContext, key: Key, padding: str, item: Item) -> external.Call:
    return partial(_external_seal(ctx, key, item, item.padding_scheme or padding), batches.decoded(item.plaintext))


def _external_decrypt(ctx: MountContext, key: Key, padding: str, item: Item) -> external.Call:
    opened = _external_open(ctx, key, item, item.padding_scheme or padding)

    async def call() -> dict[str, Any]:
        return {"plaintext": primitives.encode_base64(await opened())}

    return call


def _external_rewrap(ctx: MountContext, key: Key, body: Rewrap, item: Item) -> external.Call:
    opened = _external_open(ctx, key, item, item.decrypt_padding_scheme or body.decrypt_padding_scheme)
    seal = _external_seal(ctx, key, item, item.encrypt_padding_scheme or body.encrypt_padding_scheme)

    async def call() -> dict[str, Any]:
        return await seal(await opened())

    return call


def _external_seal(
    ctx: MountContext, key: Key, item: Item, padding: str
) -> Callable[[bytes], Awaitable[dict[str, Any]]]:
    _reject_nonce(item.nonce)
    number = key.version_for(item.key_version, "encryption")
    cipher = _external_cipher(ctx, key, number, padding)
    associated = batches.decoded(item.associated_data)

    async def seal(plaintext: bytes) -> dict[str, Any]:
        # `owner` must be a stored random value, and the same at decryption (`ExternalKey.encrypt`). The HMAC key is one.
        sealed = await cipher.encrypt(plaintext, associated, owner=key.versions[number].hmac_key)
        return {"ciphertext": keyset.join(number, sealed), "key_version": number}

    return seal


def _external_open(ctx: MountContext, key: Key, item: Item, padding: str) -> Callable[[], Awaitable[bytes]]:
    number, payload = key.split(item.ciphertext, "ciphertext")
    sealed = batches.decoded(payload, "invalid ciphertext: ")
    associated = batches.decoded(item.associated_data)
    cipher = _external_cipher(ctx, key, number, padding)
    return partial(cipher.decrypt, sealed, associated, owner=key.versions[number].hmac_key)


def _external_cipher(ctx: MountContext, key: Key, number: int, padding: str) -> ExternalKey:
    version = key.versions[number]
    if version.public_text and not isinstance(version.public, rsa.RSAPublicKey):
        raise InvalidRequest("this external key does not support encryption")
    if padding.lower() not in ("", "oaep"):
        raise InvalidRequest("a key of type external-key supports only the padding scheme oaep")
    return ctx.external_key(version.external_ref)


def _items_of(ctx: Context, body: Encrypt | Decrypt | Rewrap, *, required: str, purpose: str) -> list[Item] | None:
    """Return the items of a batch; None if the request has a single value.

    Each item must have the field `required`; `purpose` is for the message if one does not. As in Vault, the items do not
    inherit the request's context or version.
    """
    items = batches.parse_items(body.batch_input, Item, [(required, purpose)])
    if items is None:
        return None
    for name in ("context", "associated_data", "key_version"):
        if getattr(body, name, None):
            ctx.advise(f"'{name}' has no effect beside 'batch_input'; set it in each item")
    return items


def _reject_nonce(nonce: str) -> None:
    if nonce:
        raise InvalidRequest("provided nonce not allowed for this key")


def _reject_associated(key: Key, item: Item | Encrypt) -> None:
    if item.associated_data:
        raise InvalidRequest(f"'associated_data' provided for non-AEAD cipher suite {key.type}")
