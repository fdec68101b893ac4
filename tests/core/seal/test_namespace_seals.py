"""The wrapped keys of a namespace with its own seal."""

from hashlib import blake2b

import pytest
from msgspec import structs

from conclave.core.seal.namespace_seals import (
    SHARES_MAX,
    keys_of,
    succeeds,
    unwrapped_key,
    with_new_key,
    with_public_key,
    wrapped_seal,
)
from conclave.storage.errors import WrongKey
from tests.support.keyrings import UNSEAL_KEY, key_from, unwrapped, unwrapped_with

A, B, C, OTHER = map(key_from, (1, 2, 3, 4))
PURPOSE = b"conclave namespace key under unseal key"


def rotated(seal, held, new_key):
    return with_new_key(seal, held, new_key, term=7, now_ns=8)


@pytest.fixture
def seals():
    """A namespace's seals with one, two and three keys."""
    first = wrapped_seal(5, 3, UNSEAL_KEY, A)
    second = rotated(first, A, B)
    return first, second, rotated(second, A + B, C)


def test_only_the_unseal_key_opens_the_keys(seals):
    assert [unwrapped_key(seal, UNSEAL_KEY) for seal in seals] == [A, A + B, A + B + C]
    for seal in seals:
        with pytest.raises(WrongKey):
            unwrapped_key(seal, A)


def test_the_first_key_is_wrapped_directly_and_later_ones_for_a_derived_key_pair(seals):
    private_key = blake2b(UNSEAL_KEY, digest_size=32, person=b"conclave.ns.pair").digest()

    assert unwrapped(UNSEAL_KEY, PURPOSE, seals[0].wrapped_key) == A
    assert unwrapped_with(private_key, PURPOSE, seals[1].wrapped_key) == A + B


def test_the_newest_key_wraps_the_golden_public_key(seals):
    for seal, newest in zip(seals, (A, B, C), strict=True):
        public_key = unwrapped(newest, b"conclave unseal public key under namespace key", seal.public_key)

        assert public_key.hex() == "af039ef8a33195aca5bbf64823c00a58535346cbd2a01f8a7eaa73cba20b4b15"


def test_a_holder_of_an_earlier_key_cannot_receive_the_next_one(seals):
    forged = with_public_key(seals[1], OTHER, A)

    with pytest.raises(WrongKey):
        rotated(forged, A + B, C)


def test_a_holder_of_the_newest_key_can_change_the_unseal_key(seals):
    changed = rotated(with_public_key(seals[1], OTHER, A + B), A + B, C)

    assert unwrapped_key(changed, OTHER) == A + B + C


def test_a_rotation_keeps_the_shares_and_notes_that_old_values_remain(seals):
    seal = seals[1]

    assert (seal.shares, seal.threshold, seal.term, seal.rotated_ns, seal.has_old_values) == (5, 3, 7, 8, True)


def test_a_seal_succeeds_only_those_that_it_was_made_from(seals):
    rival = rotated(seals[0], A, OTHER)

    assert [succeeds(seals[2], other) for other in (*seals, rival)] == [True, True, False, False]
    assert not succeeds(seals[0], seals[1])


def test_a_predecessor_is_named_by_a_golden_hash(seals):
    (named,) = rotated(structs.replace(seals[0], wrapped_key=A + B), A, B).predecessors

    assert named.hex() == "2e34ab2bcefa563e0d73b494314292bb"


def test_a_snapshot_gets_exactly_the_keys_of_its_seal_or_none(seals):
    assert [keys_of(seal, A + B) for seal in (None, *seals)] == [A, A, A + B, None]
    assert [keys_of(seals[0], b""), keys_of(seals[1], A + OTHER)] == [None, None]


def test_a_namespace_has_at_most_32_shares():
    assert SHARES_MAX == 32
