"""The keys of cookies and of the audit chain. The golden bytes are those of release 0.4.0."""

from hashlib import blake2b

from conclave.storage.barrier.derived_keys import (
    chain_keys,
    cookie_keys,
    derived_install_time_ns,
    epoch_ends_ns,
    newest_chain_key,
)
from tests.support.keyrings import NAME_KEY, epoch_at, full_epoch_at, keyring_of

EPOCHS = [epoch_at(2), full_epoch_at(3), epoch_at(4)]
KEYRING = keyring_of(1, 2, 3, 4, 5, epochs=EPOCHS)


def derived(source, person):
    return blake2b(digest_size=32, key=source, person=person).digest()


IDS = ["", *(derived(each.key, b"conclave.epoch")[:8].hex() for each in EPOCHS)]
SOURCES = dict(zip(IDS, [NAME_KEY, *(each.key for each in EPOCHS)], strict=True))


def test_the_keys_before_the_first_epoch_have_their_golden_bytes():
    assert cookie_keys(keyring_of(1)).newest.hex() == "06cfb96d8126c0f3d5233117ed9babdeb8e00bfda70761b579e85837eb1e7dbe"
    assert chain_keys(keyring_of(1))[""].hex() == "695aea8fbaa794a4dc87e10c55da387f7a24afa5bb36704ed07971825204446c"


def test_the_keys_of_the_newest_epoch_have_their_golden_bytes():
    epoch, chain_key = newest_chain_key(KEYRING)

    assert cookie_keys(KEYRING).epoch == epoch == "c2c30d65ff249bdf"
    assert cookie_keys(KEYRING).newest.hex() == "29ff95a774a3e8ce9d369e06fba9125a613b3c531c45e0d1f7d4fb713c8d3bce"
    assert chain_key.hex() == "dbc51c364de7b090098b5c9339294d539459cefd13998e8e8201a748541bdde8"


def test_the_fingerprint_of_a_cluster_never_changes():
    assert cookie_keys(keyring_of(1)).fingerprint == cookie_keys(KEYRING).fingerprint == "6ba5a643"


def test_only_a_full_epoch_ends_the_earlier_cookie_keys():
    valid = {epoch: derived(SOURCES[epoch], b"conclave.cookie") for epoch in IDS[2:]}

    assert cookie_keys(KEYRING).by_epoch == dict.fromkeys(IDS[:2]) | valid


def test_the_audit_chain_keeps_the_key_of_every_epoch_in_order():
    assert list(chain_keys(KEYRING).items()) == [(epoch, derived(SOURCES[epoch], b"conclave.audit")) for epoch in IDS]


def test_an_epoch_ends_when_the_next_begins_by_the_wall_clock():
    assert epoch_ends_ns(KEYRING) == {IDS[0]: 202, IDS[1]: 302, IDS[2]: 402}


def test_the_keys_are_as_old_as_the_last_epoch_or_else_the_cluster():
    assert [derived_install_time_ns(each) for each in (KEYRING, keyring_of(1, 2))] == [400, 100]


def test_printed_cookie_keys_show_no_key():
    assert repr(cookie_keys(KEYRING)) == "CookieKeys()"
