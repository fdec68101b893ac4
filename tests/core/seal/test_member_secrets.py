"""The records that a holder of only the keyring, such as a secondary, must not read."""

import pytest

from conclave.core.seal.keys import Keys
from conclave.core.seal.member_secrets import read_secret, store_secret, was_exposed, wrap_secrets
from conclave.core.state.local_records import AUTHORITY_KEY, JOIN_KEY, ROOT_KEYS
from conclave.core.state.view import AREA_CLUSTER
from tests.support.bare_state import store_keyring
from tests.support.keyrings import ROOT_KEY, key_from, unwrapped

NAMES = ["join-key", "unseal-lock", "authority-key", "root-keys", "last-answer", "listener-ca"]
NEW_KEY = key_from(20)


@pytest.fixture
def records(view):
    return view.area(AREA_CLUSTER)


def opened(records, name, root_key, *, is_exposed):
    header = b"\xc1wrapped" + bytes([is_exposed])
    purpose = b"conclave member secret under root key\0" + header + name.encode()
    return unwrapped(root_key, purpose, records.get(name).removeprefix(header))


def test_the_keyring_without_the_root_key_opens_no_secret(view, keys, records):
    for name in NAMES:
        store_secret(view, keys, name, b"secret")

    for name in NAMES:
        assert read_secret(view, Keys(NEW_KEY, view.barrier), name) is None
        assert read_secret(view, keys, name) == opened(records, name, ROOT_KEY, is_exposed=False) == b"secret"


def test_a_missing_secret_was_never_exposed(view, keys):
    assert (read_secret(view, keys, JOIN_KEY), was_exposed(view, JOIN_KEY)) == (None, False)


def test_a_secret_opens_under_no_other_name(view, keys, records):
    store_secret(view, keys, JOIN_KEY, b"secret")

    records.put(AUTHORITY_KEY, records.get(JOIN_KEY))

    assert read_secret(view, keys, AUTHORITY_KEY) is None


def test_an_exposure_cannot_be_hidden(view, keys, records):
    store_secret(view, keys, JOIN_KEY, b"secret", is_exposed=True)

    records.put(JOIN_KEY, records.get(JOIN_KEY).replace(b"wrapped\1", b"wrapped\0"))

    assert read_secret(view, keys, JOIN_KEY) is None


def test_the_root_key_of_the_state_wraps_a_secret_even_if_the_node_lags(view, keys, records):
    keys.offer(NEW_KEY)
    store_keyring(view, NEW_KEY)

    store_secret(view, keys, JOIN_KEY, b"secret")

    assert read_secret(view, keys, JOIN_KEY) == opened(records, JOIN_KEY, NEW_KEY, is_exposed=False) == b"secret"


def test_the_secrets_of_an_older_release_are_wrapped_as_exposed(view, keys, records):
    for name in NAMES:
        records.put(name, name.encode())

    wrap_secrets(view, keys)

    assert [opened(records, name, ROOT_KEY, is_exposed=True).decode() for name in NAMES] == NAMES


@pytest.mark.parametrize("is_exposed", [False, True])
@pytest.mark.parametrize("is_in_use", [False, True])
def test_a_new_root_key_wraps_a_secret_again_and_keeps_its_history(view, keys, records, is_exposed, is_in_use):
    store_secret(view, keys, ROOT_KEYS, b"secret", is_exposed=is_exposed)
    keys.offer(NEW_KEY)
    keys.use(NEW_KEY if is_in_use else ROOT_KEY, view.barrier.keyring)
    store_keyring(view, NEW_KEY)

    wrap_secrets(view, keys)

    assert opened(records, ROOT_KEYS, NEW_KEY, is_exposed=is_exposed) == b"secret"
    assert was_exposed(view, ROOT_KEYS) is is_exposed


@pytest.mark.parametrize("root_key", [ROOT_KEY, NEW_KEY], ids=["up to date", "unreadable"])
def test_a_secret_stays_as_it_is_if_it_is_up_to_date_or_unreadable(view, keys, records, root_key):
    store_secret(view, keys, JOIN_KEY, b"secret")
    before = records.get(JOIN_KEY)
    store_keyring(view, root_key)

    wrap_secrets(view, Keys(root_key, view.barrier))

    assert records.get(JOIN_KEY) == before


def test_a_restored_secret_is_opened_by_an_earlier_root_key(view, keys, records):
    store_secret(view, keys, JOIN_KEY, b"secret")
    store_keyring(view, NEW_KEY)

    wrap_secrets(view, Keys(NEW_KEY, view.barrier), [ROOT_KEY])

    assert opened(records, JOIN_KEY, NEW_KEY, is_exposed=False) == b"secret"
