"""Shamir's scheme over GF(2^8), in Vault's share format.

The field's tables are checked against the products that FIPS 197 (AES), section 4.2 publishes: {57} x {83} = {c1} and
{57} x {13} = {fe}. The fixed shares are a polynomial worked out by hand: f(x) = 0x57 + 0x83 x, so f(1) = 0xd4.
"""

from array import array
from functools import reduce
from io import BytesIO
from itertools import accumulate, combinations
from operator import xor
from random import Random

import pytest
from hypothesis import given
from hypothesis.strategies import DataObject, binary, data, integers, permutations

from conclave.storage.barrier import shamir
from conclave.storage.barrier.shamir import combine, divide, multiply, split
from conclave.storage.errors import InvalidShares


def values_of_shares(secret, drawn, *, total, threshold):
    """Return the shares for these random coefficients, without their x coordinates, which are always the same."""
    random = BytesIO(drawn + bytes(range(0, 240, 24))).read
    return [share[:-1] for share in split(secret, total=total, threshold=threshold, random=random)]


def uniform_bits(secret, *, total, threshold):
    """Return, for all groups that lack one share, how many bits of their shares are uniform and independent.

    Shares are an affine function of the random bits. So that number is the rank of the changes that single bits cause.
    """
    size = len(secret) * (threshold - 1)

    def groups(drawn):
        shares = values_of_shares(secret, drawn.to_bytes(size), total=total, threshold=threshold)
        return [int.from_bytes(b"".join(group)) for group in combinations(shares, threshold - 1)]

    sample, ranks = Random(0).getrandbits(8 * size), set()
    for base, sampled, *by_bit in zip(
        groups(0), groups(sample), *(groups(1 << n) for n in range(8 * size)), strict=True
    ):
        changes = [each ^ base for each in by_bit]
        assert sampled == reduce(xor, (each for bit, each in enumerate(changes) if sample >> bit & 1), base), "affine"
        ranks.add(rank_of(changes))
    return ranks


def rank_of(vectors):
    by_highest_bit = {}
    for vector in vectors:
        rest = vector
        while rest and rest.bit_length() in by_highest_bit:
            rest ^= by_highest_bit[rest.bit_length()]
        by_highest_bit[rest.bit_length()] = rest
    return len(by_highest_bit.keys() - {0})


def test_the_field_is_that_of_aes() -> None:
    assert multiply(0x57, 0x83) == 0xC1
    assert multiply(0x57, 0x13) == 0xFE


@given(a=integers(0, 255), b=integers(1, 255))
def test_division_undoes_multiplication(a: int, b: int) -> None:
    assert divide(multiply(a, b), b) == a


def test_shares_worked_out_by_hand_give_the_secret() -> None:
    at_1 = bytes([0x57 ^ 0x83]) * 16 + b"\x01"
    at_2 = bytes([0x57 ^ multiply(0x83, 2)]) * 16 + b"\x02"

    assert combine([at_1, at_2]) == b"\x57" * 16


@given(secret=binary(min_size=16, max_size=64), seed=integers(), choice=data())
def test_any_threshold_of_shares_restores_the_secret(secret: bytes, seed: int, choice: DataObject) -> None:
    total = choice.draw(integers(2, 9), label="total")
    threshold = choice.draw(integers(2, total), label="threshold")
    shares = split(secret, total=total, threshold=threshold, random=Random(seed).randbytes)

    chosen = choice.draw(permutations(shares), label="order")[:threshold]

    assert combine(chosen) == secret


def test_no_secret_byte_selects_an_entry_of_a_table(monkeypatch: pytest.MonkeyPatch) -> None:
    logarithms = shamir._LOG

    def lookups(seed: int) -> list[int]:
        indexes: list[int] = []

        class Watched:
            def __getitem__(self, index: int) -> int:
                indexes.append(index)
                return logarithms[index]

        monkeypatch.setattr(shamir, "_LOG", Watched())
        secret = Random(seed).randbytes(32)
        assert combine(split(secret, total=3, threshold=3, random=Random(seed + 1).randbytes)) == secret
        return indexes

    monkeypatch.setattr(shamir, "_distinct_coordinates", lambda *_: [7, 99, 200])

    assert lookups(1) == lookups(3)


def test_too_few_shares_give_something_else() -> None:
    secret = bytes(range(32))
    shares = split(secret, total=5, threshold=3, random=Random(1).randbytes)

    assert combine(shares[:2]) != secret
    assert uniform_bits(secret, total=5, threshold=3) == {2 * 256}


def test_255_shares_are_all_different() -> None:
    shares = split(bytes(32), total=255, threshold=2, random=Random(1).randbytes)

    assert len({share[-1] for share in shares}) == 255
    assert all(len(share) == 33 for share in shares)


def test_a_single_share_is_the_secret_itself() -> None:
    assert split(bytes(32), total=1, threshold=1, random=Random(1).randbytes) == [bytes(32)]


@pytest.mark.parametrize(
    "shares",
    [
        [],
        [bytes(16) + b"\x01", bytes(17) + b"\x02"],
        [bytes(16) + b"\x01", bytes(16) + b"\x01"],
        [bytes(16) + b"\x00", bytes(16) + b"\x01"],
        [bytes(3) + b"\x01", bytes(3) + b"\x02"],
        [bytes(15)],
        [b"a" * 16 + b"\x01", b"b" * 16 + b"\x01"],
    ],
    ids=["none", "of different length", "repeated", "at zero", "short", "single and short", "at one place"],
)
def test_shares_that_cannot_belong_together_are_rejected(shares: list[bytes]) -> None:
    with pytest.raises(InvalidShares):
        combine(shares)


@pytest.mark.parametrize(("total", "threshold"), [(0, 0), (256, 2), (3, 4), (3, 1), (2, 1), (1, 0), (1, 2)])
def test_numbers_that_make_no_sense_are_rejected(total: int, threshold: int) -> None:
    with pytest.raises(ValueError, match=r"share|threshold"):
        split(bytes(32), total=total, threshold=threshold, random=Random(1).randbytes)


@pytest.mark.parametrize("secret", [b"\0", b"\xa7"])
def test_one_share_of_a_byte_takes_each_value_once_whatever_the_secret_is(secret):
    splits = [values_of_shares(secret, bytes([drawn]), total=3, threshold=2) for drawn in range(256)]

    assert [len(set(values)) for values in zip(*splits, strict=True)] == [256] * 3


@pytest.mark.parametrize("secret", [b"\0", b"\xa7"])
def test_two_shares_of_a_byte_take_each_pair_of_values_once_whatever_the_secret_is(secret):
    all_pairs = array("H", range(65_536)).tobytes()  # One split has a copy of the secret for each.

    shares = values_of_shares(secret * 65_536, all_pairs, total=3, threshold=3)

    assert [len(set(zip(*two, strict=True))) for two in combinations(shares, 2)] == [65_536] * 3


@pytest.mark.parametrize("secret", [b"\0\0", b"\xa7\x01"])
def test_one_share_of_two_bytes_takes_each_pair_of_values_once_whatever_the_secret_is(secret):
    all_pairs = array("H", range(65_536)).tobytes()

    shares = values_of_shares(secret * 65_536, all_pairs, total=2, threshold=2)

    assert [len(set(array("H", share))) for share in shares] == [65_536] * 2


@pytest.mark.parametrize(("size", "total", "threshold"), [(32, 3, 2), (32, 3, 3), (2, 6, 5), (1, 10, 10)])
def test_fewer_shares_than_the_threshold_are_uniformly_random_in_all_their_bits_together(size, total, threshold):
    for secret in (bytes(size), Random(1).randbytes(size)):
        assert uniform_bits(secret, total=total, threshold=threshold) == {8 * size * (threshold - 1)}


def coordinates_for(*drawn, secret=b"s"):
    return [share[-1] for share in split(secret, total=2, threshold=2, random=BytesIO(bytes([9, *drawn])).read)]


def test_each_unused_coordinate_but_zero_is_equally_likely():
    assert sorted(coordinates_for(drawn, 0)[0] for drawn in range(255)) == list(range(1, 256))
    assert sorted(coordinates_for(254, drawn)[1] for drawn in range(254)) == list(range(1, 255))


def test_a_random_byte_that_would_favour_a_coordinate_is_drawn_again():
    assert coordinates_for(255, 7, 254, 255, 20) == coordinates_for(7, 20) == [8, 22]


def test_the_coordinates_do_not_depend_on_the_secret():
    assert coordinates_for(7, 20, secret=b"a") == coordinates_for(7, 20, secret=b"b")


def test_the_tables_hold_the_powers_of_the_generator():
    powers = bytes(accumulate(range(254), lambda power, _: power ^ min(power << 1, power << 1 ^ 0x11B), initial=1))

    assert shamir._tables() == (powers * 2, bytes([0, *map(powers.index, range(1, 256))]))


def test_products_and_quotients_of_zero_are_zero():
    assert [multiply(0, 7), multiply(7, 0), divide(0, 7)] == [0, 0, 0]


def test_a_single_share_combines_to_itself():
    assert combine([bytes(range(16))]) == bytes(range(16))


def test_more_shares_than_the_threshold_restore_the_secret():
    assert combine(split(bytes(range(32)), total=5, threshold=3, random=Random(1).randbytes)) == bytes(range(32))


def test_an_empty_secret_is_not_split():
    with pytest.raises(ValueError, match="a secret is split"):
        split(b"", total=3, threshold=2, random=Random(1).randbytes)


def test_a_share_that_was_cut_short_is_reported_as_too_short():
    with pytest.raises(InvalidShares, match="fewer than 16 bytes"):
        combine([b"a" * 33, b"b" * 15])
