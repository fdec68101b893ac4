"""Time-based one-time passwords: generates codes for the keys of other services, and validates codes for its own keys.

A code depends on the key's secret and on the *time step*, the number of periods since 1970. With a *skew* of 1, the codes of
the previous and the next time step are valid, too.

Accepted codes are in the replicated state, so a code works once in the whole cluster (RFC 6238, section 5.2). Each key has
one small record of them, `used/<name>`. Wrong codes write nothing.

Source: Vault's API for the TOTP secrets engine; messages and JSON measured on a real server.
"""

import base64
from typing import Annotated, Final
from urllib.parse import parse_qsl, unquote, urlsplit

from msgspec import Meta, Struct
from msgspec.structs import replace

from conclave.sdk import (
    Collection,
    Context,
    Engine,
    InvalidRequest,
    Response,
    Step,
    common,
    confidential,
    hints,
    one_of,
    operation,
    or_not_found,
)
from conclave.sdk.formats import NANOSECONDS, Seconds, base64_text, clean_value, format_duration, one_word
from conclave.sdk.totp import ALGORITHMS, DIGITS, CodeKey, qr_png

BODY_BYTES_MAX: Final = 8 << 10
"""The largest request; a QR code holds a third of this."""
KEY_BYTES_MAX: Final = 1024
"""The longest generated secret; HMAC uses at most 128 bytes without hashing them."""
SKEW_MAX: Final = 1


class Key(Struct, frozen=True, array_like=True):
    """A stored key. New fields go last, with defaults."""

    codes: CodeKey
    issuer: str
    account_name: str
    skew: int


KEYS: Final = Collection("keys/{name}", "keys", Key)


class UsedCodes(Struct, frozen=True, array_like=True):
    """The accepted codes of a key. New fields go last, with defaults."""

    expiries: dict[str, int] = {}  # by code: its expiry, in seconds since 1970


@common("url", "generate", "issuer", "account_name")
class CreateKey(Struct):
    """A key of another service, or the settings of a key to generate."""

    generate: Annotated[bool, Meta(description="Generate the secret; otherwise `url` or `key` is required.")] = False
    url: Annotated[
        str, Meta(description="An otpauth:// URL; its values override the other fields."), confidential()
    ] = ""
    key: Annotated[str, Meta(description="The secret, base32."), confidential()] = ""
    issuer: Annotated[str, Meta(description="The name of the service; required with `generate`.")] = ""
    account_name: Annotated[str, Meta(description="The name of the account; required with `generate`.")] = ""
    algorithm: Annotated[
        str, Meta(description="The hash function: SHA1, SHA256 or SHA512."), one_of("SHA1", "SHA256", "SHA512")
    ] = "SHA1"
    digits: Annotated[int, Meta(description="The length of a code: 6 or 8.")] = 6
    period: Annotated[Seconds, Meta(description="The lifetime of a code.")] = 30
    skew: Annotated[int, Meta(description="1 also accepts the previous and the next code, 0 does not.")] = 1
    key_size: Annotated[int, Meta(description="The length of a generated secret in bytes.", le=KEY_BYTES_MAX)] = 20
    exported: Annotated[bool, Meta(description="Return a generated secret, once, as URL and QR code.")] = True
    qr_size: Annotated[int, Meta(description="The side of the QR code in pixels; 0 for none.")] = 200


class Validate(Struct):
    code: Annotated[str, Meta(description="Required. The digits that the user entered.")] = ""


class Totp(Engine):
    """Time-based one-time passwords (RFC 6238)."""

    type = "totp"
    # `qr_png` imports this lazily. The main process loads it with the mount.
    libraries = ("segno.writers",)
    # Validating a code writes, but is no change that stops a deletion of the mount which waits for its approval.
    transient_writes = ("code/*",)
    # Keys can also be read and listed in a loaded snapshot, but codes cannot.
    snapshot_reads = ("keys*",)
    importer = "conclave.engines.totp.importing:TotpImporter"

    @operation("keys/{name}", update=CreateKey, body_bytes_max=BODY_BYTES_MAX)
    @hints(edits=False)
    async def create_key(self, ctx: Context, name: str, body: CreateKey) -> Step:
        """Create or replace a key."""
        if body.url and not body.generate:
            body = _with_url(body)
        _check_settings(body)
        secret = _generated(ctx, body) if body.generate else _decoded(body.key)
        codes = CodeKey(secret, body.algorithm, body.digits, body.period)
        shown: dict[str, str] = {}
        if body.generate and body.exported:
            shown["url"] = url = codes.url(body.issuer, body.account_name)
            if body.qr_size:
                shown["barcode"] = base64_text.encode(await ctx.in_thread(lambda: qr_png(url, body.qr_size)))

        def store(step: Context) -> Response:
            step.storage.put(KEYS.path(name), Key(codes, body.issuer, body.account_name, body.skew))
            return Response(shown or None)

        return store

    @operation("keys/{name}", read=True)
    def read_key(self, ctx: Context, name: str) -> Response:
        """Show the settings of a key, without its secret."""
        key = or_not_found(KEYS.get(ctx, name))
        settings = {"algorithm": key.codes.algorithm, "digits": key.codes.digits, "period": key.codes.period_seconds}
        return Response({"account_name": key.account_name, "issuer": key.issuer, **settings})

    @operation("keys/{name}", delete=True)
    def delete_key(self, ctx: Context, name: str) -> Response:
        """Delete a key."""
        ctx.storage.delete(KEYS.path(name))
        ctx.storage.delete(f"used/{name}")
        return Response()

    list_keys = KEYS.lister("List the names of all keys.", at=("keys", "keys/"))

    @operation("code/{name}", read=True)
    @hints(title="Show the code")
    def read_code(self, ctx: Context, name: str) -> Response:
        """Return the current code of a key."""
        codes = _key(ctx, name).codes
        time_step = codes.step_at(ctx.wall_ns)
        return Response(
            {
                "code": codes.code(time_step),
                "expire_time": (time_step + 1) * codes.period_seconds,
                "generated": ctx.wall_ns // NANOSECONDS,
                "period": format_duration(codes.period_seconds),
            }
        )

    @operation("code/{name}", update=Validate, body_bytes_max=BODY_BYTES_MAX)
    @hints(title="Validate a code")
    def validate_code(self, ctx: Context, name: str, body: Validate) -> Response:
        """Validate a code, and use it up."""
        key = _key(ctx, name)
        code = one_word(body.code)
        if not code:
            raise InvalidRequest("the code value is required")
        if len(code) != key.codes.digits:
            raise InvalidRequest("invalid number of digits for the code")
        used = ctx.storage.get(f"used/{name}", UsedCodes) or UsedCodes()
        expiries = {each: expiry for each, expiry in used.expiries.items() if expiry > ctx.now_ns // NANOSECONDS}
        if code in expiries:
            raise InvalidRequest("code already used; wait until the next time period")
        time_step = key.codes.matching_step(code, ctx.wall_ns, key.skew)
        if time_step is not None:
            # With skew, the code is also valid in the next period, so it counts as used until that one ends. Codes follow
            # the wall clock, but expiries use the cluster's time. `from_wall` converts, and `-(-a // b)` rounds up.
            end_ns = (time_step + 1 + SKEW_MAX) * key.codes.period_seconds * NANOSECONDS
            expiries[code] = -(-ctx.from_wall(end_ns) // NANOSECONDS)
            ctx.storage.put(f"used/{name}", UsedCodes(expiries))
        return Response({"valid": time_step is not None})


def _key(ctx: Context, name: str) -> Key:
    key = KEYS.get(ctx, name)
    if key is None:
        raise InvalidRequest(f"unknown key: {name}")
    return key


def _with_url(body: CreateKey) -> CreateKey:
    """Return the fields with the values of their URL, which looks like `otpauth://totp/ISSUER:ACCOUNT?secret=…&digits=6`.

    The URL holds the secret, so no message quotes it.
    """
    try:
        url = urlsplit(clean_value(body.url))
    except ValueError:
        raise InvalidRequest("an error occurred while parsing url string") from None
    if url.netloc.lower() == "hotp":
        raise InvalidRequest("the url is for counter-based codes (hotp); only time-based codes are supported")
    query = dict(parse_qsl(url.query))
    label = url.path.removeprefix("/")
    # An escaped colon can be the separator, or a part of a name. It counts as the separator only if there is no plain colon.
    separated = label if ":" in label else label.replace("%3A", ":").replace("%3a", ":")
    issuer, colon, account = separated.partition(":")
    if not colon:
        issuer = ""
        account = label
    return replace(
        body,
        key=query.get("secret", body.key),
        issuer=query.get("issuer") or unquote(issuer) or body.issuer,
        account_name=unquote(account).lstrip() or body.account_name,
        algorithm=query.get("algorithm", body.algorithm).upper(),
        digits=_number(query, "digits", body.digits),
        period=_number(query, "period", body.period),
    )


def _number(query: dict[str, str], name: str, default: int) -> int:
    text = query.get(name)
    if text is None:
        return default
    if not text.isdecimal() or len(text) > 9:
        raise InvalidRequest(f"an error occurred while parsing {name} value in url")
    return int(text)


def _check_settings(body: CreateKey) -> None:
    if body.digits not in DIGITS:
        raise InvalidRequest("the digits value can only be 6 or 8")
    if body.algorithm not in ALGORITHMS:
        raise InvalidRequest("the algorithm value is not valid")
    if body.period <= 0:
        raise InvalidRequest("the period value must be greater than zero")
    if not 0 <= body.skew <= SKEW_MAX:
        raise InvalidRequest("the skew value must be 0 or 1")
    if body.qr_size < 0:
        raise InvalidRequest("the qr_size value must be greater than or equal to zero")
    if body.key_size <= 0:
        raise InvalidRequest("the key_size value must be greater than zero")


def _generated(ctx: Context, body: CreateKey) -> bytes:
    if body.key or body.url:
        raise InvalidRequest(f"a {'key' if body.key else 'url'} should not be passed if generate is true")
    if not body.account_name:
        raise InvalidRequest("the account_name value is required for generated keys")
    if not body.issuer:
        raise InvalidRequest("the issuer value is required for generated keys")
    return ctx.random(body.key_size)


def _decoded(text: str) -> bytes:
    """Return a secret; services show it in groups, in either case, with or without padding."""
    letters = one_word(text).rstrip("=")
    if not letters:
        raise InvalidRequest("the key value is required")
    try:
        return base64.b32decode(letters, casefold=True, padded=False)
    except ValueError:
        raise InvalidRequest("invalid key value: it is not complete base32 (A to Z, 2 to 7)") from None
