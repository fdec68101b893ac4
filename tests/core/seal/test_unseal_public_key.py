"""The public key of earlier key shares must never wrap a root key."""

import pytest
from msgspec import msgpack

from conclave.core.seal.join_proofs import join_key
from conclave.core.seal.keys import Keys
from conclave.core.seal.member_secrets import read_secret, store_secret, was_exposed
from conclave.core.seal.unseal_public_key import current_public_key, public_key_for, put_unseal_key, store_public_key
from conclave.core.state.local_records import JOIN_KEY, UNSEAL_PUBLIC_KEY
from conclave.storage.barrier.seal import unseal_public_key_of
from tests.support.keyrings import ROOT_KEY, UNSEAL_KEY, key_from

EARLIER_KEY = key_from(20)
PUBLIC_KEY = unseal_public_key_of(UNSEAL_KEY)
KEYS = {"none": None, "earlier": EARLIER_KEY, "current": UNSEAL_KEY}


def node_in(view, own, stored):
    """Return the keys of a node with one public key, in a state with another and the current join key."""
    keys = Keys(ROOT_KEY, view.barrier, KEYS[own] and public_key_for(KEYS[own]))
    if KEYS[stored]:
        put_unseal_key(view, keys, KEYS[stored])
    store_secret(view, keys, JOIN_KEY, join_key(UNSEAL_KEY))
    return keys


def test_the_root_key_wraps_the_join_key_and_the_golden_record_of_the_public_key(view, keys):
    put_unseal_key(view, keys, UNSEAL_KEY)

    record = read_secret(view, keys, UNSEAL_PUBLIC_KEY) or b""
    assert record.removeprefix(b"\x92\xc4\x20" + PUBLIC_KEY).hex() == "c4102616167bcc01e5040d12cea6aa27acff"
    assert read_secret(view, keys, JOIN_KEY) == join_key(UNSEAL_KEY)
    assert [was_exposed(view, name) for name in (JOIN_KEY, UNSEAL_PUBLIC_KEY)] == [False, False]


@pytest.mark.parametrize("own", KEYS)
@pytest.mark.parametrize("stored", KEYS)
def test_only_the_public_key_of_the_current_shares_is_used(view, own, stored):
    assert current_public_key(view, node_in(view, own, stored)) == (PUBLIC_KEY if "current" in (own, stored) else None)


@pytest.mark.parametrize("own", KEYS)
@pytest.mark.parametrize("stored", KEYS)
def test_a_node_stores_its_public_key_only_if_it_is_current_and_missing(view, keys, own, stored):
    assert store_public_key(view, node_in(view, own, stored)) == (own == "current" != stored)

    assert current_public_key(view, keys) == (PUBLIC_KEY if "current" in (own, stored) else None)
    assert not was_exposed(view, UNSEAL_PUBLIC_KEY)


def test_a_node_trusts_its_own_public_key_more_than_the_states(view):
    keys = node_in(view, "current", "none")

    store_secret(view, keys, UNSEAL_PUBLIC_KEY, msgpack.encode([key_from(9), keys.public_key.join_key_hash]))

    assert current_public_key(view, keys) == PUBLIC_KEY


def test_no_public_key_is_current_without_a_join_key(view):
    assert current_public_key(view, Keys(ROOT_KEY, view.barrier, public_key_for(UNSEAL_KEY))) is None
