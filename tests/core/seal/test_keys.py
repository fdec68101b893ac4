"""A node never adopts a keyring that is damaged, foreign or of a newer version."""

import logging
from hashlib import blake2b
from types import SimpleNamespace

import pytest
from msgspec import structs

from conclave.core.seal.keys import Keys
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import DataKey, Keyring, wrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.errors import Corrupt, UnsupportedFormat, WrongKey
from tests.support.keyrings import epoch_at, full_epoch_at, key_from, keyring_of

ROOT_KEY = bytes(range(32))
OWN = Keyring.generate(0)


@pytest.mark.parametrize(
    ("stored", "is_adopted"),
    [
        pytest.param(OWN.rotate(1), True, id="rotated"),
        pytest.param(None, False, id="missing"),
        pytest.param(Keyring.generate(0), False, id="of another cluster"),
        pytest.param(structs.replace(OWN, active=2), False, id="without its active key"),
        pytest.param(structs.replace(OWN, terms={1: DataKey(bytes(16), 0)}), False, id="with a short key"),
    ],
)
def test_only_an_intact_keyring_of_this_cluster_is_adopted(stored, is_adopted):
    keys = Keys(ROOT_KEY, Barrier(OWN))
    overlay = SimpleNamespace(get=lambda _key, **_: stored and wrap_keyring(ROOT_KEY, stored))

    assert keys.refresh(SimpleNamespace(overlay=overlay)) is is_adopted
    assert keys.barrier.keyring == (stored if is_adopted else OWN)


def test_a_keyring_of_a_newer_version_is_told_from_a_damaged_one():
    with pytest.raises(UnsupportedFormat, match="a newer version"):
        Keyring.decode(b"\xff" + OWN.encode()[1:])
    with pytest.raises(Corrupt, match="does not decode"):
        Keyring.decode(OWN.encode()[:-1])


def test_a_printed_data_key_does_not_show_the_key():
    assert "secret" not in repr(DataKey(b"secret", 0))


def test_a_recorded_outcome_opens_only_for_its_own_request():
    keys = Keys(ROOT_KEY, Barrier(OWN))
    recorded = keys.encrypt_outcome(b"one", b"a new token")

    assert keys.decrypt_outcome(b"one", recorded, 0) == b"a new token"
    assert keys.decrypt_outcome(b"other", recorded, 0) is None


SECOND_KEY, THIRD_KEY = key_from(20), key_from(30)
AFTER_FULL_EPOCH = keyring_of(1, 2, epochs=[full_epoch_at(2)])


@pytest.fixture
def keys():
    return Keys(ROOT_KEY, Barrier(keyring_of(1)))


def store_with(root_key, keyring, *, is_committed=True):
    newest = wrap_keyring(root_key, keyring)
    records = {(KEYRING_KEY, True): newest, (KEYRING_KEY, False): newest if is_committed else b"earlier"}
    return SimpleNamespace(overlay=SimpleNamespace(get=lambda key, uncommitted: records[key, uncommitted]))


def test_a_keyring_is_adopted_only_after_its_root_key_was_offered(keys):
    store = store_with(SECOND_KEY, keyring_of(1, 2))
    assert keys.refresh(store) is False

    keys.offer(SECOND_KEY)

    assert keys.root_keys == (ROOT_KEY, SECOND_KEY)
    assert keys.refresh(store)
    assert (keys.root_keys, keys.barrier.keyring) == ((SECOND_KEY, ROOT_KEY), keyring_of(1, 2))


def test_a_node_holds_its_root_key_and_the_last_16_others_once_each(keys):
    offered = [key_from(number) for number in range(1, 18)]

    for each in (*offered, offered[-1], ROOT_KEY):
        keys.offer(each)

    assert keys.root_keys == (ROOT_KEY, *offered[1:])


def test_a_root_key_that_was_used_stays_known(keys):
    keys.use(SECOND_KEY, keyring_of(1, 2))
    keys.use(ROOT_KEY, keyring_of(1))

    assert keys.root_keys == (ROOT_KEY, SECOND_KEY)


def test_the_listener_is_told_when_both_keys_have_changed(keys):
    seen = []
    keys.on_changed = lambda: seen.append((keys.root_key, keys.barrier.keyring.active))

    keys.use(SECOND_KEY, keyring_of(1, 2))

    assert seen == [(SECOND_KEY, 2)]


def test_a_state_without_a_keyring_opens_with_no_key(keys):
    with pytest.raises(WrongKey):
        keys.stored_in({})


def test_after_a_full_epoch_an_earlier_root_key_only_opens_earlier_states(keys):
    keys.offer(SECOND_KEY)
    keys.offer(THIRD_KEY)

    assert keys.refresh(store_with(SECOND_KEY, AFTER_FULL_EPOCH))
    keys.offer(ROOT_KEY)

    assert keys.refresh(store_with(ROOT_KEY, AFTER_FULL_EPOCH.rotate(0))) is False
    assert (keys.root_keys, keys.barrier.keyring) == ((SECOND_KEY, THIRD_KEY), AFTER_FULL_EPOCH)
    assert keys.stored_in({KEYRING_KEY: wrap_keyring(ROOT_KEY, OWN)}) == (ROOT_KEY, OWN)


def test_a_full_epoch_ends_root_keys_only_when_it_is_committed(keys):
    keys.offer(SECOND_KEY)

    keys.refresh(store_with(SECOND_KEY, AFTER_FULL_EPOCH, is_committed=False))
    assert keys.root_keys == (SECOND_KEY, ROOT_KEY)

    keys.refresh(store_with(SECOND_KEY, AFTER_FULL_EPOCH))
    assert keys.root_keys == (SECOND_KEY,)


@pytest.mark.parametrize("at_start", [keyring_of(1), AFTER_FULL_EPOCH])
def test_an_earlier_full_epoch_ends_no_later_root_key(at_start):
    keys = Keys(ROOT_KEY, Barrier(at_start))
    keys.refresh(store_with(ROOT_KEY, AFTER_FULL_EPOCH))
    keys.offer(SECOND_KEY)

    keys.refresh(store_with(SECOND_KEY, AFTER_FULL_EPOCH.rotate(0)))

    assert keys.root_keys == (SECOND_KEY, ROOT_KEY)


def test_the_last_16_ended_root_keys_are_kept_and_none_is_adopted(keys):
    for term in range(2, 19):
        keys.offer(key_from(term))
        keys.refresh(store_with(key_from(term), keyring_of(term, epochs=[full_epoch_at(term)])))

    assert not any(keys.refresh(store_with(key_from(term), keyring_of(19))) for term in range(2, 18))
    assert keys.open_keyring(wrap_keyring(key_from(2), OWN)) == (key_from(2), OWN)
    with pytest.raises(WrongKey):
        keys.open_keyring(wrap_keyring(ROOT_KEY, OWN))


def test_a_rotation_is_logged_once(keys, caplog):
    caplog.set_level(logging.INFO, "conclave.core.seal.keys")

    for _ in range(3):
        keys.refresh(store_with(ROOT_KEY, keyring_of(1, 2)))

    assert caplog.messages == ["keyring rotated"]


def test_an_outcome_is_bound_to_a_golden_hash_of_its_request(keys):
    location = blake2b(key_from(0), digest_size=32, person=b"conclave-outcome").digest()

    assert keys.barrier.decrypt_record(location, keys.encrypt_outcome(key_from(0), b"token")) == b"token"
    assert location.hex() == "e7dac19264261ec618a5bfa2ed0702b644e62c7e9b2858617946fe9deda8df46"


@pytest.mark.parametrize(
    ("epochs", "ended_ns"), [([full_epoch_at(2), epoch_at(3), full_epoch_at(4), full_epoch_at(5)], 400), ([], 0)]
)
def test_an_outcome_opens_for_five_minutes_after_the_full_epoch_that_ended_its_key(epochs, ended_ns):
    keys, end_ns = Keys(ROOT_KEY, Barrier(keyring_of(2))), ended_ns + 300 * 10**9
    recorded = keys.encrypt_outcome(b"id", b"token")

    keys.use(ROOT_KEY, keyring_of(2, 3, 4, 5, epochs=epochs, oldest_term=5))

    assert [keys.decrypt_outcome(b"id", recorded, now_ns) for now_ns in (end_ns - 1, end_ns)] == [b"token", None]


def test_a_node_knows_no_public_key_unless_it_was_given_one(keys):
    assert keys.public_key is None
