"""sys/tools, sys/wrapping, sys/loggers, sys/decode-token: utilities for clients and operators.

`core/request/wrapping.py` has the wrapping of responses.

Source: Vault's API pages "sys/tools", "sys/wrapping-*", "sys/loggers"; recorded from a real server.
"""

import base64
import binascii
import hashlib
import logging
from collections.abc import Callable, Iterable
from typing import Annotated, Any, Final

from msgspec import Meta, Raw, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.request import wrapping
from conclave.core.request.approvals.holding import approved_request, release
from conclave.formats import base64_text
from conclave.sdk.engine import Context, Later, Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import canonical_object
from conclave.sdk.fields.marks import in_path, one_of
from conclave.sdk.fields.values import reject_long_value
from conclave.sdk.formats import Data
from conclave.sdk.hints import hints
lazy from conclave.crypto.drbg import SEED_BYTES, hmac_drbg

RANDOM_BYTES_DEFAULT: Final = 32
RANDOM_BYTES_MAX: Final = 128 * 1024
"""Limit of random bytes per request."""
HASHED_AT_ONCE_MAX: Final = 64 * 1024
"""The longest input, in characters, that is hashed on the event loop."""
ENCODED_CHARACTERS_MAX: Final = 4096
"""The longest input of `decode-token`; real ones have 40 characters."""
_SOURCES: Final = frozenset({"platform", "seal", "all"})
HASHES: Final[dict[str, Callable[[bytes], Any]]] = {
    "sha2-224": hashlib.sha224,
    "sha2-256": hashlib.sha256,
    "sha2-384": hashlib.sha384,
    "sha2-512": hashlib.sha512,
    "sha3-224": hashlib.sha3_224,
    "sha3-256": hashlib.sha3_256,
    "sha3-384": hashlib.sha3_384,
    "sha3-512": hashlib.sha3_512,
}
_ENCODINGS: Final[dict[str, Callable[[bytes], str]]] = {
    "hex": bytes.hex,
    "base64": lambda data: base64.b64encode(data).decode(),
}
_LEVELS: Final = {
    "trace": logging.DEBUG,
    "debug": logging.DEBUG,
    "notice": logging.INFO,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "warning": logging.WARNING,
    "err": logging.ERROR,
    "error": logging.ERROR,
}
_LEVEL_NAMES: Final = {logging.DEBUG: "debug", logging.INFO: "info", logging.WARNING: "warn", logging.ERROR: "error"}
LOGGER_PREFIX: Final = "conclave."
"""The common prefix of all logger names, which `sys/loggers` omits."""


class RandomBytes(Struct):
    """The number of random bytes, and their encoding."""

    bytes: Annotated[int, Meta(description="The number of bytes.")] = RANDOM_BYTES_DEFAULT
    format: Annotated[str, Meta(description="`hex` or `base64`.")] = "base64"
    source: Annotated[
        str, Meta(description="`platform`, `seal` or `all`; each means the operating system's source.")
    ] = ""
    drbg: Annotated[
        str, Meta(description="`auto` or `hmacdrbg`: generate the bytes with an HMAC_DRBG, seeded from `source`.")
    ] = ""


class Hash(Struct):
    """The data to hash, and the algorithm."""

    input: Annotated[Data, Meta(description="The data, in base64.")] = ""
    algorithm: Annotated[
        str, Meta(description="`sha2-224` to `sha2-512`, `sha3-224` to `sha3-512`."), in_path("urlalgorithm")
    ] = "sha2-256"
    format: Annotated[str, Meta(description="`hex` or `base64`.")] = "hex"


class WhichToken(Struct):
    token: Annotated[str, Meta(description="The wrapping token; the request's token by default.")] = ""


class EncodedToken(Struct):
    """A root token, as returned by `generate-root`."""

    encoded_token: Annotated[str, Meta(description="Required. The `encoded_token` from `generate-root`.")] = ""
    otp: Annotated[str, Meta(description="Required. The one-time password.")] = ""


class Level(Struct):
    level: Annotated[
        str,
        Meta(description="Required. `trace`, `debug`, `info`, `warn` or `error`."),
        one_of("trace", "debug", "info", "warn", "error"),
    ] = ""


class ToolOperations:
    """The utilities' part of `sys/`."""

    unlisted = ("tools/", "wrapping/")  # The generated pages of the web interface do not offer these paths.

    # tools

    @operation("tools/random", update=RandomBytes, writes=False, works=Works.IN_NAMESPACES)
    def random_bytes(self, ctx: Context, body: RandomBytes) -> Response:
        """Return random bytes."""
        return _random(ctx, body)

    @operation("tools/random/{source}", update=RandomBytes, writes=False, works=Works.IN_NAMESPACES)
    def random_bytes_of(self, ctx: Context, source: str, body: RandomBytes) -> Response:
        """Return random bytes; `{source}` is a source, or the number of bytes."""
        if source in _SOURCES:
            return _random(ctx, body, source=source)
        return _random(ctx, body, size=source)

    @operation("tools/random/{source}/{urlbytes}", update=RandomBytes, writes=False, works=Works.IN_NAMESPACES)
    def random_bytes_of_size(self, ctx: Context, source: str, urlbytes: str, body: RandomBytes) -> Response:
        """Return `{urlbytes}` random bytes from a source."""
        return _random(ctx, body, source=source, size=urlbytes)

    @operation("tools/hash", update=Hash, writes=False, works=Works.IN_NAMESPACES)
    def hash(self, ctx: Context, body: Hash) -> Response | Later:
        """Hash data."""
        return _hash(ctx, body, body.algorithm)

    @operation("tools/hash/{urlalgorithm}", update=Hash, writes=False, works=Works.IN_NAMESPACES)
    def hash_by(self, ctx: Context, urlalgorithm: str, body: Hash) -> Response | Later:
        """Hash data with the algorithm in the path."""
        return _hash(ctx, body, urlalgorithm)

    @operation("decode-token", update=EncodedToken, authenticated=False, writes=False)
    def decode_token(self, ctx: Context, body: EncodedToken) -> Response:
        """Decode a generated root token with its one-time password."""
        del ctx
        if not body.encoded_token or not body.otp:
            raise InvalidRequest("provided 'encoded_token' or 'otp' is empty")
        if len(body.encoded_token) > ENCODED_CHARACTERS_MAX:
            raise InvalidRequest(f"an encoded token has at most {ENCODED_CHARACTERS_MAX} characters")
        try:
            encoded = base64.b64decode(body.encoded_token.rstrip("="), validate=True, padded=False)
        except binascii.Error, ValueError:
            raise InvalidRequest("error decoding base64'd token: illegal base64 data") from None
        password = body.otp.encode()
        if len(encoded) != len(password):
            raise InvalidRequest(
                f"error xoring token: length of byte slices is not equivalent: {len(encoded)} != {len(password)}"
            )
        token = bytes(one ^ other for one, other in zip(encoded, password, strict=True))
        return Response({"token": token.decode("utf-8", "replace")})

    # wrapping

    @operation("wrapping/wrap", update=True, writes=True, works=Works.IN_NAMESPACES)
    def wrap(self, ctx: Context) -> Response:
        """Wrap the body's fields. The header `X-Vault-Wrap-TTL` is required."""
        if not ctx.request.wrap_ttl_seconds:
            raise InvalidRequest(wrapping.WRAPPING_NEEDED)
        reject_long_value(ctx.request.body)
        return Response(Raw(canonical_object(ctx.request.body)))

    # A request that needs an approval is *held*, and its client gets a wrapping token (`core/request/approvals/`). Unwrapping
    # that token runs the request. The request may call an external system, for which a standby has to wait.
    @operation("wrapping/unwrap", update=WhichToken, calls_outside=True, works=Works.IN_NAMESPACES)
    def unwrap(self, ctx: RequestContext, body: WhichToken) -> Response:
        """Unwrap a response or run an approved request, once."""
        held = approved_request(ctx, body.token)
        return wrapping.unwrap(ctx, body.token) if held is None else release(ctx, held, body.token)

    @operation("wrapping/rewrap", update=WhichToken, works=Works.IN_NAMESPACES)
    def rewrap(self, ctx: RequestContext, body: WhichToken) -> Response:
        """Move a wrapped response to a new token."""
        return wrapping.rewrap(ctx, body.token)

    @operation(
        "wrapping/lookup",
        read=WhichToken,
        update=WhichToken,
        authenticated=False,
        writes=False,
        works=Works.IN_NAMESPACES,
    )
    def lookup_wrapping(self, ctx: RequestContext, body: WhichToken) -> Response:
        """Look up a wrapping token without unwrapping it."""
        info = wrapping.lookup(ctx, body.token)
        # This raises for the token of a held request that is not approved yet. As in OpenBao, such a token is not valid.
        approved_request(ctx, body.token)
        return Response(info)

    # loggers of this node

    @operation("loggers", read=True, is_local=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    def list_loggers(self, ctx: Context) -> Response:
        """List this node's loggers and their levels."""
        del ctx
        return Response({name: _level_of(name) for name in _logger_names()})

    @operation("loggers", update=Level, is_local=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    def set_levels(self, ctx: Context, body: Level) -> Response:
        """Set the level of all loggers of this node, until it restarts."""
        del ctx
        _set_levels(_logger_names(), _parse_level(body.level))
        return Response()

    @operation("loggers/{name}", read=True, is_local=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    @hints(title="Level of one logger")
    def read_logger(self, ctx: Context, name: str) -> Response:
        """Show the level of a logger."""
        del ctx
        return Response({name: _level_of(name)} if name in _logger_names() else {})

    @operation("loggers/{name}", update=Level, is_local=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    @hints(title="Set the level")
    def set_level(self, ctx: Context, name: str, body: Level) -> Response:
        """Set the level of a logger, until this node restarts."""
        del ctx
        level = _parse_level(body.level)
        if name not in _logger_names():
            raise InvalidRequest(f'logger "{name}" not found; sys/loggers lists the names')
        _set_levels([name], level)
        return Response()

    @operation("loggers", delete=True, is_local=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    @hints(title="Reset", destroys="All loggers return to the configured level.")
    def reset_levels(self, ctx: Context) -> Response:
        """Reset the level of all loggers to that of the configuration."""
        del ctx
        _set_levels(_logger_names(), logging.NOTSET)
        return Response()

    @operation("loggers/{name}", delete=True, is_local=True, works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE)
    @hints(title="Reset the level", destroys="")
    def reset_level(self, ctx: Context, name: str) -> Response:
        """Reset the level of a logger to that of the configuration."""
        del ctx
        if name not in _logger_names():
            raise InvalidRequest(f'logger "{name}" not found; sys/loggers lists the names')
        _set_levels([name], logging.NOTSET)
        return Response()


# -- tools --


def _random(ctx: Context, body: RandomBytes, *, source: str = "", size: str = "") -> Response:
    """Return random bytes. `source` and `size` come from the path, and override the body's fields unless they are empty."""
    count = body.bytes
    if size:
        try:
            count = int(size)
        except ValueError:
            raise InvalidRequest(
                f'error parsing url-set byte count: strconv.Atoi: parsing "{size}": invalid syntax'
            ) from None
    if count < 1:
        raise InvalidRequest("'bytes' cannot be less than 1")
    if count > RANDOM_BYTES_MAX:
        raise InvalidRequest(f"'bytes' should be less than {RANDOM_BYTES_MAX}")
    if body.format not in _ENCODINGS:
        raise InvalidRequest(f'unsupported encoding format "{body.format}"; must be "hex" or "base64"')
    if (source or body.source or "platform") not in _SOURCES:
        raise InvalidRequest(
            f'unsupported entropy source "{source or body.source}"; must be "platform", "seal" or "all"'
        )
    if (source or body.source) == "seal":
        ctx.warn("no seal/entropy augmentation available, using platform entropy source")
    if body.drbg not in ("", "auto", "hmacdrbg"):
        raise InvalidRequest('invalid setting for drbg; must be absent, "auto" or "hmacdrbg"')
    data = hmac_drbg(ctx.random(SEED_BYTES), count) if body.drbg else ctx.random(count)
    return Response({"random_bytes": _ENCODINGS[body.format](data)})


def _hash(ctx: Context, body: Hash, algorithm: str) -> Response | Later:
    if len(body.input) > HASHED_AT_ONCE_MAX:
        return _hash_later(ctx, body, algorithm)
    return _hashed(body, algorithm)


async def _hash_later(ctx: Context, body: Hash, algorithm: str) -> Response:
    return await ctx.in_thread(lambda: _hashed(body, algorithm))


def _hashed(body: Hash, algorithm: str) -> Response:
    try:
        data = base64_text.decode(body.input)
    except ValueError as error:
        raise InvalidRequest(f"unable to decode input as base64: {error}") from None
    if algorithm not in HASHES:
        raise InvalidRequest(f"unsupported algorithm {algorithm}")
    if body.format not in _ENCODINGS:
        raise InvalidRequest(f'unsupported encoding format {body.format}; must be "hex" or "base64"')
    return Response({"sum": _ENCODINGS[body.format](HASHES[algorithm](data).digest())})


# -- loggers --


def _logger_names() -> list[str]:
    names = [name for name in logging.root.manager.loggerDict if name.startswith(LOGGER_PREFIX)]
    return sorted(name.removeprefix(LOGGER_PREFIX) for name in names)


def _level_of(name: str) -> str:
    level = logging.getLogger(LOGGER_PREFIX + name).getEffectiveLevel()
    return _LEVEL_NAMES.get(level, "error")


def _parse_level(level: str) -> int:
    if not level:
        raise InvalidRequest("level is required")
    if level not in _LEVELS:
        raise InvalidRequest(f"invalid level provided: unknown log level: {level}")
    return _LEVELS[level]


def _set_levels(names: Iterable[str], level: int) -> None:
    for name in names:
        logging.getLogger(LOGGER_PREFIX + name).setLevel(level)
