"""Encrypted records and hashed names.

Vector: AES-256-GCM, test case 16 of McGrew and Viega, "The Galois/Counter Mode of Operation", appendix B (the one that
NIST's submission published).
"""

import os
import weakref
from hashlib import blake2b

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from hypothesis import given
from hypothesis.strategies import binary, integers

from conclave.storage.barrier import cipher
from conclave.storage.barrier.cipher import (
    CACHED_PATH_CHARACTERS_MAX,
    COPIED_BYTES_MAX,
    RECORD_OVERHEAD_BYTES,
    RECORDS_PER_KEY_MAX,
    Barrier,
    in_bucket,
    key_term_of,
)
from conclave.storage.barrier.keyring import DataKey, Keyring, unwrap_keyring, wrap_keyring
from conclave.storage.barrier.seal import unwrap_root_key, wrap_root_key
from conclave.storage.errors import Corrupt, KeyExhausted, WrongKey
from tests.support.keyrings import NAME_KEY, key_from, keyring_of, near_misses

VECTOR_KEY = bytes.fromhex("feffe9928665731c6d6a8f9467308308" * 2)
VECTOR_NONCE = bytes.fromhex("cafebabefacedbaddecaf888")
VECTOR_PLAINTEXT = bytes.fromhex(
    "d9313225f88406e5a55909c5aff5269a86a7a9531534f7da2e4c303d8a318a72"
    "1c3c0c95956809532fcf0e2449a6b525b16aedf5aa0de657ba637b39"
)
VECTOR_LOCATION = bytes.fromhex("feedfacedeadbeeffeedfacedeadbeefabaddad2")
VECTOR_SEALED = bytes.fromhex(
    "522dc1f099567d07f47f37a32a84427d643a8cdcbfe5c0c97598a2bd2555d1aa"
    "8cb08e48590dbb3da7b08b1056828838c5f61e6393ba7a0abcc9f662"
    "76fc6ece0f4e1768cddf8853bb2d551b"
)
LOCATION = bytes(32)


def fixed_keyring() -> Keyring:
    keyring = Keyring.generate(0)
    return Keyring(terms={1: DataKey(VECTOR_KEY, 0)}, active=1, name_key=keyring.name_key)


@pytest.fixture
def barrier() -> Barrier:
    return Barrier(Keyring.generate(0))


def test_a_published_vector_opens() -> None:
    record = b"\x01" + (1).to_bytes(4, "big") + VECTOR_NONCE + VECTOR_SEALED

    assert Barrier(fixed_keyring()).decrypt_record(VECTOR_LOCATION, record) == VECTOR_PLAINTEXT


@given(plaintext=binary(max_size=2000), location=binary(min_size=32, max_size=32))
def test_what_was_sealed_opens_where_it_was_sealed(plaintext: bytes, location: bytes) -> None:
    barrier = Barrier(fixed_keyring())

    record = barrier.encrypt_record(location, plaintext)

    assert len(record) == len(plaintext) + RECORD_OVERHEAD_BYTES
    assert barrier.decrypt_record(location, record) == plaintext


@pytest.mark.parametrize(
    "size", [0, COPIED_BYTES_MAX - RECORD_OVERHEAD_BYTES, COPIED_BYTES_MAX, COPIED_BYTES_MAX + 1, 1 << 20]
)
def test_small_and_large_records_have_one_format(size: int) -> None:
    barrier, plaintext = Barrier(fixed_keyring()), os.urandom(size)

    record, later = (barrier.encrypt_record(LOCATION, plaintext) for _ in range(2))

    nonce = record[5:17]
    assert record == b"\x01\0\0\0\x01" + nonce + AESGCM(VECTOR_KEY).encrypt(nonce, plaintext, LOCATION)
    assert later[5:17] != nonce
    opened = barrier.decrypt_record(LOCATION, record)
    assert (type(record), type(opened), opened) == (bytes, bytes, plaintext)


@pytest.mark.parametrize("size", [6, COPIED_BYTES_MAX + 1])
def test_the_error_says_what_is_wrong_with_a_record(barrier: Barrier, size: int) -> None:
    record = barrier.encrypt_record(LOCATION, bytes(size))
    faults = {
        record[:9]: "cut short",
        record[: RECORD_OVERHEAD_BYTES - 1]: "cut short",
        record[:RECORD_OVERHEAD_BYTES]: "changed or moved",
        b"\x02" + record[1:]: "unknown version",
        record[:4] + b"\x02" + record[5:]: "key term that the keyring lacks",
        record[:-1]: "changed or moved",
    }

    for damaged, message in faults.items():
        with pytest.raises(Corrupt, match=message):
            barrier.decrypt_record(LOCATION, damaged)


def test_a_moved_record_does_not_open(barrier: Barrier) -> None:
    record = barrier.encrypt_record(LOCATION, b"secret")

    with pytest.raises(Corrupt):
        barrier.decrypt_record(b"\x01" + LOCATION[1:], record)
    for size in (0, 6, COPIED_BYTES_MAX + 1):
        longest = bytes(range(56))  # that of a queue's row
        record = barrier.encrypt_record(longest, bytes(size))
        assert barrier.decrypt_record(longest, record) == bytes(size)
        for elsewhere in near_misses(longest):
            with pytest.raises(Corrupt):
                barrier.decrypt_record(elsewhere, record)


@given(position=integers(0, 38), bit=integers(0, 7))
def test_a_flipped_bit_is_found(position: int, bit: int) -> None:
    barrier = Barrier(fixed_keyring())
    record = bytearray(barrier.encrypt_record(LOCATION, b"secret"))
    record[position] ^= 1 << bit

    with pytest.raises(Corrupt):
        barrier.decrypt_record(LOCATION, bytes(record))


@given(length=integers(0, 38))
def test_a_truncated_record_is_found(length: int) -> None:
    barrier = Barrier(fixed_keyring())

    with pytest.raises(Corrupt):
        barrier.decrypt_record(LOCATION, barrier.encrypt_record(LOCATION, b"secret")[:length])


def test_after_a_rotation_old_records_open_and_new_ones_use_the_new_key(barrier: Barrier) -> None:
    old = barrier.encrypt_record(LOCATION, b"old")

    barrier.replace_keyring(barrier.keyring.rotate(1))
    new = barrier.encrypt_record(LOCATION, b"new")

    assert (barrier.decrypt_record(LOCATION, old), barrier.decrypt_record(LOCATION, new)) == (b"old", b"new")
    assert (old[1:5], new[1:5]) == ((1).to_bytes(4, "big"), (2).to_bytes(4, "big"))


def test_an_exhausted_key_seals_no_more() -> None:
    barrier = Barrier(Keyring.generate(0), encryption_count=RECORDS_PER_KEY_MAX - 1)
    barrier.encrypt_record(LOCATION, b"the last")

    with pytest.raises(KeyExhausted):
        barrier.encrypt_record(LOCATION, b"one too many")


def test_a_reserved_encryption_counts_at_once_and_cannot_fail() -> None:
    barrier = Barrier(Keyring.generate(0), encryption_count=RECORDS_PER_KEY_MAX - 1)
    encrypt = barrier.reserve_encryption()

    with pytest.raises(KeyExhausted):
        barrier.reserve_encryption()
    assert barrier.decrypt_record(LOCATION, encrypt(LOCATION, b"the last")) == b"the last"


def test_long_paths_lead_to_the_same_place_and_are_not_remembered(barrier: Barrier) -> None:
    path = "x/" * 1000

    assert barrier.descend(barrier.descend(LOCATION[:16], path), path) == barrier.descend(LOCATION[:16], path + path)
    assert len(barrier._directory_ids) == 0


def test_a_barrier_that_nobody_uses_is_gone_at_once_with_all_it_remembers() -> None:
    barrier = Barrier(Keyring.generate(0))
    barrier.descend(LOCATION[:16], "a/b/")
    remains = weakref.ref(barrier)

    del barrier

    assert remains() is None


def test_no_long_names_are_remembered(barrier: Barrier) -> None:
    barrier.note_name(b"long", "x" * (CACHED_PATH_CHARACTERS_MAX + 1))
    barrier.note_name(b"one more", "name")

    assert barrier.name_at(b"long") is None
    assert barrier.name_at(b"one more") == "name"


def test_names_are_hashed_under_the_cluster_s_own_key() -> None:
    first, second = Barrier(Keyring.generate(0)), Barrier(Keyring.generate(0))

    assert first.child_key(bytes(16), b"name") != second.child_key(bytes(16), b"name")


def test_the_layers_of_keys_open_only_with_the_one_above() -> None:
    unseal_key, root_key, keyring = b"u" * 32, b"r" * 32, Keyring.generate(0)

    assert unwrap_root_key(unseal_key, wrap_root_key(unseal_key, root_key)) == root_key
    assert unwrap_keyring(root_key, wrap_keyring(root_key, keyring)) == keyring
    with pytest.raises(WrongKey):
        unwrap_root_key(b"x" * 32, wrap_root_key(unseal_key, root_key))
    with pytest.raises(WrongKey):
        unwrap_keyring(b"x" * 32, wrap_keyring(root_key, keyring))


def test_keys_are_in_no_representation() -> None:
    keyring = fixed_keyring()

    assert VECTOR_KEY.hex() not in repr(keyring)
    assert repr(VECTOR_KEY)[2:-1] not in repr(keyring)


PARENT = bytes(range(16))


def keyed(person, message, size=16):
    return blake2b(message, digest_size=size, key=NAME_KEY, person=person).digest()


def test_each_hash_of_a_name_has_its_golden_bytes():
    barrier = Barrier(keyring_of(1))

    assert (
        barrier.child_key(PARENT, b"Name").hex() == "000102030405060708090a0b0c0d0e0fbc22ee7aae777ee76d29a46d484c8167"
    )
    assert barrier.directory_id(PARENT, b"Name/").hex() == "27943362b5007d40bfe2a2b02df73050"
    assert barrier.descend(PARENT, "A/é/").hex() == "600c819c0ed91705b5287f422a99b546"
    assert (
        barrier.marker_key(PARENT, "A/é/").hex() == "eaea54e5d2b6b57c11f6609d735e20918d3a3ed4463479cfb82c854ac2b60a79"
    )
    assert barrier.area_ids["tokens"].hex() == "75d25d51585eff80dde4e43b552397e2"
    assert barrier.row_key(PARENT, 258, b"Name")[16:].hex() == "0000000000000102afb9e58fe3e05be43a5c52b34fa85789"
    assert barrier.client_id("hvs.Token") == "95bc661bd5e9cffad3945bc1c5259b87845477e630b1e79699c2b6629c683150"


def test_each_hash_covers_the_name_key_its_purpose_the_parent_and_the_whole_name():
    barrier = Barrier(keyring_of(1, 2))

    for name in (b"a", b" Long " * 800):
        assert barrier.child_key(PARENT, name) == PARENT + keyed(b"conclave.child", PARENT + name)
        assert barrier.directory_id(PARENT, name) == keyed(b"conclave.dir", PARENT + name)
        assert barrier.row_key(PARENT, 7, name) == PARENT + (7).to_bytes(8) + keyed(b"conclave.row", PARENT + name)
        assert barrier.client_id(name.decode()) == keyed(b"conclave.client", name, 32).hex()


@pytest.mark.parametrize("names", [["a/"], ["/", "a/"], ["a/", "/"], ["a/", "B/", "c/"], ["x" * 300 + "/", "y/"]])
def test_a_path_leads_where_its_names_lead_one_by_one(barrier, names):
    for start in (PARENT, bytes(16)):
        ids = [start]
        for name in names:
            ids.append(barrier.directory_id(ids[-1], name.encode()))

        assert barrier.descend(start, "".join(names)) == ids[-1]
        assert barrier.marker_key(start, "".join(names)) == barrier.child_key(ids[-2], names[-1].encode())


def test_a_path_beyond_the_deepest_descent_names_no_directory_above_it(barrier, monkeypatch):
    monkeypatch.setattr(cipher, "DESCENT_MAX", 2)

    assert len({barrier.descend(PARENT, path) for path in ("a/b/", "a/b/c/d/", "a/b/c/e/")}) == 3


@pytest.mark.parametrize(("length", "count"), [(256, 1), (257, 0)])
def test_paths_and_names_are_cached_up_to_256_characters_at_the_cost_of_their_length(barrier, length, count):
    path = "/".rjust(length, "x")

    barrier.descend(PARENT, path)
    barrier.marker_key(PARENT, path)
    barrier.note_name(LOCATION, path)

    for cache in (barrier._directory_ids, barrier._marker_keys, barrier._names):
        assert len(cache) == count
        assert cache.size_bytes >= count * length


def test_no_name_path_or_value_stays_in_memory_when_plaintext_is_forgotten(barrier):
    barrier.descend(PARENT, "a/")
    barrier.marker_key(PARENT, "a/")
    barrier.note_name(LOCATION, "a")
    barrier.caches[len].put("a", "value", 1)

    barrier.forget_plaintext()

    assert not any([barrier._directory_ids, barrier._marker_keys, barrier.name_at(LOCATION), barrier.caches])


def test_a_key_in_a_bucket_keeps_112_bits_of_its_hash():
    assert in_bucket(key_from(0), key_from(100)) == key_from(100)[:18] + key_from(0)[18:]


def test_a_record_names_its_key_term_in_four_bytes():
    barrier = Barrier(keyring_of(1).rotate(0, after=0x01020303))

    assert key_term_of(barrier.encrypt_record(LOCATION, b"")) == 0x01020304


def test_a_record_has_the_active_key_and_a_whole_new_nonce(monkeypatch):
    nonces = [key_from(0)[:12], key_from(20)[:12]]
    monkeypatch.setattr(cipher, "next_nonce", iter(nonces).__next__)
    barrier = Barrier(keyring_of(1))
    barrier.replace_keyring(keyring_of(1, 2))

    records = [barrier.encrypt_record(LOCATION, b"a"), barrier.reserve_encryption()(LOCATION, b"a")]

    assert records == [b"\1\0\0\0\2" + each + AESGCM(key_from(2)).encrypt(each, b"a", LOCATION) for each in nonces]


def test_a_key_term_that_has_ended_opens_no_record():
    barrier = Barrier(keyring_of(1, 2))
    ended, oldest = (Barrier(keyring_of(term)).encrypt_record(LOCATION, b"a") for term in (1, 2))

    barrier.replace_keyring(keyring_of(1, 2, oldest_term=2))

    assert barrier.decrypt_record(LOCATION, oldest) == b"a"
    assert [barrier.has_ended(each) for each in (bytes(40), ended, oldest)] == [False, True, False]
    with pytest.raises(Corrupt, match="has ended"):
        barrier.decrypt_record(LOCATION, ended)


def test_each_encryption_counts_once(barrier):
    barrier.encrypt_record(LOCATION, b"")
    barrier.reserve_encryption()(LOCATION, b"")

    assert barrier.encryption_count == 2


@pytest.mark.parametrize(("terms", "count"), [((1,), 7), ((1, 2), 0)])
def test_only_a_new_key_term_restarts_the_count(terms, count):
    barrier = Barrier(keyring_of(1), 7)

    barrier.replace_keyring(keyring_of(*terms))

    assert barrier.encryption_count == count


@pytest.mark.parametrize("count", [2**32, 2**32 + 1])
def test_no_key_gets_more_random_nonces_than_nist_allows(count):
    barrier = Barrier(keyring_of(1), count)

    for rejected in (barrier.reserve_encryption, lambda: barrier.encrypt_record(LOCATION, b"")):
        with pytest.raises(KeyExhausted):
            rejected()


def test_barriers_share_no_names_values_or_timings(barrier):
    barrier.note_name(LOCATION, "a")
    barrier.caches[len].put("a", "value", 1)
    barrier.timings.get.count += 1

    other = Barrier(barrier.keyring)

    assert (other.name_at(LOCATION), other.caches, other.timings.get.count) == (None, {}, 0)
