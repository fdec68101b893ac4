"""Keys of type external-key: each version refers to a key of `sys/external-keys`, whose holder encrypts and signs.

The *holder* is the system that has the key material: an HSM, or another server's transit engine.

Only the leader may call a holder. A standby or worker hands a request to the leader when its handler calls
`ctx.external_key`, which must happen before the handler returns its coroutine. So a request has two phases (`run`). First, a
`prepare` function checks each item, gets its external key, and returns a `Call`. Then the coroutine awaits these calls one by
one, so a batch never has more than one call in progress at the holder.

Source: formats measured with OpenBao 2.7.2.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Annotated, Any, Final

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from msgspec import Meta, Struct, structs

from conclave.engines.transit import batches, keyset, primitives, signatures
from conclave.engines.transit.keyset import HMAC_KEY_BYTES, KEYS, Key, KeyVersion
from conclave.engines.transit.primitives import EXTERNAL, HASHES, KeyType, PublicKey
from conclave.engines.transit.signatures import MU, SignatureRules
from conclave.sdk import ExternalKey, InvalidRequest, Later, MountContext, Response, Step, Storage

ITEMS_MAX: Final = 256
"""Items of a batch; each is a call to the holder."""
BODY_BYTES_MAX: Final = 1 << 20
"""A request is decoded on the event loop, and its data travels to the holder."""
PUBLIC_KEY_TASK: Final = "public-key/"
"""The start of a background task's name, followed by NAME/VERSION.

OpenBao stores no public keys for external keys. So after an import from OpenBao, this task fetches each of them once.
"""

type Call = Callable[[], Awaitable[dict[str, Any]]]
"""Gets the result of a checked item."""
type Reference = Annotated[
    str, Meta(description="For the type external-key: a key of `sys/external-keys`, as CONFIGURATION:KEY.")
]


def check_reference(kind: KeyType, reference: str, verb: str) -> None:
    """Require a reference for a version of an external key, and reject one for any other."""
    if kind is EXTERNAL and not reference:
        raise InvalidRequest(f"must provide external_key_ref to {verb} policy of type external-key")
    if kind is not EXTERNAL and reference:
        raise InvalidRequest("must provide type=external-key to use external_key_ref")


def references(storage: Storage) -> Iterator[str]:
    """Return the external keys of all versions in a mount."""
    names = storage.list(KEYS.path(""))
    stored = (storage.get(KEYS.path(name), Key) for name in names)
    keys = (key for key in stored if key is not None)
    return (each.external_ref for key in keys for each in key.versions.values() if each.external_ref)


async def _public_text(ctx: MountContext, reference: str) -> str:
    public = await ctx.external_key(reference).public_key()
    return "" if public is None else primitives.public_text(_for_signatures(public))


async def link(ctx: MountContext, reference: str) -> Callable[[MountContext], KeyVersion]:
    """Ask the holder for the public key, and return what creates the version in the step that stores it."""
    public_text = await _public_text(ctx, reference)

    def version(step: MountContext) -> KeyVersion:
        held = step.external_key(reference)  # The external key may have been deleted meanwhile.
        # A second transit key for the same external key would bypass the policies and limits of the first one.
        if reference in references(step.storage):
            if not held.may_grant():
                raise InvalidRequest(
                    f'a key of this mount already uses "{reference}"; sharing it needs the right to grant it'
                )
            step.warn(f'a key of this mount already uses "{reference}", so each can decrypt and sign for the other')
        no_key_material = b""  # It stays with the holder. Only the key for HMACs is local.
        hmac_key = step.random(HMAC_KEY_BYTES)
        return KeyVersion(step.now_ns, no_key_material, hmac_key, public_text, external_ref=reference)

    return version


async def fetch_public_key(ctx: MountContext, task: str) -> Step | None:
    """Run a `PUBLIC_KEY_TASK`."""
    name, _, digits = task.removeprefix(PUBLIC_KEY_TASK).rpartition("/")
    key = keyset.find(ctx, name)
    number = int(digits)
    version = key.versions.get(number) if key else None
    if version is None or version.public_text or not version.external_ref:
        return None
    public_text = await _public_text(ctx, version.external_ref)

    def store(step: MountContext) -> Response:
        current = keyset.find(step, name)
        if current is not None and current.versions.get(number) == version:
            completed = structs.replace(version, public_text=public_text)
            keyset.save(step, current.with_changed(number, completed))
        return Response()

    return store


def public_key_of(ctx: MountContext, version: KeyVersion) -> Callable[[], Awaitable[PublicKey]]:
    """Return what gets the public key of a version: the stored one, or else the holder's."""
    # `ctx.external_key` is called here, because the coroutine would be too late; see the module's docstring.
    held = None if version.public_text else ctx.external_key(version.external_ref)

    async def public_key() -> PublicKey:
        return version.public if held is None else _for_signatures(await held.public_key())

    return public_key


def _for_signatures(public: object) -> PublicKey:
    if not isinstance(public, PublicKey):
        raise InvalidRequest("this external key does not support signing")
    return public


def _signed_bytes(message: bytes, rules: SignatureRules) -> bytes:
    """Return the message, or its hash if the request names one for an external Ed25519 or ML-DSA key, as in OpenBao."""
    if not rules.signs_digest:
        return message
    digest = hashes.Hash(HASHES[rules.hash_name])
    digest.update(message)
    return digest.finalize()


async def sign(held: ExternalKey, public: PublicKey, message: bytes, rules: SignatureRules) -> bytes:
    """Return a signature in the form of `signatures.sign`."""
    if rules.hash_name == MU:
        raise InvalidRequest(f"hash_algorithm={MU} is not supported for keys of type external-key")
    if not isinstance(public, rsa.RSAPublicKey | ec.EllipticCurvePublicKey):
        # Ed25519 and ML-DSA take no hash algorithm.
        return await held.sign(_signed_bytes(message, rules), public, None)
    algorithm = HASHES.get(rules.hash_name)
    salt_bytes = None
    if algorithm and rules.is_prehashed and len(message) != algorithm.digest_size:
        raise InvalidRequest(f"a hash of {rules.hash_name} has {algorithm.digest_size} bytes")
    if algorithm and isinstance(public, rsa.RSAPublicKey) and rules.rsa_scheme == "pss":
        # `SALT_AUTO` (0) and `SALT_AS_HASH` (-1) both give the length of the hash, the longest salt that FIPS 186-5 allows.
        salt_bytes = rules.salt_bytes if rules.salt_bytes > 0 else algorithm.digest_size
        if salt_bytes > padding.calculate_max_pss_salt_length(public, algorithm):
            raise InvalidRequest("salt_length is too large for this key")
    signature = await held.sign(message, public, algorithm, is_prehashed=rules.is_prehashed, pss_salt_bytes=salt_bytes)
    if isinstance(public, ec.EllipticCurvePublicKey) and rules.marshaling == "jws":
        return signatures.to_jws(signature, public.curve)
    return signature


def verifies(public: PublicKey, message: bytes, signature: bytes, rules: SignatureRules) -> bool:
    """Like `signatures.verifies`, but also for the signatures that OpenBao leaves in DER when it is asked for JWS."""
    if isinstance(public, ec.EllipticCurvePublicKey) and rules.marshaling == "jws":
        with suppress(ValueError, OverflowError):  # A signature that is not DER is verified as it is.
            signature = signatures.to_jws(signature, public.curve)
    return signatures.verifies(public, _signed_bytes(message, rules), signature, rules)


def run[Item: Struct](
    ctx: MountContext,
    items: Sequence[Item] | None,
    single: Item,
    prepare: Callable[[Item], Call],
    *,
    failure_code: int = 0,
    on_error: Mapping[str, Any] = frozendict(),
) -> Later:
    """Respond like `batches.run`, or for `single` if there is no batch. A holder that fails ends the whole request."""
    if len(ctx.request.body) > BODY_BYTES_MAX or len(items or ()) > ITEMS_MAX:
        raise InvalidRequest(f"a request for an external key has at most {ITEMS_MAX} items and {BODY_BYTES_MAX} bytes")
    if items is None:
        return _run_one(prepare(single))
    results: list[dict[str, Any]] = [{"reference": getattr(item, "reference", "")} for item in items]
    calls = []
    for item, result in zip(items, results, strict=True):
        try:
            calls.append((prepare(item), result))
        except InvalidRequest as error:
            result.update(batches.failure(error, on_error))

    async def later() -> Response:
        for call, result in calls:
            try:
                result.update(await call())
            except InvalidRequest as error:
                result.update(batches.failure(error, on_error))
        return batches.respond(results, failure_code)

    return later()


async def _run_one(call: Call) -> Response:
    return Response(await call())
