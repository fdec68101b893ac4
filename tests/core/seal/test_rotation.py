"""Rotation of the keyring, on request and in the background."""

import pytest

from conclave.core.events.emitting import Event, opened
from conclave.core.seal.batch_keys import accepted_until_ns, start_bounds, term_min
from conclave.core.seal.join_proofs import join_key
from conclave.core.seal.member_secrets import store_secret
from conclave.core.seal.rekey_results import store_result
from conclave.core.seal.rotation import (
    INTERVAL_SECONDS_MIN,
    OPERATIONS_MIN,
    Depth,
    EncryptionCount,
    RotationConfig,
    read_config,
    restore_count,
    rotate,
    rotation_step,
    write_config,
)
from conclave.core.seal.unseal_public_key import public_key_for
from conclave.core.state.local_records import JOIN_KEY, cluster_key
from conclave.core.state.view import AREA_CLUSTER
from conclave.storage.barrier.cipher import key_term_of
from conclave.storage.barrier.keyring import unwrap_keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.state.event_rows import RECORDING_KEY
from tests.support.bare_state import NOW_NS, bare_view, store_keyring
from tests.support.keyrings import ROOT_KEY, UNSEAL_KEY, key_from, keyring_of

NEW_KEY = key_from(20)
SECOND = 10**9
COUNT = "encryptions"


@pytest.fixture
def view():
    return bare_view(1, 2)


def stored_keyring(view, root_key=ROOT_KEY):
    return unwrap_keyring(root_key, view.transaction.get(KEYRING_KEY))


def stored_count(view):
    return view.area(AREA_CLUSTER).get(COUNT, EncryptionCount)


def test_a_new_key_term_is_stored_but_not_used_before_its_entry_is_applied(view, keys):
    assert rotate(view, keys) == ROOT_KEY

    assert (stored_keyring(view).active, stored_count(view)) == (3, EncryptionCount(3, 0))
    assert keys.barrier.keyring == keyring_of(1, 2)


def test_a_rotation_builds_on_one_that_is_not_yet_applied(view, keys):
    keys.offer(NEW_KEY)
    store_keyring(view, NEW_KEY)
    rotate(view, keys)
    first = stored_keyring(view, NEW_KEY)

    assert rotate(view, keys) == NEW_KEY

    assert stored_keyring(view, NEW_KEY).terms.items() > first.terms.items()


def test_a_new_root_key_and_its_key_term_are_used_at_once(view, keys):
    assert rotate(view, keys, NEW_KEY) == ROOT_KEY

    assert (keys.root_key, keys.barrier.keyring) == (NEW_KEY, stored_keyring(view, NEW_KEY))
    assert key_term_of(view.transaction.get(cluster_key(view.barrier, COUNT))) == 3


@pytest.mark.parametrize(
    ("options", "epochs", "lowest_batch_term"),
    [
        ({}, [], 0),
        ({"ends_batch_tokens": True}, [], 3),
        ({"depth": Depth.EPOCH}, [(3, False)], 0),
        ({"depth": Depth.FULL_EPOCH}, [(3, True)], 3),
    ],
)
def test_batch_tokens_end_on_request_and_with_a_full_epoch(view, keys, options, epochs, lowest_batch_term):
    rotate(view, keys, **options)

    assert [(each.term, each.is_full) for each in stored_keyring(view).epochs] == epochs
    assert term_min(view) == lowest_batch_term


def test_a_replaced_key_that_has_issued_no_batch_token_validates_none(view, keys):
    start_bounds(view)

    rotate(view, keys)

    assert accepted_until_ns(view, 2) == 0


@pytest.mark.parametrize(
    ("ahead_ns", "options", "date_ns"), [(5, {}, NOW_NS), (-5, {}, NOW_NS + 5), (5, {"may_have_rival": True}, 0)]
)
def test_an_epoch_is_dated_by_the_later_clock_unless_a_rival_may_make_backups(view, keys, ahead_ns, options, date_ns):
    view.ahead_ns = ahead_ns

    rotate(view, keys, depth=Depth.EPOCH, **options)

    (epoch,) = stored_keyring(view).epochs
    assert (epoch.install_time_ns, epoch.date_ns, epoch.wall_ns) == (NOW_NS, date_ns, NOW_NS - ahead_ns)


def test_a_rotation_is_an_event(view, keys):
    view.transaction.put(RECORDING_KEY, b"on")

    rotate(view, keys)

    (stored,) = view.transaction.events
    assert opened(view, stored)[1] == Event("keyring/rotate", "sys/key-status", {"term": "3"})


def test_the_defaults_and_limits_are_those_of_vault(view):
    assert read_config(view) == RotationConfig(enabled=True, interval_seconds=0, max_operations=2**32 * 9 // 10)
    assert (OPERATIONS_MIN, INTERVAL_SECONDS_MIN) == (1_000_000, 86_400)


def test_the_settings_have_this_layout(view):
    write_config(view, RotationConfig(enabled=False, interval_seconds=7, max_operations=8))

    assert view.area(AREA_CLUSTER).get("rotation") == b"\x93\xc2\x07\x08"


@pytest.mark.parametrize(
    ("config", "age_ns", "rotations"),
    [
        (RotationConfig(), 10**18, 0),
        (RotationConfig(interval_seconds=1), SECOND - 1, 0),
        (RotationConfig(interval_seconds=1), SECOND, 1),
        (RotationConfig(interval_seconds=1), 9 * SECOND, 1),
        (RotationConfig(max_operations=51), 0, 0),
        (RotationConfig(max_operations=50), 0, 1),
        (RotationConfig(max_operations=49), 0, 1),
        (RotationConfig(enabled=False, interval_seconds=1, max_operations=1), SECOND, 0),
    ],
)
def test_a_key_is_replaced_when_it_is_old_or_much_used(view, keys, config, age_ns, rotations):
    write_config(view, config)
    view.now_ns, view.ahead_ns, view.barrier.encryption_count = 200 + age_ns, 5, 50

    assert rotation_step(view, keys) == rotations
    assert stored_keyring(view).active == 2 + rotations


@pytest.mark.parametrize(("written", "known"), [(None, 0), (EncryptionCount(1, 70), 0), (EncryptionCount(2, 70), 70)])
def test_the_count_is_stored_after_each_million_records(view, keys, written, known):
    if written:
        view.area(AREA_CLUSTER).put(COUNT, written)

    view.barrier.encryption_count = known + 2**20 - 1
    assert (rotation_step(view, keys), stored_count(view)) == (0, written)

    view.barrier.encryption_count += 1
    assert (rotation_step(view, keys), stored_count(view)) == (1, EncryptionCount(2, known + 2**20))


@pytest.mark.parametrize(
    ("written", "count"),
    [(None, 50), (EncryptionCount(1, 70), 50), (EncryptionCount(2, 70), 70), (EncryptionCount(2, 30), 50)],
)
def test_a_new_leader_continues_the_higher_count_of_the_active_key(view, keys, written, count):
    if written:
        view.area(AREA_CLUSTER).put(COUNT, written)
    view.barrier.encryption_count = 50

    restore_count(view, keys)

    assert view.barrier.encryption_count == count


def test_the_step_also_stores_a_missing_public_key_and_deletes_an_expired_response(view, keys):
    keys.public_key = public_key_for(UNSEAL_KEY)
    store_secret(view, keys, JOIN_KEY, join_key(UNSEAL_KEY))
    store_result(view, keys, "nonce", b"share", {})

    view.now_ns += 600 * SECOND

    assert [rotation_step(view, keys) for _ in range(3)] == [1, 1, 0]
