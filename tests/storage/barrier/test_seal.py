"""The seal's configuration: what it accepts, and its layout."""

from unittest.mock import Mock

import pytest
from msgspec import msgpack

from conclave.storage.barrier import seal
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import KEY_BYTES, Keyring, wrap_keyring
from conclave.storage.barrier.seal import (
    CLEAR_DIRECTORY,
    KEYRING_KEY,
    ROOT_KEY_KEY,
    SEAL_CONFIG_KEY,
    SealConfig,
    StoredKey,
    authenticate,
    authenticate_earlier,
    check_clear_records,
    unseal_private_key_of,
    unseal_public_key_of,
    unwrap_root_key,
    unwrap_with,
    wrap_for,
    wrap_root_key,
    wrap_root_key_for,
)
from conclave.storage.errors import Corrupt, InvalidSealConfig, WrongKey
from tests.support.keyrings import ROOT_KEY, UNSEAL_KEY, hkdf, keyring_of, unwrapped, unwrapped_with

KEY = bytes(KEY_BYTES)
CLEAR_RECORDS = {
    SEAL_CONFIG_KEY: SealConfig(5, 3).encode(),
    ROOT_KEY_KEY: wrap_root_key(KEY, KEY),
    KEYRING_KEY: wrap_keyring(KEY, Keyring.generate(0)),
}


@pytest.mark.parametrize(
    ("shares", "threshold", "text"),
    [
        (1, 3, "threshold cannot be larger than shares"),
        (5, 1, "threshold must be greater than one for multiple shares"),
        (0, 0, "shares must be at least one"),
        (2, 1, "threshold must be greater than one for multiple shares"),
        (1, 0, "threshold must be at least one"),
        (255, 256, "threshold must be less than 256"),
        (256, 2, "shares must be less than 256"),
    ],
)
def test_impossible_numbers_are_rejected_in_vault_s_words(shares: int, threshold: int, text: str) -> None:
    with pytest.raises(InvalidSealConfig, match=text):
        SealConfig(shares, threshold).validate()


def test_a_configuration_has_this_layout() -> None:
    assert SealConfig(5, 3).encode().hex() == "01" + "94" + "05" + "03" + "a6" + b"shamir".hex() + "a0"


def test_a_configuration_of_another_version_is_rejected() -> None:
    with pytest.raises(Corrupt):
        SealConfig.decode(b"\x02" + SealConfig(5, 3).encode()[1:])


def test_records_that_shares_can_open_are_accepted() -> None:
    check_clear_records(CLEAR_RECORDS)


def test_a_root_key_that_was_locked_is_accepted_in_the_place_of_one_that_was_wrapped() -> None:
    check_clear_records(CLEAR_RECORDS | {ROOT_KEY_KEY: wrap_root_key_for(unseal_public_key_of(KEY), KEY)})


def test_what_a_lock_has_sealed_is_opened_by_its_unseal_key_alone() -> None:
    unseal_key, root_key = b"u" * 32, b"r" * 32
    lock = unseal_public_key_of(unseal_key)

    locked = wrap_root_key_for(lock, root_key)

    assert unwrap_root_key(unseal_key, locked) == root_key
    for key, wrapped in (
        (lock, locked),
        (b"x" * 32, locked),
        (b"short", locked),
        (unseal_key, locked[:-1]),
        (unseal_key, locked[:-1] + bytes([locked[-1] ^ 1])),
        (unseal_key, locked[:1] + bytes(32) + locked[33:]),
    ):
        with pytest.raises(WrongKey):
            unwrap_root_key(key, wrapped)


@pytest.mark.parametrize(
    "changed",
    [
        {SEAL_CONFIG_KEY: b""},
        {SEAL_CONFIG_KEY: SealConfig(1, 3).encode()},
        {SEAL_CONFIG_KEY: SealConfig(1, 1, type="other").encode()},
        {ROOT_KEY_KEY: b""},
        {ROOT_KEY_KEY: b"\x02" + CLEAR_RECORDS[ROOT_KEY_KEY][1:]},
        {ROOT_KEY_KEY: b"\x03" + CLEAR_RECORDS[ROOT_KEY_KEY][1:]},
        {ROOT_KEY_KEY: CLEAR_RECORDS[ROOT_KEY_KEY][:-1]},
        {KEYRING_KEY: b""},
        {KEYRING_KEY: CLEAR_RECORDS[KEYRING_KEY][:40]},
        {KEYRING_KEY: CLEAR_RECORDS[KEYRING_KEY][:61]},
        {KEYRING_KEY: b"\x02" + CLEAR_RECORDS[KEYRING_KEY][1:]},
        {SEAL_CONFIG_KEY: CLEAR_RECORDS[SEAL_CONFIG_KEY][:-1]},
    ],
)
def test_records_that_no_shares_could_open_are_rejected(changed: dict[bytes, bytes]) -> None:
    with pytest.raises(Corrupt):
        check_clear_records(CLEAR_RECORDS | changed)


STORED = StoredKey(b"ciphertext", "id", b"fingerprint")
PRIVATE_KEY = hkdf(UNSEAL_KEY, b"conclave unseal lock v1")


def test_the_clear_records_have_their_golden_storage_keys():
    assert SEAL_CONFIG_KEY.hex() == "56326bd2a135249940b1cf1b93a214aae87cd3acb1dbab8e4d51223023d60318"
    assert ROOT_KEY_KEY.hex() == "56326bd2a135249940b1cf1b93a214aa638cd4e6d195e1db7069eac3b1981b36"
    assert KEYRING_KEY.hex() == "56326bd2a135249940b1cf1b93a214aa0ad8b43ca3f4498c6e66f18457065e01"
    assert set(map(seal._clear_key, [b"seal configuration", b"root key", b"keyring"])) == seal.CLEAR_KEYS


@pytest.mark.parametrize(
    "config", [SealConfig(1, 1), SealConfig(2, 2), SealConfig(255, 255), SealConfig(0, 0, "transit", stored_key=STORED)]
)
def test_the_least_and_the_most_shares_are_accepted(config):
    check_clear_records(CLEAR_RECORDS | {SEAL_CONFIG_KEY: config.encode()})


@pytest.mark.parametrize(("shares", "threshold"), [(0, 1), (1, 0), (3, 1), (256, 256)])
def test_recovery_keys_follow_the_rules_of_key_shares(shares, threshold):
    with pytest.raises(InvalidSealConfig, match="invalid recovery configuration"):
        SealConfig(shares, threshold, "transit").validate()


@pytest.mark.parametrize(
    ("config", "fields"),
    [
        (
            SealConfig(5, 3, "transit", "n", STORED, b"hash", ("old", b"print")),
            [5, 3, "transit", "n", [b"ciphertext", "id", b"fingerprint"], b"hash", ["old", b"print"]],
        ),
        (SealConfig(5, 3, restored_tag=b"tag"), [5, 3, "shamir", "", None, b"", None, b"tag"]),
    ],
)
def test_a_configuration_stores_its_later_fields_if_it_uses_them(config, fields):
    assert config.encode() == b"\1" + msgpack.encode(fields)
    assert SealConfig.decode(config.encode()) == config


def test_only_an_automatic_seal_names_the_key_of_a_service():
    assert (SealConfig(1, 1).key_id, SealConfig(0, 0, "transit", stored_key=STORED).key_id) == ("", "id")
    assert STORED.service_key == ("id", b"fingerprint")


def test_the_unseal_key_pair_has_its_golden_bytes():
    assert unseal_private_key_of(UNSEAL_KEY).public_key().public_bytes_raw() == unseal_public_key_of(UNSEAL_KEY)
    assert unseal_public_key_of(UNSEAL_KEY).hex() == "6f46866ae65d80485d87563199a12f8671423d1fb52f56346f050ba0f9802705"


def test_the_root_key_is_wrapped_in_one_of_these_two_ways():
    purpose = b"conclave root key under unseal key"
    direct, locked = wrap_root_key(UNSEAL_KEY, ROOT_KEY), wrap_root_key_for(unseal_public_key_of(UNSEAL_KEY), ROOT_KEY)

    assert unwrapped(UNSEAL_KEY, purpose, direct) == unwrap_root_key(UNSEAL_KEY, direct) == ROOT_KEY
    assert (locked[0], unwrapped_with(PRIVATE_KEY, purpose, locked[1:])) == (2, ROOT_KEY)


@pytest.mark.parametrize(("unseal_key", "root_key"), [(UNSEAL_KEY[:16], ROOT_KEY), (UNSEAL_KEY, ROOT_KEY[:16])])
def test_short_keys_are_rejected_even_if_they_fit(unseal_key, root_key):
    with pytest.raises(WrongKey, match="wrong length"):
        unwrap_root_key(unseal_key, wrap_root_key_for(unseal_public_key_of(unseal_key), root_key))


def test_each_wrapping_for_a_public_key_has_a_new_key_pair():
    assert len({wrap_for(unseal_public_key_of(UNSEAL_KEY), b"purpose", ROOT_KEY)[:32] for _ in range(3)}) == 3


def test_a_shared_secret_authenticates_the_sender():
    private_key, public_key = unseal_private_key_of(UNSEAL_KEY), unseal_public_key_of(UNSEAL_KEY)

    wrapped = wrap_for(public_key, b"purpose", b"key", b"secret")

    assert unwrap_with(private_key, b"purpose", wrapped, b"secret") == b"key"
    assert unwrapped_with(PRIVATE_KEY, b"purpose", wrapped, b"secret") == b"key"
    for guess in (None, b"other"):
        with pytest.raises(WrongKey):
            unwrap_with(private_key, b"purpose", wrap_for(public_key, b"purpose", b"key", guess), b"secret")


def record_of(term, key):
    return key, Barrier(keyring_of(term)).encrypt_record(key, b"value")


@pytest.fixture
def barrier():
    return Barrier(keyring_of(1, 2, oldest_term=2))


def test_a_state_is_authentic_if_all_but_its_clear_records_decrypt(barrier):
    records = [*CLEAR_RECORDS.items(), record_of(2, b"a")]

    authenticate(barrier, records)
    authenticate_earlier(barrier, records, dict(records).get)


def test_an_earlier_state_may_have_ended_key_terms_in_records_that_were_replaced_or_deleted(barrier):
    records = [*CLEAR_RECORDS.items(), record_of(2, b"kept"), record_of(1, b"replaced"), record_of(1, b"deleted")]

    authenticate_earlier(barrier, records, dict([*records[:4], record_of(2, b"replaced")]).get)


def test_a_record_of_an_ended_key_term_that_is_still_current_is_not_authentic(barrier):
    records = [record_of(1, b"a")]

    with pytest.raises(Corrupt, match="has ended"):
        authenticate(barrier, records)
    with pytest.raises(Corrupt, match="has ended"):
        authenticate_earlier(barrier, records, dict(records).get)


@pytest.mark.parametrize("term", [1, 2, 3])
@pytest.mark.parametrize("place", [b"elsewhere", CLEAR_DIRECTORY + bytes(16)], ids=["anywhere", "beside clear ones"])
def test_a_moved_record_is_authentic_in_no_state(barrier, term, place):
    records = [*CLEAR_RECORDS.items(), record_of(2, b"a"), (place, record_of(term, b"b")[1])]

    with pytest.raises(Corrupt):
        authenticate(barrier, records)
    with pytest.raises(Corrupt):
        authenticate_earlier(barrier, [record_of(1, b"first"), *records, record_of(1, b"last")], {}.get)


def test_a_damaged_record_of_a_valid_key_term_fails_without_a_look_at_the_current_state(barrier):
    get_current = Mock()

    with pytest.raises(Corrupt):
        authenticate_earlier(barrier, [(b"elsewhere", record_of(2, b"a")[1])], get_current)

    get_current.assert_not_called()
