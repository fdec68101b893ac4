"""A node never adopts a keyring that is damaged, foreign or of a newer version."""

from types import SimpleNamespace

import pytest
from msgspec import structs

from conclave.core.seal.keys import Keys
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import DataKey, Keyring, wrap_keyring
from conclave.storage.errors import Corrupt, UnsupportedFormat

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
