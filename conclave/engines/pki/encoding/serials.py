"""The serial numbers of new certificates. Pure.

    bits 01 · expiry in seconds since 1970 (38 bits) · second of issue, modulo 256 (1 byte) · random (14 bytes)

So the order of serial numbers is the order of expiry. Certificates are stored in directories named after the first bytes of
their serial numbers (`engines/pki/store/inventory.py`). Lookups, listings and tidy, which removes expired certificates, then
need no index. Many certificates can have the same expiry, and the second of issue spreads those over 256 directories.
Both times are in the certificate anyway, so the serial number reveals nothing.
Sources: RFC 5280, section 4.1.2.2 (positive, at most 20 bytes); the CA/Browser Forum's Baseline Requirements, section 7.1
(at least 64 random bits).
"""

from collections.abc import Callable
from typing import Final

RANDOM_BYTES: Final = 14
_EXPIRY_SHIFT: Final = 8 * (1 + RANDOM_BYTES)
_EXPIRY_END: Final = 1 << 38  # after the year 9999
_LEADING_BITS: Final = _EXPIRY_END  # the bits 01 before the expiry, which make each number positive and 20 bytes long


def new_serial(random: Callable[[int], bytes], not_after: int, now: int) -> int:
    """Return the serial number for a certificate that expires at `not_after`; times are seconds since 1970."""
    second_of_issue = (now % 256) << (8 * RANDOM_BYTES)
    return first_serial(not_after) | second_of_issue | int.from_bytes(random(RANDOM_BYTES))


def first_serial(not_after: int) -> int:
    """Return the lowest serial number for this expiry."""
    return (_LEADING_BITS | (not_after % _EXPIRY_END)) << _EXPIRY_SHIFT


def expiry_in(serial: int) -> int:
    """Return the expiry in a result of `new_serial`. For any other serial number, the result has no meaning."""
    return (serial >> _EXPIRY_SHIFT) - _LEADING_BITS
