"""A write's reads are recorded, and hold until one of them would have another result."""

import pytest

from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.transaction import Transaction
from conclave.storage.state.writeset import Stage, WriteSet
from conclave.workers.ipc.read_set import AREAS_MAX, ReadSet, ReadSetCheck, WatchedOverlay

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


def premises_of(read, *, is_writing=True):
    overlay = filled(WatchedOverlay)
    overlay.read_set = ReadSet(overlay.applied_index)
    read(Transaction(overlay, uncommitted=is_writing))
    return overlay.read_set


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

    for changes, holds in ((harmless, True), (conflicting, False)):
        overlay = filled(Overlay)
        check = ReadSetCheck(overlay)
        assert check.holds(read_set)
        make(overlay, changes)
        assert check.holds(read_set) == holds


def test_a_missing_marker_is_no_premise():
    assert premises_of(lambda local: local.has_marker(LAST)) == ReadSet(1)


def test_a_reading_transaction_leaves_no_premises():
    def read(local):
        return local.get(PRESENT), local.keys(AREA), local.has_records(AREA), local.unsettled_keys(AREA)

    assert premises_of(read, is_writing=False) == ReadSet(1)


def test_a_cache_makes_its_area_a_premise_unless_it_is_the_busy_one():
    overlay = filled(WatchedOverlay)
    overlay.read_set, overlay.busy_area = ReadSet(1), OTHER

    assert (overlay.proposes_under(AREA), overlay.proposes_under(OTHER)) == (False, True)
    assert overlay.read_set.areas == {AREA}


def test_no_premise_outlasts_a_restore():
    overlay = filled(Overlay)

    apply(overlay, WriteSet(0, stage=Stage.BEGIN))
    apply(overlay, WriteSet(0, stage=Stage.SWAP))

    assert [ReadSetCheck(overlay).holds(ReadSet(index)) for index in (2, 3)] == [False, True]


def test_an_area_that_is_no_longer_watched_counts_as_just_changed():
    overlay = filled(Overlay)
    check = ReadSetCheck(overlay)
    assert check.holds(ReadSet(1, areas={AREA}))
    assert check.holds(ReadSet(1, areas={number.to_bytes(16) for number in range(AREAS_MAX)}))

    apply(overlay, put(OTHER * 2))

    assert [check.holds(ReadSet(index, areas={AREA})) for index in (1, 2)] == [False, True]
