"""Until when each key term validates batch tokens. Key term n began at 100 n nanoseconds."""

from hashlib import blake2b

import pytest

from conclave.core.routing.namespaces import Namespace
from conclave.core.seal.batch_keys import (
    ENDED_KEY,
    UNBOUNDED_NS,
    Bounds,
    Ended,
    accepted_until_ns,
    assume_issued,
    cautious_created_ns,
    close_earlier_terms,
    earlier_until_ns,
    ended_so_far,
    has_all_bounds,
    keep_in_restore,
    note_issued,
    read_bounds,
    revoke_batch_tokens,
    start_bounds,
    term_min,
)
from conclave.core.state.clock import note_step
from conclave.core.state.local_records import RECEIVED_TIME_KEY, store_fixed
from conclave.core.state.role import Mode, Role, store_role
from conclave.core.state.view import AREA_CLUSTER, AREA_TOKENS
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import DataKey, Keyring
from tests.support.bare_state import NOW_NS, bare_view
from tests.support.keyrings import NAME_KEY, full_epoch_at, key_from, keyring_of

SECOND = 10**9
IMPORTED = "imported-keys"


def id_of(term):
    return blake2b(key_from(term), digest_size=16, person=b"conclave.batch").digest()


def bounds(open_term, by_term):
    return Bounds(open_term, {id_of(term): until_ns for term, until_ns in by_term.items()})


def bounded(view, open_term, by_term):
    view.area(AREA_CLUSTER).put("batch-bounds", bounds(open_term, by_term))
    return view


def accepted(view):
    return [accepted_until_ns(view, term) for term in view.barrier.keyring.terms]


def pause(view, at_ns, seconds):
    view.now_ns, view.ahead_ns = at_ns, view.ahead_ns - seconds * SECOND
    note_step(view)


def test_the_id_of_a_key_and_the_local_record_have_their_golden_bytes(view):
    assume_issued(view, view.barrier.keyring, 1)

    (key_id,) = read_bounds(view).until_ns
    assert key_id.hex() == "a6dc83430938b949dbecddee6ecb8217"
    assert ENDED_KEY.hex() == "9ce0f98cb4d141b9360f1dfc9f7e02a8e264b71f6e890f1b758e95bd10a5676d"


def test_an_earlier_key_validates_until_its_bound_and_nothing_without_one():
    view = bounded(bare_view(1, 2, 3), 3, {2: 5000, 3: 6000})

    assert accepted(view) == [0, 5000, 2**64 - 1]
    assert [earlier_until_ns(view, active) for active in (1, 2, 3)] == [0, 0, 5000]


def test_an_unknown_key_term_validates_nothing(view):
    assert [accepted_until_ns(view, term) for term in (0, 2)] == [0, 0]


def test_a_bound_does_not_count_for_another_key_with_the_same_term():
    view = bounded(bare_view(1, 2), 2, {1: 5000})

    view.barrier = Barrier(Keyring(2, keyring_of(2).terms | {1: DataKey(key_from(9), 100)}, NAME_KEY))

    assert accepted_until_ns(view, 1) == 0


def test_the_keys_of_an_older_release_have_no_bounds():
    view = bare_view(1, 2)

    note_issued(view, 0, SECOND)
    close_earlier_terms(view, keyring_of(2))

    assert (accepted(view), read_bounds(view), has_all_bounds(view)) == ([UNBOUNDED_NS] * 2, Bounds(0, {}), False)


def test_a_new_cluster_has_issued_nothing(view):
    start_bounds(view)

    assert (read_bounds(view), has_all_bounds(view)) == (Bounds(1, {}), True)


def test_a_revocation_ends_all_earlier_keys_and_those_of_imports():
    view = bounded(bare_view(1, 2, 3), 2, {1: 5000})
    view.area(AREA_TOKENS).put(IMPORTED, b"keys")

    revoke_batch_tokens(view, 3)

    assert accepted(view) == [0, 0, UNBOUNDED_NS]
    assert [view.area(AREA_TOKENS).get(name) for name in (IMPORTED, "oldest-batch-term")] == [None, b"\0\0\0\3"]


def test_all_namespaces_share_the_bounds_and_revocations():
    view = bounded(bare_view(1, 2, 3), 3, {1: 5000, 2: 6000})
    child = view.within(Namespace("abcde", "uuid", "team/", ("",)))

    revoke_batch_tokens(child, 2)
    note_issued(child, 0, SECOND)

    assert accepted(view) == accepted(child) == [0, 6000, UNBOUNDED_NS]
    assert id_of(3) in read_bounds(view).until_ns


def test_a_key_that_has_ended_here_validates_nothing_although_the_state_allows_it():
    view = bare_view(1, 2, 3)

    store_fixed(view, ENDED_KEY, Ended((id_of(9), id_of(2))))

    assert accepted(view) == [UNBOUNDED_NS, 0, UNBOUNDED_NS]


@pytest.mark.parametrize(("granted_ns", "seconds"), [(UNBOUNDED_NS, 94), (300, 98), (220, 100), (100, 100)])
def test_pauses_between_the_replacement_of_a_key_and_the_grant_shorten_its_bound(granted_ns, seconds):
    view = bounded(bare_view(1, 2, 3), 3, {1: 100 * SECOND})

    for at_ns, length in ((150, 1), (250, 2), (350, 4)):
        pause(view, at_ns, length)

    assert accepted_until_ns(view, 1, granted_ns) == seconds * SECOND


@pytest.mark.parametrize(("until_ns", "after_ns"), [(NOW_NS + 1, 0), (NOW_NS, NOW_NS)])
def test_a_long_pause_ends_a_bound_unless_it_has_passed(until_ns, after_ns):
    view = bounded(bare_view(1, 2), 2, {1: until_ns})

    pause(view, NOW_NS, 60)

    assert accepted_until_ns(view, 1) == after_ns


def test_a_token_cannot_claim_to_be_younger_than_the_replacement_of_its_key():
    view = bare_view(1, 2, 3)

    assert [cautious_created_ns(view, 1, claimed) for claimed in (150, 200, 201, 900)] == [150, 200, 199, 199]
    assert cautious_created_ns(view, 3, 900) == 900


@pytest.mark.parametrize(
    ("mode", "received_ns", "created_ns"),
    [(Mode.SECONDARY, 400, 400), (Mode.SECONDARY, 600, 500), (Mode.SECONDARY, None, 500), (Mode.PRIMARY, 400, 500)],
)
def test_on_a_secondary_no_token_is_younger_than_the_last_entry(view, mode, received_ns, created_ns):
    store_role(view, Role(mode))
    store_fixed(view, RECEIVED_TIME_KEY, received_ns)

    assert cautious_created_ns(view, 1, 500) == created_ns


@pytest.mark.parametrize(
    ("expires_ns", "until_ns"),
    [(1100 * SECOND, 1200 * SECOND), (130 * SECOND, 140 * SECOND), (1, 10 * SECOND + 1), (0, 2**64 - 2)],
)
def test_a_bound_exceeds_the_expiry_by_a_tenth_of_the_lifetime_or_ten_seconds(expires_ns, until_ns):
    view = bounded(bare_view(1, 2), 3, {1: 7})  # A rotation to term 3 is being committed.

    note_issued(view, 100 * SECOND, expires_ns)

    assert read_bounds(view) == bounds(3, {1: 7, 2: until_ns})


@pytest.mark.parametrize(("expires", "until"), [(5, 50), (50, 50), (51, 61)])
def test_only_a_token_beyond_the_bound_raises_it(view, expires, until):
    note_issued(bounded(view, 1, {1: 50 * SECOND}), 0, expires * SECOND)

    assert read_bounds(view) == bounds(1, {1: until * SECOND})


@pytest.mark.parametrize(("terms", "open_term"), [((1, 2), 2), ((1, 5), 5), ((1, 2, 3), 1)])
def test_a_new_term_applies_the_bounds_unless_an_older_release_has_rotated(view, terms, open_term):
    close_earlier_terms(bounded(view, 1, {1: 7}), keyring_of(*terms))

    assert read_bounds(view) == bounds(open_term, {1: 7})


@pytest.mark.parametrize(("until_ns", "after"), [(50, {2: 50, 3: 90, 4: 50}), (0, {2: 20, 3: 90, 4: 0})])
def test_an_estimate_raises_only_the_bounds_that_are_unknown(view, until_ns, after):
    assume_issued(bounded(view, 2, {1: 10, 2: 20, 3: 90}), keyring_of(1, 2, 3, 4), until_ns)

    assert read_bounds(view) == bounds(4, {1: 10, **after})


@pytest.mark.parametrize(("live_open_term", "open_term"), [(4, 5), (2, 2)])
def test_a_restore_takes_the_backups_bounds_only_for_unknown_keys(live_open_term, open_term):
    live = bounded(bare_view(1, 2, 4), live_open_term, {1: 10, 4: 40})
    restored = bounded(bare_view(1, 2, 3, 5), 3, {1: 91, 2: 92, 3: 93})

    keep_in_restore(live, restored)

    assert read_bounds(restored) == bounds(open_term, {1: 10, 3: 93, 4: 40})


def test_a_restore_over_an_older_release_applies_the_backups_bounds(view):
    restored = bounded(bare_view(1, 2), 1, {1: 91})

    keep_in_restore(view, restored)

    assert read_bounds(restored) == bounds(2, {1: 91})


def test_a_restore_undoes_no_revocation_even_for_keys_of_another_history():
    live, restored = bounded(bare_view(1, 2), 2, {1: 5000}), bounded(bare_view(1, 3, 4), 3, {1: 5000, 3: 5000})
    revoke_batch_tokens(live, 2)

    keep_in_restore(live, restored)

    assert accepted(restored) == [0, 0, UNBOUNDED_NS]


@pytest.mark.parametrize(("saved", "lowest"), [(1, 2), (3, 3)])
def test_a_restore_revokes_up_to_the_live_full_epoch_without_reading_a_record(saved, lowest):
    restored = bare_view(1, 2, 3, 4)
    revoke_batch_tokens(restored, saved)

    keep_in_restore(bare_view(1, 2, epochs=[full_epoch_at(2)]), restored)

    assert term_min(restored) == lowest


@pytest.mark.parametrize(
    ("current", "saved", "after"),
    [(None, b"saved", None), (b"live", b"saved", b"live"), (b"live", None, None), (b"same", b"same", b"same")],
)
def test_a_restore_brings_back_no_imported_key_that_was_deleted(view, current, saved, after):
    restored = bare_view(1, 2)
    for state, imported in ((view, current), (restored, saved)):
        if imported:
            state.area(AREA_TOKENS).put(IMPORTED, imported)

    keep_in_restore(view, restored)

    assert restored.area(AREA_TOKENS).get(IMPORTED) == after


@pytest.mark.parametrize("earlier", [None, Ended((id_of(9),), 0)])
def test_nothing_more_has_ended_without_a_revocation(view, earlier):
    store_fixed(view, ENDED_KEY, earlier)

    assert ended_so_far(view) == earlier


@pytest.mark.parametrize(("earlier_ns", "imports_ns"), [(50, 300), (900, 900)])
def test_the_revocations_of_a_state_add_to_those_that_were_discarded(earlier_ns, imports_ns):
    view = bare_view(1, 2, 3, 4)
    store_fixed(view, ENDED_KEY, Ended((id_of(9),), earlier_ns))

    revoke_batch_tokens(view, 3)

    assert ended_so_far(view) == Ended(tuple(sorted(map(id_of, (1, 2, 9)))), imports_ns)
