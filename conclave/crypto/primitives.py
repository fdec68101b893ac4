"""Cryptographic functions outside storage: ids, tokens, hashes that conceal names, comparison in constant time.

Randomness is an argument, so that tests can fix it.
"""

import hashlib
import hmac
import re
import uuid
from collections.abc import Callable
from functools import cache
from typing import Final

import bcrypt

Random = Callable[[int], bytes]
"""Returns this many random bytes."""

_BASE62: Final = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_UNFAIR: Final = b"-"
"""Stands for the bytes from 248 on, which are discarded. Otherwise the first eight characters would be more frequent."""
_DIGITS: Final = (_BASE62 * (256 // len(_BASE62))).ljust(256, _UNFAIR)
"""The table for `bytes.translate`: it maps four bytes to each character, and the remaining eight to `_UNFAIR`."""
SPARE_BYTES: Final = 8
"""Additional bytes to generate, because one in 32 is unusable."""


def new_uuid(random: Random) -> str:
    """Return a random UUID (RFC 9562, version 4) as text."""
    return str(uuid.UUID(bytes=random(16), version=4))


def new_base62(random: Random, length: int) -> str:
    """Return `length` characters of 0-9A-Za-z with equal probability: 5.95 bits per character."""
    characters = b""
    while len(characters) < length:  # with the spare bytes, once is nearly always enough
        characters += random(length + SPARE_BYTES).translate(_DIGITS).replace(_UNFAIR, b"")
    return characters[:length].decode()


def hash_text(text: str, purpose: str) -> str:
    """Return a hash of `text` as 64 hex digits: a name for something whose text must not be stored.

    BLAKE2b (RFC 7693), 32 bytes. It only conceals strings that cannot be guessed, such as tokens and accessors.

    Args:
        text: the text to hash.
        purpose: at most 16 characters of ASCII; different purposes give unrelated names.
    """
    hashed = _empty_hash(purpose, 32).copy()  # faster than a new one
    hashed.update(text.encode("utf-8", "surrogatepass"))
    return hashed.hexdigest()


def hash_base62(text: str, purpose: str, length: int) -> str:
    """Return a hash like `hash_text`, but in the form of `new_base62`, with at most 24 characters."""
    hashed = _empty_hash(purpose, 64).copy()  # The chance of fewer than 24 usable bytes is below 2**-148.
    hashed.update(text.encode("utf-8", "surrogatepass"))
    return hashed.digest().translate(_DIGITS).replace(_UNFAIR, b"")[:length].decode()


@cache
def _empty_hash(purpose: str, digest_bytes: int) -> hashlib.blake2b:
    return hashlib.blake2b(digest_size=digest_bytes, person=purpose.encode())


def hmac_sha256(key: bytes, message: bytes) -> bytes:
    """Return the HMAC (RFC 2104) of a message with SHA-256."""
    return hmac.digest(key, message, "sha256")


def equal(one: bytes, other: bytes) -> bool:
    """Compare in a time that depends on the lengths alone."""
    return hmac.compare_digest(one, other)


PASSWORD_BYTES_MAX: Final = 72
"""The limit of bcrypt; longer passwords are rejected instead of truncated."""
PASSWORD_COST: Final = 10
"""2**10 rounds: about 50 ms, as in Vault. That is too long for the event loop, so hash only in a thread."""
PASSWORD_COST_MIN: Final = 5
"""The lowest accepted cost of a client's hash: the one of `htpasswd -B`."""
PASSWORD_COST_MAX: Final = 12
"""The highest accepted cost: about 0.2 s, which every failed login takes. Each increment doubles that."""
_PASSWORD_HASH: Final = re.compile(r"(\$2[abxy]\$)(\d\d)(\$[./A-Za-z0-9]{53})", re.ASCII)


def hash_password(password: str) -> str:
    """Return the bcrypt hash of a password (Provos and Mazieres, 1999) with a new salt. Slow by design."""
    return bcrypt.hashpw(password.encode(), bcrypt.gensalt(PASSWORD_COST)).decode()


def password_fits(password: str, hashed: str) -> bool:
    """Whether a password matches a hash. Slow by design, and equally slow for every password.

    Hashes of the kind `$2a$` come from Vault, which ignores the bytes beyond the limit, and once let users set them.
    """
    encoded = password.encode()
    fits = bcrypt.checkpw(encoded[:PASSWORD_BYTES_MAX], hashed.encode())
    return fits and (len(encoded) <= PASSWORD_BYTES_MAX or hashed.startswith("$2a$"))


def pad_password_check(hashed: str, costliest: str) -> None:
    """Follow a `password_fits` for `hashed` with useless work, so that both take as long as one for the hash `costliest`."""
    # For the costs 10 and 12, the check has taken 2**10 rounds. This adds 2**10 and 2**11, which makes 2**12.
    for cost in range(_cost_of(hashed), _cost_of(costliest)):
        bcrypt.hashpw(b"", bcrypt.gensalt(cost))


def with_usual_cost(password: str, hashed: str) -> str:
    """Return a hash with `PASSWORD_COST` that accepts the same passwords as `hashed`, which `password` must fit.

    If `hashed` already has that cost, it is returned unchanged.
    """
    if _cost_of(hashed) == PASSWORD_COST:
        return hashed
    # The kind `$2a$` is kept, because `password_fits` accepts longer passwords only for it.
    salt = bcrypt.gensalt(PASSWORD_COST, prefix=b"2a" if hashed.startswith("$2a$") else b"2b")
    return bcrypt.hashpw(password.encode()[:PASSWORD_BYTES_MAX], salt).decode()


def _cost_of(hashed: str) -> int:
    return int(hashed.split("$")[2])


def check_password_hash(text: str) -> None:
    """Check that a string is a bcrypt hash that `password_fits` can use, without hashing at its cost.

    Raises:
        ValueError: it is not, or its cost is outside the limits.
    """
    parts = _PASSWORD_HASH.fullmatch(text)
    if parts is None:
        raise ValueError("password_hash is not a valid bcrypt hash")
    kind, cost, salt_and_hash = parts.groups()
    if int(cost) < PASSWORD_COST_MIN:
        raise ValueError(f"bcrypt cost of {int(cost)} is too low, want {PASSWORD_COST_MIN} at minimum")
    if int(cost) > PASSWORD_COST_MAX:
        raise ValueError(f"bcrypt cost of {int(cost)} exceeds maximum cost of {PASSWORD_COST_MAX}")
    try:  # Not every string of this form has a valid salt; a test with the lowest cost takes a millisecond.
        bcrypt.checkpw(b"", f"{kind}04{salt_and_hash}".encode())
    except ValueError:
        raise ValueError("password_hash is not a valid bcrypt hash") from None
