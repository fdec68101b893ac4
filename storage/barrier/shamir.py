"""Shamir's secret sharing over GF(2**8), in Vault's share format.

Each byte of the secret is the constant term of a polynomial of degree threshold - 1 with random coefficients; a share
is the polynomials' values at one x, followed by that x (1 to 255). With one share there is nothing to share, and the
share is the secret itself, as Vault does it. The field is that of AES: polynomial 0x11b, tables to the generator 3.

Pure: randomness is an argument. A wrong share gives a wrong secret, which only the caller can notice.

A table lookup shows its index to other programs through the processor's cache. So only x coordinates, which reveal nothing
about the secret, reach the tables. Secret bytes select no entry and no branch: they are computed together, as one integer.

Source: A. Shamir, "How to share a secret" (1979); FIPS 197, section 4.2, for the field.
"""

from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import Final

from conclave.storage.errors import InvalidShares

SHARES_MAX: Final = 255
SHARE_BYTES_MIN: Final = 16
"""The shortest accepted share or key, as in Vault."""


def _tables() -> tuple[bytes, bytes]:
    # The powers of 3, and their logarithms. The 255 powers are stored twice, so that a sum of two logarithms needs no modulo.
    exponents = bytearray(510)
    logarithms = bytearray(256)
    value = 1
    for exponent in range(255):
        exponents[exponent] = exponents[exponent + 255] = value
        logarithms[value] = exponent
        value ^= (value << 1) ^ (0x11B if value & 0x80 else 0)  # times 3: itself plus twice itself
    return bytes(exponents), bytes(logarithms)


_EXP, _LOG = _tables()


def multiply(a: int, b: int) -> int:
    """Return the product of two elements of GF(2**8) that are not secret."""
    return _EXP[_LOG[a] + _LOG[b]] if a and b else 0


def divide(a: int, b: int) -> int:
    """Return the quotient of two elements of GF(2**8); `b` is not 0."""
    assert b, "nothing is divided by zero"
    return _EXP[_LOG[a] - _LOG[b] + 255] if a else 0


def split(secret: bytes, *, total: int, threshold: int, random: Callable[[int], bytes]) -> list[bytes]:
    """Split a secret into shares, any `threshold` of which restore it and fewer of which say nothing about it.

    Args:
        secret: 1 byte or more.
        total: 1 to 255 shares.
        threshold: 2 to `total`; 1 only if `total` is 1.
        random: returns the given number of random bytes, from a cryptographic source.

    Returns:
        `total` shares, each one byte longer than the secret; for a total of 1, the secret itself.

    Raises:
        ValueError: the numbers make no sense.
    """
    if not secret or not 1 <= total <= SHARES_MAX or not 1 <= threshold <= total or (threshold == 1 and total > 1):
        raise ValueError("a secret is split into 1 to 255 shares, with a threshold of 2 or more, at most all of them")
    if total == 1:
        return [secret]
    # Each byte of the secret has its own polynomial. Row d of `coefficients` has the coefficient of x**d of all of them.
    # Row 0 is the secret. `drawn` has the random coefficients byte by byte, and the slices regroup them as the other rows.
    drawn = b"".join(random(threshold - 1) for _ in secret)
    coefficients = [secret, *(drawn[degree :: threshold - 1] for degree in range(threshold - 1))]
    return [
        _weighted_sum(coefficients, _powers(x, threshold)) + bytes([x]) for x in _distinct_coordinates(total, random)
    ]


def combine(shares: Sequence[bytes]) -> bytes:
    """Restore the secret from at least as many shares as the threshold was; their order does not matter.

    A single share is taken for the secret itself. Shares of another secret, or too few, give another result.

    Raises:
        InvalidShares: none, too short, of different lengths, repeated, or with the x coordinate 0.
    """
    if not shares:
        raise InvalidShares("no key shares were given")
    if any(len(share) < SHARE_BYTES_MIN for share in shares):
        raise InvalidShares(f"a key share has fewer than {SHARE_BYTES_MIN} bytes")
    if len(shares) == 1:
        return shares[0]
    if len({len(share) for share in shares}) > 1:
        raise InvalidShares("all key shares must have the same length")
    xs = [share[-1] for share in shares]
    if 0 in xs:
        raise InvalidShares("a key share is corrupt: its last byte must not be zero")
    if len(set(xs)) < len(xs):
        raise InvalidShares("a key share was given twice")
    return _weighted_sum([share[:-1] for share in shares], _weights_at_zero(xs))


def _distinct_coordinates(count: int, random: Callable[[int], bytes]) -> list[int]:
    """Return distinct x coordinates in a random order, by a Fisher-Yates shuffle without bias."""
    coordinates = list(range(1, 256))
    for position in range(count):
        other = position + _random_below(255 - position, random)
        coordinates[position], coordinates[other] = coordinates[other], coordinates[position]
    return coordinates[:count]


def _random_below(bound: int, random: Callable[[int], bytes]) -> int:
    # A byte at or above the last multiple of `bound` is drawn again, because it would favor the small results.
    limit = 256 - 256 % bound
    while True:
        value = random(1)[0]
        if value < limit:
            return value % bound


def _powers(x: int, count: int) -> list[int]:
    return list(accumulate([x] * (count - 1), multiply, initial=1))


def _weights_at_zero(xs: Sequence[int]) -> list[int]:
    """Return Lagrange's weights for the value at 0: the product of other / (other - own); minus is exclusive or."""
    weights = []
    for own in xs:
        weight = 1
        for other in xs:
            if other != own:
                weight = multiply(weight, divide(other, other ^ own))
        weights.append(weight)
    return weights


def _weighted_sum(rows: Sequence[bytes], weights: Sequence[int]) -> bytes:
    """Multiply each byte of a row by the row's weight, and add the rows. Only the weights decide about the steps."""
    # A row is one large integer, so each operation works on all its bytes at once. The loop is Horner's rule over the bits of
    # the weights, from the highest: double the total, then add each row whose weight has this bit. Adding is exclusive or.
    #
    # To double a byte is to shift it left, and to add 0x1B if its top bit was set. `carries` has a 1 in each such byte. The
    # shift moves that top bit into the next byte, where `carries << 8` removes it. So 0x80 becomes 0x1B.
    length = len(rows[0])
    ones = int.from_bytes(b"\x01" * length)
    numbers = [int.from_bytes(row) for row in rows]
    total = 0
    for bit in reversed(range(8)):
        carries = (total >> 7) & ones
        total = (total << 1) ^ (carries << 8) ^ (carries * 0x1B)  # each byte times 2
        for number, weight in zip(numbers, weights, strict=True):
            if (weight >> bit) & 1:
                total ^= number
    return total.to_bytes(length)
