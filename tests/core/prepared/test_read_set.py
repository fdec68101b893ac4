"""A write's reads are recorded, and hold until one of them would have another result."""

import pytest

from conclave.core.prepared.read_set import AREAS_MAX, ReadSet, ReadSetCheck, WatchedOverlay
from conclave.core.request.authorization import NeedsLeader
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.transaction import TAG_BYTES, Transaction
from conclave.storage.state.writeset import Stage, WriteSet

AREA, EMPTY, OTHER = b"a" * 16, b"e" * 16, b"o" * 16
FIRST, PRESENT, LAST = (AREA + bytes([number]) * 16 for number in range(3))


def put(key, value=b"new"):
    return WriteSet(0, [(key, value)])


def delete(key):
    return WriteSet(0, deletes=[key])


def apply(overlay, changes):
    overlay.apply(overlay.applied_index + 1, 1, changes.encode())


def propose(overlay, changes):
    overlay.propose(overlay.applied_index + 1, changes)


def filled(kind):
    overlay = kind(MemoryState())
    apply(overlay, put(PRESENT, b"old"))
    return overlay


def premises_of(read):
    watched = WatchedOverlay(filled(Overlay))
    read(Transaction(watched, uncommitted=True))
    return watched.read_set


def holds(check, read_set, earlier=None):
    batch = Transaction(check._overlay, uncommitted=True)
    if earlier is not None:
        batch.adopt(earlier.puts, earlier.deletes, [])
    return check.holds(read_set, batch)


def delete_the_last_record(local):
    local.delete(PRESENT)
    assert not local.has_records(AREA)


# A read, a change that keeps its result, and one that does not.
CASES = {
    "changed record": (lambda local: local.get(PRESENT), put(LAST), put(PRESENT)),
    "deleted record": (lambda local: local.get(PRESENT), delete(LAST), delete(PRESENT)),
    "absent record": (lambda local: local.get(LAST), delete(LAST), put(LAST)),
    "longer listing": (lambda local: local.keys(AREA), put(PRESENT), put(LAST)),
    "shorter listing": (lambda local: local.keys(AREA), put(PRESENT), delete(PRESENT)),
    "listing with a limit": (lambda local: local.keys(AREA, limit=1), put(LAST), put(FIRST)),
    "listing with a start": (lambda local: local.keys(AREA, PRESENT), put(FIRST), put(LAST)),
    "occupied directory": (lambda local: local.has_records(AREA), put(LAST), delete(PRESENT)),
    "empty directory": (lambda local: local.has_records(EMPTY), put(LAST), put(EMPTY * 2)),
    "emptied directory": (delete_the_last_record, put(PRESENT), put(LAST)),
    "marker": (lambda local: local.has_marker(PRESENT), put(PRESENT), delete(PRESENT)),
    "cached area": (lambda local: local.unsettled_keys(AREA), put(OTHER * 2), put(LAST)),
}


@pytest.mark.parametrize("make", [apply, propose])
@pytest.mark.parametrize(("read", "harmless", "conflicting"), CASES.values(), ids=CASES)
def test_only_a_change_of_its_result_breaks_a_premise(read, harmless, conflicting, make):
    read_set = premises_of(read)

    for changes, is_valid in ((harmless, True), (conflicting, False)):
        overlay = filled(Overlay)
        check = ReadSetCheck(overlay)
        assert holds(check, read_set)
        make(overlay, changes)
        assert holds(check, read_set) == is_valid


@pytest.mark.parametrize(("read", "_", "conflicting"), CASES.values(), ids=CASES)
def test_an_earlier_write_of_the_same_batch_breaks_a_premise(read, _, conflicting):
    check, read_set = ReadSetCheck(filled(Overlay)), premises_of(read)

    assert [holds(check, read_set, earlier) for earlier in (put(OTHER * 2), conflicting)] == [True, False]


def test_a_missing_marker_is_no_premise():
    assert premises_of(lambda local: local.has_marker(LAST)) == ReadSet(1)


def test_a_cache_makes_its_area_a_premise():
    overlay = WatchedOverlay(filled(Overlay))

    assert Transaction(overlay, uncommitted=True).version_of([AREA])
    assert overlay.read_set.areas == {AREA}


def test_no_premise_outlasts_a_restore():
    overlay = filled(Overlay)

    apply(overlay, WriteSet(0, stage=Stage.BEGIN))
    apply(overlay, WriteSet(0, stage=Stage.SWAP))

    assert [holds(ReadSetCheck(overlay), ReadSet(index)) for index in (2, 3)] == [False, True]


def test_an_area_that_is_no_longer_watched_counts_as_just_changed():
    overlay = filled(Overlay)
    check = ReadSetCheck(overlay)
    assert holds(check, ReadSet(1, areas={AREA}))
    assert holds(check, ReadSet(1, areas={number.to_bytes(16) for number in range(AREAS_MAX)}))

    apply(overlay, put(OTHER * 2))

    assert [holds(check, ReadSet(index, areas={AREA})) for index in (1, 2)] == [False, True]


def test_one_refused_check_is_enough_to_watch_all_its_areas():
    overlay = filled(Overlay)
    check = ReadSetCheck(overlay)
    areas = {number.to_bytes(16) for number in range(3)}
    assert not holds(check, ReadSet(0, areas=areas))

    apply(overlay, put(OTHER * 2))

    assert holds(check, ReadSet(1, areas=areas))


@pytest.mark.parametrize(("read", "_", "conflicting"), CASES.values(), ids=CASES)
@pytest.mark.parametrize("position", range(3))
def test_each_read_counts_among_others_of_its_kind(read, _, conflicting, position):
    def read_others(local, number):
        prefix = bytes([number]) * 16
        local.get(prefix * 2), local.keys(prefix), local.has_records(prefix), local.unsettled_keys(prefix)
        assert local.has_marker(OTHER + prefix)

    overlay = filled(Overlay)
    apply(overlay, WriteSet(0, [(OTHER + bytes([number]) * 16, b"marker") for number in range(3)]))
    watched, check = WatchedOverlay(overlay), ReadSetCheck(overlay)
    for number in range(3):
        local = Transaction(watched, uncommitted=True)
        read(local) if number == position else read_others(local, number)
    assert holds(check, watched.read_set)

    apply(overlay, conflicting)

    assert not holds(check, watched.read_set)


@pytest.mark.parametrize(("read", "_", "conflicting"), CASES.values(), ids=CASES)
def test_a_preparation_sees_no_proposal(read, _, conflicting):
    overlay = filled(Overlay)
    propose(overlay, conflicting)
    watched = WatchedOverlay(overlay)

    result = read(Transaction(watched, uncommitted=True))

    assert result == read(Transaction(filled(Overlay), uncommitted=True))
    assert watched.read_set == premises_of(read)


def test_a_record_is_known_by_its_whole_tag():
    overlay, tag = filled(Overlay), bytes(TAG_BYTES)
    apply(overlay, put(PRESENT, b"ciphertext" + tag))
    watched = WatchedOverlay(overlay)

    Transaction(watched, uncommitted=True).get(PRESENT)

    assert watched.read_set.tags == {PRESENT: tag}
    assert holds(ReadSetCheck(overlay), watched.read_set)


def test_a_caller_that_changes_its_listing_changes_no_premise():
    assert premises_of(lambda local: local.keys(AREA).clear()) == premises_of(lambda local: local.keys(AREA))


def test_reads_of_the_committed_state_are_no_premises():
    assert premises_of(lambda local: (local.is_committed(PRESENT), local.committed().keys(AREA))) == ReadSet(1)


def test_only_the_leader_reads_the_end_of_a_table():
    with pytest.raises(NeedsLeader):
        premises_of(lambda local: local.last_key(AREA))


@pytest.mark.parametrize("changed", [AREA, EMPTY])
def test_a_change_in_any_area_counts_even_if_it_precedes_the_first_check(changed):
    overlay = filled(Overlay)
    watching, late = ReadSetCheck(overlay), ReadSetCheck(overlay)
    assert holds(watching, ReadSet(1, areas={AREA, EMPTY}))

    apply(overlay, put(changed * 2))

    for check in (watching, late):
        assert [holds(check, ReadSet(index, areas={AREA, EMPTY})) for index in (1, 2)] == [False, True]


def test_a_forgotten_area_is_not_followed():
    overlay = filled(Overlay)
    check = ReadSetCheck(overlay)
    assert holds(check, ReadSet(1, areas={AREA, EMPTY}))

    check.forget()
    apply(overlay, WriteSet(0, [(LAST, b"new"), (EMPTY * 2, b"new")]))
    apply(overlay, put(OTHER * 2))

    assert [holds(check, ReadSet(2, areas={area})) for area in (AREA, EMPTY)] == [False, False]
