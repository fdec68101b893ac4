"""Key shares as people enter them."""

import base64
import random
import uuid

import pytest
from hypothesis import given
from hypothesis.strategies import binary, integers

from conclave.core.seal.shares import Progress, encode_share, parse_share
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier import shamir


@given(share=binary(min_size=16, max_size=64))
def test_a_share_is_read_in_both_spellings(share: bytes) -> None:
    assert parse_share(share.hex()) == share
    encoded = encode_share(share)
    if not all(character in "0123456789abcdefABCDEF" for character in encoded):
        assert parse_share(encoded) == share


@pytest.mark.parametrize(
    "pasted",
    [
        "{share}\n",
        "  {share}\r\n",
        "{first}\n{rest}",
        "{first} \t{rest}",
        "\ufeff{share}\u200b",
        "Unseal Key 1: {share}",
        "unseal key 12:{share}\n",
        "Key 3: {share}",
        '"{share}",',
        "'{share}'",
    ],
)
def test_a_share_is_read_as_people_copy_it(pasted: str) -> None:
    share = random.Random(1).randbytes(33)
    for written in (share.hex(), share.hex().upper(), encode_share(share)):
        text = pasted.format(share=written, first=written[:20], rest=written[20:])

        assert parse_share(text) == share


def test_a_share_may_be_in_base64_for_addresses_and_without_padding() -> None:
    for length in range(16, 65):
        share = random.Random(length).randbytes(length)
        written = base64.urlsafe_b64encode(share).decode()

        assert parse_share(written) == parse_share(written.rstrip("=")) == share


@pytest.mark.parametrize("given_text", ["", "zzz", "ab", "!" * 40, "ü" * 20])
def test_what_is_no_share_is_rejected(given_text: str) -> None:
    with pytest.raises(InvalidRequest):
        parse_share(given_text)


@given(seed=integers(0, 1000))
def test_enough_shares_give_the_key_and_start_over(seed: int) -> None:
    secret = random.Random(seed).randbytes(32)
    shares = shamir.split(secret, total=5, threshold=3, random=random.Random(seed).randbytes)
    progress = Progress()

    found = [progress.add(share, threshold=3) for share in (shares[3], shares[3], shares[0], shares[4])]

    assert found == [None, None, None, secret]
    assert (progress.count, progress.nonce) == (0, "")


def test_a_nonce_names_one_attempt() -> None:
    progress = Progress()
    progress.add(b"a" * 33, threshold=3)
    first = progress.nonce
    progress.add(b"b" * 33, threshold=3)
    assert progress.nonce == first

    progress.reset()
    progress.add(b"a" * 33, threshold=3)

    assert progress.nonce not in ("", first)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("ab" * 15, "invalid key: key is shorter than minimum 16 bytes"),
        ("z" * 20, "invalid key: key is shorter than minimum 16 bytes"),
        ("z" * 19, "'key' must be a valid hex or base64 string"),
        ("z" * 20 + "!!!!" + "z" * 24, "'key' must be a valid hex or base64 string"),
    ],
)
def test_the_error_says_what_is_wrong_without_showing_the_share(text, message):
    with pytest.raises(InvalidRequest, match=f"^{message}$"):
        parse_share(text)


@pytest.mark.parametrize("label", ["Recovery Key 255: ", "Key share: ", '"key": '])
def test_the_labels_of_other_outputs_are_skipped(label):
    assert parse_share(label + "ab" * 16) == b"\xab" * 16


def test_a_share_is_written_in_standard_base64():
    assert encode_share(b"\xfb\xff") == "+/8="


def test_an_attempt_gets_a_random_nonce_with_its_first_share():
    progress = Progress()
    assert progress.nonce == ""

    progress.add(b"a" * 33, threshold=3)

    assert uuid.UUID(progress.nonce).version == 4


def test_a_share_counts_once_whenever_it_is_repeated():
    progress, first, second = Progress(), b"a" * 33, b"b" * 33

    assert [progress.add(share, threshold=3) for share in (first, second, first, second)] == [None] * 4
    assert (progress.count, progress.shares) == (2, (first, second))


def test_a_single_share_is_the_key_and_is_not_kept():
    progress = Progress()

    assert (progress.add(b"key", threshold=1), progress.shares) == (b"key", ())


def test_shares_that_do_not_belong_together_are_all_discarded():
    progress = Progress()
    progress.add(b"a" * 33, threshold=2)

    with pytest.raises(InvalidRequest, match="same length"):
        progress.add(b"b" * 34, threshold=2)
    assert (progress.shares, progress.nonce) == ((), "")
