"""Encrypting the records again after a full epoch."""

import pytest

from conclave.core.seal.reencryption import (
    REENCRYPTION_KEY,
    Reencryption,
    is_before,
    percent_reencrypted,
    read_reencryption,
    reencrypted,
)
from conclave.core.state.local_records import store_fixed
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.seal import CLEAR_DIRECTORY, CLEAR_KEYS
from conclave.storage.errors import Corrupt
from tests.support.bare_state import bare_view
from tests.support.keyrings import full_epoch_at, keyring_of

RECORD = Barrier(keyring_of(2)).encrypt_record(b"key", b"value")


def test_the_record_has_its_golden_storage_key():
    assert REENCRYPTION_KEY.hex() == "e387002aceee76436f3d14cf0e9ee0fb30b67b9bc73e6268d84d73a69e2b2b7e"


def test_without_a_walk_records_may_have_the_first_key_term(view):
    assert read_reencryption(view) == Reencryption(1, 0, b"", 0, 0)


@pytest.mark.parametrize(
    ("oldest_term", "walk", "percent"),
    [
        (1, None, 0),
        (1, Reencryption(term=2, count=5, total=10), 0),
        (1, Reencryption(term=3, count=509, total=1000), 50),
        (1, Reencryption(term=3, count=12, total=10), 99),
        (1, Reencryption(oldest_term=3), 99),
        (3, None, 100),
    ],
)
def test_the_progress_is_complete_only_when_the_earlier_key_terms_have_ended(oldest_term, walk, percent):
    view = bare_view(1, 2, 3, 4, epochs=[full_epoch_at(3)], oldest_term=oldest_term)
    store_fixed(view, REENCRYPTION_KEY, walk)

    assert percent_reencrypted(view) == percent


def test_all_records_of_earlier_key_terms_are_due_except_the_clear_ones():
    assert [is_before(term, CLEAR_DIRECTORY + bytes(16), RECORD) for term in (1, 2, 3, 4)] == [False, False, True, True]
    assert not any(is_before(3, key, RECORD) for key in CLEAR_KEYS)


def test_a_reencrypted_record_needs_only_the_active_key():
    record = reencrypted(Barrier(keyring_of(2, 3)), b"key", RECORD)

    assert Barrier(keyring_of(3)).decrypt_record(b"key", record) == b"value"


@pytest.mark.parametrize(("key", "oldest_term"), [(b"elsewhere", 2), (b"key", 3)])
def test_a_forged_record_is_not_made_authentic(key, oldest_term):
    with pytest.raises(Corrupt):
        reencrypted(Barrier(keyring_of(2, 3, oldest_term=oldest_term)), key, RECORD)
