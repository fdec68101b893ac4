"""The keyring: where its keys come from, its format, and what a restore keeps."""

import pytest
from msgspec import msgpack, structs

from conclave.storage.barrier.keyring import DataKey, Epoch, Keyring, unwrap, unwrap_keyring, wrap, wrap_keyring
from conclave.storage.errors import Corrupt, UnsupportedFormat, WrongKey
from tests.support.keyrings import (
    NAME_KEY,
    ROOT_KEY,
    drawn_from_os,
    epoch_at,
    full_epoch_at,
    key_from,
    keyring_of,
    near_misses,
    unwrapped,
)


def test_each_key_is_256_new_bits_from_the_os():
    with drawn_from_os() as drawn:
        keyring = Keyring.generate(0).rotate(0).with_epoch(is_full=False).with_epoch(is_full=True)

    keys = [keyring.name_key, *(each.key for each in (*keyring.terms.values(), *keyring.epochs))]
    assert sorted(keys) == sorted(drawn)
    assert [len(each) for each in keys] == [32] * 5


def test_a_new_keyring_has_the_first_key_term():
    keyring = Keyring.generate(7)

    assert keyring == Keyring(1, {1: DataKey(keyring.terms[1].key, 7)}, keyring.name_key, (), 1)


@pytest.mark.parametrize(("after", "term"), [(0, 3), (7, 8)])
def test_a_rotation_adds_a_higher_key_term_and_changes_nothing_else(after, term):
    old = keyring_of(1, 2, epochs=[full_epoch_at(2)], oldest_term=2)

    new = old.rotate(999, after=after)

    assert new == structs.replace(old, active=term, terms=old.terms | {term: DataKey(new.terms[term].key, 999)})
    assert term not in old.terms


@pytest.mark.parametrize("is_full", [False, True])
def test_an_epoch_starts_at_the_active_key_term(is_full):
    new = keyring_of(1, 2, 3, epochs=[epoch_at(2)]).with_epoch(is_full=is_full, date_ns=7, wall_ns=8)

    assert new == keyring_of(1, 2, 3, epochs=[epoch_at(2), Epoch(new.epochs[1].key, 3, 300, is_full, 7, 8)])


def test_the_key_terms_before_the_last_full_epoch_are_due_to_end():
    keyring = keyring_of(1, 2, 3, 4, epochs=[full_epoch_at(2), full_epoch_at(3), epoch_at(4)])

    assert (keyring_of(1).full_term, keyring.full_term) == (0, 3)
    assert [keyring.with_oldest_term(term).has_terms_to_end for term in (2, 3, 4)] == [True, False, False]


def test_no_key_term_has_ended_for_backups():
    assert keyring_of(1, 2, oldest_term=2).for_backups() == keyring_of(1, 2)


def test_a_restore_keeps_the_backups_keys_and_adds_a_term_above_the_live_ones():
    restored = keyring_of(1, 2).restored_over(keyring_of(1, 2, 3), 999)

    assert restored == Keyring(4, keyring_of(1, 2).terms | {4: DataKey(restored.terms[4].key, 999)}, NAME_KEY)


@pytest.mark.parametrize(
    ("saved", "live", "restored"),
    [([2], [2, 3], [2, 3]), ([2, 3], [2], [2, 3]), ([2, 4], [2, 3], [4, 2, 3]), ([3, 2], [2, 3], [3, 2])],
)
def test_a_restore_puts_the_live_epochs_last_unless_the_backup_has_them_all(saved, live, restored):
    backup, current = (keyring_of(1, 2, 3, 4, epochs=map(epoch_at, terms)) for terms in (saved, live))

    assert backup.restored_over(current, 0).epochs == tuple(map(epoch_at, restored))


@pytest.mark.parametrize(
    ("saved", "live", "oldest_term"),
    [
        ({}, {"epochs": [epoch_at(2)]}, 1),
        ({"oldest_term": 2}, {}, 2),
        ({}, {"oldest_term": 2}, 2),
        ({"epochs": [full_epoch_at(2)]}, {"epochs": [full_epoch_at(2)]}, 2),
        ({}, {"epochs": [full_epoch_at(2), epoch_at(3)]}, 4),
    ],
)
def test_a_restore_revives_no_key_term_that_has_ended_or_is_ending(saved, live, oldest_term):
    assert keyring_of(1, 2, 3, **saved).restored_over(keyring_of(1, 2, 3, **live), 0).oldest_term == oldest_term


@pytest.mark.parametrize(
    ("options", "rest"),
    [({}, []), ({"epochs": [full_epoch_at(2)], "oldest_term": 2}, [[[key_from(52), 2, 200, True, 201, 202]], 2])],
)
def test_a_wrapped_keyring_has_this_layout(options, rest):
    keyring = keyring_of(2, 1, **options)

    wrapped = wrap_keyring(ROOT_KEY, keyring)

    fields = [2, {1: [key_from(1), 100], 2: [key_from(2), 200]}, NAME_KEY, *rest]
    assert unwrapped(ROOT_KEY, b"conclave keyring under root key", wrapped) == b"\1" + msgpack.encode(fields)
    assert unwrap_keyring(ROOT_KEY, wrapped) == keyring


@pytest.mark.parametrize(
    "damage",
    [
        {"active": 2},
        {"active": "one"},
        {"name_key": b""},
        {"name_key": bytes(33)},
        {"terms": {1: DataKey(bytes(16), 0)}},
        {"epochs": (Epoch(bytes(31), 1, 0, is_full=False),)},
    ],
)
def test_a_damaged_keyring_is_rejected(damage):
    with pytest.raises(Corrupt):
        Keyring.decode(structs.replace(keyring_of(1), **damage).encode())


def test_a_keyring_of_another_version_is_rejected():
    with pytest.raises(UnsupportedFormat):
        Keyring.decode(b"\2" + keyring_of(1).encode()[1:])


def test_each_wrapping_has_96_new_bits_from_the_os_as_its_nonce():
    with drawn_from_os() as drawn:
        nonces = [wrap(ROOT_KEY, b"purpose", b"key")[1:13] for _ in range(2)]

    assert nonces == drawn


@pytest.mark.parametrize("changed", ["key", "purpose", "wrapped"])
def test_a_wrapped_key_opens_only_unchanged_with_its_key_and_for_its_purpose(changed):
    right = {"key": ROOT_KEY, "purpose": b"purpose", "wrapped": wrap(ROOT_KEY, b"purpose", b"key")}

    assert unwrap(**right) == b"key"
    for wrong in near_misses(right[changed]):
        with pytest.raises(WrongKey):
            unwrap(**right | {changed: wrong})


def test_a_key_of_128_bits_unwraps_nothing():
    with pytest.raises(WrongKey):
        unwrap(bytes(16), b"purpose", wrap(bytes(16), b"purpose", b"key"))


def test_nothing_in_a_keyring_prints_a_key():
    printed = repr([keyring_of(1), keyring_of(1).terms[1], epoch_at(2)])

    assert printed == "[Keyring(active=1), DataKey(install_time_ns=100), Epoch(term=2)]"
