"""transit/sign, verify, hmac, hash and random.

A request to sign, verify or compute an HMAC has one message, or a batch of `Item`s in `batch_input`. Its handler checks the
options, builds a function for one item, and passes that function to one of three runners:

    `batches.run_one`    for a single message
    `batches.run`        for a batch; `on_error` has the additional fields in the result of an item that fails
    `external.run`       for both, if the key is *external*: an HSM or another server has its private half

The first two get an estimate of the time in microseconds, and move long work to a thread. A handler then returns a `Later`,
which yields the response when it is awaited. `signatures.py` has the algorithms, and their options, the `SignatureRules`.
"""

import base64
import hmac
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Annotated, Any, Final

from msgspec import Meta, Raw, Struct, structs

from conclave.engines.transit import batches, external, keyset, primitives, signatures
from conclave.engines.transit.batches import MISSING
from conclave.engines.transit.keyset import Key
from conclave.engines.transit.primitives import EXTERNAL, HASHES
from conclave.engines.transit.signatures import MU, NO_HASH, SALT_AS_HASH, SALT_AUTO, SignatureRules
from conclave.sdk import (
    HIDDEN,
    Context,
    Engine,
    InvalidRequest,
    Later,
    MountContext,
    Response,
    common,
    ignored,
    in_path,
    older_name_of,
    one_of,
    operation,
)
from conclave.sdk.fields.marks import sent_as
from conclave.sdk.formats import Data

RANDOM_BYTES_MAX: Final = 131_072
HMAC_MICROSECONDS: Final = 15
"""Estimated time for a small message."""
SALT_DIGITS_MAX: Final = 4
_SALTS: Final = {"auto": SALT_AUTO, "0": SALT_AUTO, "hash": SALT_AS_HASH, "-1": SALT_AS_HASH}
_BAD_INPUT: Final = "unable to decode input as base64: "
_DEFAULT_HASH: Final = "sha2-256"
_JWS_ALPHABET: Final = "-_"
"""The characters that replace "+" and "/" in the base64 of a signature with `marshaling_algorithm=jws`."""
_SOURCES: Final = ("platform", "seal", "all")


class Item(Struct):
    """One message of a batch."""

    # `MISSING` tells an omitted input from an empty one, which is a valid message.
    input: str = MISSING
    signature: str = ""
    hmac: str = ""
    context: str = ""
    reference: str = ""
    signature_context: str = ""


@common("input", "hash_algorithm")
class Sign(Struct):
    """The message to sign, and the options."""

    input: Annotated[str, Meta(description="The message, base64; with `prehashed` its hash.")] = ""
    context: batches.KeyContext = ""
    key_version: Annotated[int, Meta(description="The version to sign with; 0 for the latest.")] = 0
    hash_algorithm: Annotated[
        str,
        Meta(description="The hash function; `sha2-256` by default. `none` needs `prehashed`."),
        one_of(*HASHES, "none"),
        in_path("algorithm"),
    ] = ""
    algorithm: Annotated[str, older_name_of("hash_algorithm")] = ""
    prehashed: Annotated[
        bool,
        Meta(
            description="Whether the input is already a hash. An ML-DSA key then needs `hash_algorithm=mldsa-mu`. To "
            "sign with RSA without naming a hash function, set `hash_algorithm=none` and "
            "`signature_algorithm=pkcs1v15`."
        ),
    ] = False
    marshaling_algorithm: Annotated[
        str, Meta(description="Form of ECDSA signatures: asn1 or jws."), one_of("asn1", "jws")
    ] = "asn1"
    signature_algorithm: Annotated[
        str, Meta(description="Scheme of RSA signatures: pss or pkcs1v15; `pss` by default."), one_of("pss", "pkcs1v15")
    ] = ""
    salt_length: Annotated[
        str,
        Meta(
            description="The salt length of PSS: auto or 0 (the longest), hash or -1 (the hash's length), or a number "
            "of bytes."
        ),
    ] = "auto"
    batch_input: Annotated[
        Raw,
        Meta(
            description="Items, each with `input`, `context` and `reference`; to verify, also `signature` or `hmac`. "
            f"{batches.RESULTS_HELP}"
        ),
        sent_as("array", of="object"),
    ] = Raw(b"")
    signature_context: Annotated[
        str, Meta(description="Must be empty: no signature scheme here has a context."), HIDDEN
    ] = ""


@common("input", "signature", "hmac", "hash_algorithm")
class Verify(Sign):
    """The message to verify, and the options of its signature."""

    key_version: Annotated[int, ignored("the signature or HMAC names its version")] = 0
    signature: Annotated[str, Meta(description="The result of `sign`. Required without `hmac` or `batch_input`.")] = ""
    hmac: Annotated[str, Meta(description="The result of `hmac`.")] = ""
    cmac: Annotated[str, Meta(description="Must be empty: there are no CMAC keys."), HIDDEN] = ""


class Hmac(Struct):
    """The message for an HMAC."""

    input: Annotated[str, Meta(description="Required without `batch_input`. The message, base64.")] = MISSING
    algorithm: Annotated[str, Meta(description="The hash function."), one_of(*HASHES), in_path("algorithm")] = (
        "sha2-256"
    )
    key_version: Annotated[int, Meta(description="The version to sign with; 0 for the latest.")] = 0
    batch_input: Annotated[
        Raw,
        Meta(description=f"Items, each with `input` and `reference`. {batches.RESULTS_HELP}"),
        sent_as("array", of="object"),
    ] = Raw(b"")


class Hash(Struct):
    """The message to hash."""

    input: Annotated[Data, Meta(description="Required. The message, base64.")] = MISSING
    algorithm: Annotated[
        str, Meta(description="The hash function; sha1 is rejected."), one_of(*HASHES), in_path("algorithm")
    ] = "sha2-256"
    format: Annotated[str, Meta(description="The encoding of the result: hex or base64."), one_of("hex", "base64")] = (
        "hex"
    )


class RandomBytes(Struct):
    """The number of bytes, and their encoding."""

    bytes: Annotated[int, Meta(description="The number of bytes.")] = 32
    format: Annotated[str, Meta(description="The encoding of the result: hex or base64."), one_of("hex", "base64")] = (
        "base64"
    )
    source: Annotated[str, Meta(description="platform, seal or all; each uses the operating system's generator.")] = (
        "platform"
    )
    drbg: Annotated[str, ignored("all bytes come from the system's source")] = ""


class SignOperations(Engine):
    """The part of transit that signs and hashes."""

    type = "transit-sign"

    # Clients send these requests as updates, but they change no record. With `writes=False`, they need the leader only for an
    # external key.
    @operation("sign/{name}", update=Sign, writes=False)
    @operation("sign/{name}/{algorithm}", update=Sign, writes=False)
    def sign(self, ctx: MountContext, name: str, body: Sign, algorithm: str = "") -> Response | Later:
        """Sign a message, or a batch of them."""
        items = batches.parse_items(body.batch_input, Item)
        key = keyset.usable(ctx, name, missing="signing key not found")
        if not key.kind.signs:
            raise InvalidRequest(f"key type {key.type} does not support signing")
        if key.kind is EXTERNAL:
            rules_for = cache(partial(_external_rules, ctx, body, algorithm))
            prepare = partial(_external_sign, ctx, key, body.key_version, rules_for)
            return external.run(ctx, items, Item(input=body.input), prepare, on_error={"key_version": 0})
        rules = _rules(ctx, body, algorithm, key.type)
        microseconds = key.kind.private_microseconds
        if items is not None:
            sign = partial(_sign_item, key, body.key_version, rules)
            return batches.run(ctx, items, sign, item_microseconds=microseconds, on_error={"key_version": 0})
        try:  # `_sign` checks the version, too. For a single message, the error has the form of Vault's list of errors.
            key.version_for(body.key_version, "signing")
        except InvalidRequest as error:
            raise InvalidRequest(f"1 error occurred:\n\t* {error.messages[0]}\n\n") from None
        return batches.run_one(ctx, partial(_sign, key, body.key_version, rules, body), microseconds=microseconds)

    @operation("verify/{name}", update=Verify, writes=False)
    @operation("verify/{name}/{algorithm}", update=Verify, writes=False)
    def verify(self, ctx: MountContext, name: str, body: Verify, algorithm: str = "") -> Response | Later:
        """Verify a signature or an HMAC."""
        items = batches.parse_items(body.batch_input, Item)
        if body.cmac:
            raise InvalidRequest("key type cmac is not supported")
        if items is None and not body.signature and not body.hmac:
            raise InvalidRequest("neither a 'signature' nor an 'hmac' were given to verify")
        given = items or [Item(input=body.input, signature=body.signature, hmac=body.hmac, context=body.context)]
        is_hmac = bool(given[0].hmac) and not given[0].signature  # The first item decides for the whole batch.
        if items is not None:
            _check_one_kind(given, is_hmac=is_hmac)
        key = keyset.usable(
            ctx, name, missing="encryption key not found" if is_hmac else "signature verification key not found"
        )
        if is_hmac:
            hash_name = _known_hash(_named_hash(body, algorithm) or _DEFAULT_HASH)
            check: Callable[[Item], dict[str, Any]] = partial(_check_hmac, key, hash_name)
            microseconds = HMAC_MICROSECONDS
        elif key.kind is EXTERNAL:
            rules_for = cache(partial(_external_rules, ctx, body, algorithm))
            prepare = partial(_external_check, ctx, key, rules_for)
            return external.run(ctx, items, given[0], prepare, on_error={"valid": False})
        else:
            if not key.kind.signs:
                raise InvalidRequest(f"key type {key.type} does not support verification")
            check = partial(_check_signature, key, _rules(ctx, body, algorithm, key.type))
            microseconds = key.kind.public_microseconds
        if items is not None:
            return batches.run(ctx, items, check, item_microseconds=microseconds, on_error={"valid": False})
        return batches.run_one(ctx, lambda: check(given[0]), microseconds=microseconds)

    @operation("hmac/{name}", update=Hmac, writes=False)
    @operation("hmac/{name}/{algorithm}", update=Hmac, writes=False)
    def hmac(self, ctx: Context, name: str, body: Hmac, algorithm: str = "") -> Response | Later:
        """Return the HMAC of a message, or of a batch."""
        items = batches.parse_items(body.batch_input, Item)
        key = keyset.usable(ctx, name)
        hash_name = _known_hash(algorithm or body.algorithm)
        number = _hmac_version(key, body.key_version)
        compute = partial(_hmac, key, number, hash_name)
        if items is not None:
            unverified = {"valid": False}  # Vault uses one type for the items of `hmac` and `verify`.
            return batches.run(
                ctx,
                items,
                lambda item: compute(item) | unverified,
                item_microseconds=HMAC_MICROSECONDS,
                on_error=unverified,
            )
        return batches.run_one(ctx, lambda: compute(Item(input=body.input)), microseconds=HMAC_MICROSECONDS)

    @operation("hash", update=Hash, writes=False)
    @operation("hash/{algorithm}", update=Hash, writes=False)
    def hash(self, ctx: Context, body: Hash, algorithm: str = "") -> Response | Later:
        """Hash a message, without a key."""
        if body.input == MISSING:
            raise InvalidRequest("input missing")
        hash_name = algorithm or body.algorithm
        if body.format not in ("hex", "base64"):
            raise InvalidRequest(f'unsupported encoding format {body.format}; must be "hex" or "base64"')
        if hash_name not in HASHES or hash_name == "sha1":
            raise InvalidRequest(f"unsupported algorithm {hash_name}")

        def hashed() -> dict[str, Any]:
            message = batches.decoded(body.input, _BAD_INPUT)
            return {"sum": _shown(primitives.digest(hash_name, message), body.format)}

        return batches.run_one(ctx, hashed, microseconds=HMAC_MICROSECONDS)

    @operation("random", update=RandomBytes, writes=False)
    @operation("random/{first}", update=RandomBytes, writes=False)
    @operation("random/{first}/{second}", update=RandomBytes, writes=False)
    def random(self, ctx: Context, body: RandomBytes, first: str = "", second: str = "") -> Response:
        """Return random bytes. The path can set `bytes` and `source`, as in `random/64` or `random/platform/64`."""
        if second or first in _SOURCES:  # random/SOURCE/COUNT or random/SOURCE
            source = first
            count_text = second
        else:  # random/COUNT or random
            source = body.source or "platform"
            count_text = first
        if source not in _SOURCES:
            raise InvalidRequest(f'unsupported entropy source "{source}"; must be "platform" or "seal", or "all"')
        if source == "seal":
            ctx.warn("no seal/entropy augmentation available, using platform entropy source")
        if body.drbg not in ("", "auto", "hmacdrbg"):
            raise InvalidRequest('invalid setting for drbg; must be absent, "auto" or "hmacdrbg"')
        count = body.bytes
        if count_text:
            if not (count_text.isascii() and count_text.isdecimal()) or len(count_text) > 9:
                raise InvalidRequest(
                    f'error parsing url-set byte count: strconv.ParseInt: parsing "{count_text}": invalid syntax'
                )
            count = int(count_text)
        if count < 1:
            raise InvalidRequest("'bytes' cannot be less than 1")
        if count > RANDOM_BYTES_MAX:
            raise InvalidRequest(f"'bytes' should be less than {RANDOM_BYTES_MAX}")
        if body.format not in ("hex", "base64"):
            raise InvalidRequest(f'unsupported encoding format "{body.format}"; must be "hex" or "base64"')
        return Response({"random_bytes": _shown(ctx.random(count), body.format)})


def _check_one_kind(items: Iterable[Item], *, is_hmac: bool) -> None:
    """Reject a batch that mixes signatures and HMACs. An item with both counts as a signature."""
    for item in items:
        is_same_kind = (item.hmac and not item.signature) if is_hmac else item.signature
        if not is_same_kind:
            raise InvalidRequest("elements of batch_input must all provide 'signature' or all provide 'hmac'")


def _shown(value: bytes, form: str) -> str:
    return value.hex() if form == "hex" else base64.b64encode(value).decode()


def _named_hash(body: Sign, from_path: str) -> str:
    """Return the hash that a request names, or "". The path overrides the field, and the field its older name."""
    return from_path or body.hash_algorithm or body.algorithm


def _known_hash(name: str) -> str:
    if name == NO_HASH:
        raise InvalidRequest("algorithm cannot be none")
    if name not in HASHES:
        raise InvalidRequest(f"unsupported algorithm {name}")
    return name


def _rules(ctx: Context, body: Sign, algorithm: str, key_type: str) -> SignatureRules:
    """Check a request's options against the type of its key, and return them. `algorithm` is the hash in the path."""
    hash_name = _named_hash(body, algorithm) or _DEFAULT_HASH
    if hash_name not in HASHES and hash_name not in (NO_HASH, MU):
        raise InvalidRequest(f'invalid hash algorithm "{hash_name}"')
    if body.marshaling_algorithm not in ("asn1", "jws"):
        raise InvalidRequest(f'invalid marshaling type "{body.marshaling_algorithm}"')
    scheme = body.signature_algorithm or "pss"
    if key_type.startswith("rsa-") and scheme not in ("pss", "pkcs1v15"):
        raise InvalidRequest(f"1 error occurred:\n\t* unsupported rsa signature algorithm {scheme}\n\n")
    _reject_signature_context(body)
    if body.prehashed or hash_name in (NO_HASH, MU):
        _check_prehashing(ctx, key_type, hash_name, scheme, is_prehashed=body.prehashed)
    return SignatureRules(
        hash_name=hash_name,
        is_prehashed=body.prehashed,
        marshaling=body.marshaling_algorithm,
        rsa_scheme=scheme,
        salt_bytes=_salt_bytes(body.salt_length.strip()),
    )


def _check_prehashing(ctx: Context, key_type: str, hash_name: str, scheme: str, *, is_prehashed: bool) -> None:
    """Check that the key fits a request that has hashed its input, or that names no ordinary hash."""
    # With the hash `MU`, the input is ML-DSA's "message representative", which the client has computed.
    #
    #   hash       prehashed   Ed25519    ML-DSA     RSA, ECDSA
    #   MU         yes         error      accepted   error
    #   MU         no          error      error      error
    #   none       yes         error      warning    accepted only for RSA with pkcs1v15
    #   none       no          accepted   accepted   error
    #   ordinary   yes         error      warning    accepted
    if hash_name == MU:
        if not (is_prehashed and key_type.startswith("mldsa-")):
            raise InvalidRequest(f"hash_algorithm={MU} requires prehashed=true and an ML-DSA key")
    elif key_type == "ed25519" and is_prehashed:
        raise InvalidRequest("only Pure Ed25519 signatures supported, prehashed must be false")
    elif key_type.startswith(("ed25519", "mldsa-")):
        if is_prehashed:
            ctx.warn(f"'prehashed' has no effect: a key of type {key_type} signs the input as it is")
    elif hash_name == NO_HASH:
        is_rsa_pkcs1 = scheme == "pkcs1v15" and key_type.startswith("rsa-")
        if not (is_prehashed and is_rsa_pkcs1):
            raise InvalidRequest("hash_algorithm=none requires both prehashed=true and signature_algorithm=pkcs1v15")


def _salt_bytes(text: str) -> int:
    """Return the length of a salt for `SignatureRules`."""
    if text in _SALTS:
        return _SALTS[text]
    digits = text.removeprefix("+")
    if text.startswith("-") and text[1:].isdecimal():
        raise InvalidRequest(f"salt length is invalid: {text}")
    if not (digits.isascii() and digits.isdecimal() and len(digits) <= SALT_DIGITS_MAX):
        raise InvalidRequest(f"salt length neither 'auto', 'hash', nor an int: {text}")
    return int(digits)


def _sign(key: Key, wanted: int, rules: SignatureRules, item: Item | Sign) -> dict[str, Any]:
    number = key.version_for(wanted, "signing")
    message = _message(item)
    private = key.private_key(number, batches.decoded(item.context))
    # An Ed25519 version has a faster signer for short messages. It has the stored key, so it cannot sign for a *derived* key,
    # which has another private key for each context.
    may_be_quick = not key.is_derived and len(message) <= batches.AT_ONCE_BYTES_MAX
    quick = key.versions[number].quick_signer if may_be_quick else None
    signature = quick(message) if quick else signatures.sign(private, message, rules)
    is_jws = rules.marshaling == "jws"
    data: dict[str, Any] = {
        "key_version": number,
        "signature": keyset.join(number, signature, _JWS_ALPHABET if is_jws else ""),
    }
    if key.is_derived:
        data["public_key"] = primitives.public_text(private.public_key())
    return data


def _sign_item(key: Key, wanted: int, rules: SignatureRules, item: Item) -> dict[str, Any]:
    """Sign an item of a batch. Its public key is also in `publickey`, Vault's name there."""
    data = _sign(key, wanted, rules, item)
    if key.is_derived:
        data["publickey"] = data["public_key"]
    return data


def _check_signature(key: Key, rules: SignatureRules, item: Item) -> dict[str, Any]:
    number, payload = key.split(item.signature, "signature")
    message = _message(item)
    signature = _signature(payload, rules)
    public = key.public_key(number, batches.decoded(item.context))
    return {"valid": signatures.verifies(public, message, signature, rules)}


def _signature(payload: str, rules: SignatureRules) -> bytes:
    try:
        if rules.marshaling == "jws":  # Its base64 has no padding.
            return primitives.decode_base64(payload + "=" * (-len(payload) % 4), _JWS_ALPHABET)
        return primitives.decode_base64(payload)
    except ValueError:
        raise InvalidRequest("invalid base64 signature value") from None


def _external_rules(ctx: Context, body: Sign, algorithm: str, key_type: str) -> SignatureRules:
    """Return the rules for an external key, whose `key_type` is only known once an item's call has its public key.

    The handlers cache the result, so that a batch gets each warning once. As in OpenBao, a named hash also applies to Ed25519
    and ML-DSA, whose internal keys ignore it.
    """
    rules = _rules(ctx, body, algorithm, key_type)
    is_named = _named_hash(body, algorithm) in HASHES
    if not is_named or body.prehashed or not key_type.startswith(("ed25519", "mldsa-")):
        return rules
    ctx.warn(f"this external key signs the input's {rules.hash_name} hash; to sign the input itself, name no hash")
    return structs.replace(rules, signs_digest=True)


def _external_sign(
    ctx: MountContext, key: Key, wanted: int, rules_for: Callable[[str], SignatureRules], item: Item
) -> external.Call:
    number = key.version_for(wanted, "signing")
    message = _message(item)
    version = key.versions[number]
    external_key = ctx.external_key(version.external_ref)
    public_key = external.public_key_of(ctx, version)

    async def call() -> dict[str, Any]:
        public = await public_key()
        rules = rules_for(primitives.type_of(public))
        signature = await external.sign(external_key, public, message, rules)
        alphabet = _JWS_ALPHABET if rules.marshaling == "jws" else ""
        return {"key_version": number, "signature": keyset.join(number, signature, alphabet)}

    return call


def _external_check(
    ctx: MountContext, key: Key, rules_for: Callable[[str], SignatureRules], item: Item
) -> external.Call:
    number, payload = key.split(item.signature, "signature")
    message = _message(item)
    public_key = external.public_key_of(ctx, key.versions[number])

    async def call() -> dict[str, Any]:
        public = await public_key()
        rules = rules_for(primitives.type_of(public))
        signature = _signature(payload, rules)
        return {"valid": await ctx.in_thread(partial(external.verifies, public, message, signature, rules))}

    return call


def _reject_signature_context(item: Item | Sign) -> None:
    """A signature that ignored its context would be valid in every other one."""
    if item.signature_context:
        raise InvalidRequest("only pure signatures are supported, signature_context must be empty")


def _message(item: Item | Sign) -> bytes:
    _reject_signature_context(item)
    if item.input == MISSING:
        raise InvalidRequest("missing input")
    return batches.decoded(item.input, _BAD_INPUT)


def _hmac_version(key: Key, wanted: int) -> int:
    """Return the version for an HMAC: the requested one, 0 for the latest; with its own error messages."""
    if wanted < 0:
        raise InvalidRequest("key version does not exist (cannot be negative)")
    if wanted > key.latest_version:
        raise InvalidRequest(f"key version does not exist; latest key version is {key.latest_version}")
    if 0 < wanted < key.min_encryption_version:
        raise InvalidRequest("cannot generate HMAC: version is too old (disallowed by policy)")
    return key.version_for(wanted, "HMAC")


def _hmac(key: Key, number: int, hash_name: str, item: Item) -> dict[str, Any]:
    message = _message(item)
    computed = primitives.hmac_digest(hash_name, key.versions[number].hmac_key, message)
    return {"hmac": keyset.join(number, computed)}


def _check_hmac(key: Key, hash_name: str, item: Item) -> dict[str, Any]:
    number, payload = key.split(item.hmac, "hmac")
    given = batches.decoded(payload, "unable to decode verification string as base64: ")
    message = _message(item)
    computed = primitives.hmac_digest(hash_name, key.versions[number].hmac_key, message)
    return {"valid": hmac.compare_digest(given, computed)}
