"""Digests of ranges against a dictionary, and the verdicts."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conclave.core.background.digests import RangeDigest, Verdict, verdict_on
from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.ranges import ALL_KEYS, KeyRange
from conclave.storage.state.writeset import WriteSet

KEYS = st.sampled_from([bytes([directory] * 16 + [name] * 16) for directory in range(3) for name in range(3)])
CHANGES = st.dictionaries(KEYS, st.none() | st.binary(max_size=2))


@given(st.lists(st.tuples(CHANGES, st.booleans()), max_size=8), KEYS, st.integers(1, 9))
def test_a_digest_depends_on_the_records_and_not_on_flushes(
    entries: list[tuple[dict[bytes, bytes | None], bool]], after: bytes, count_max: int
) -> None:
    overlay, keys, model = Overlay(MemoryState()), KeyRange(after, ALL_KEYS.last), dict[bytes, bytes | None]()
    followed, digests, job = RangeDigest(keys, 0, []), [0], None
    overlay.subscribe(None, followed.follow)

    for index, (changes, is_flushed) in enumerate(entries, 1):
        puts = [(key, value) for key, value in changes.items() if value is not None]
        overlay.apply(index, 1, WriteSet(0, puts, [key for key in changes if changes[key] is None]).encode())
        if is_flushed and job is not None:
            overlay.finish_flush(job)
        if is_flushed and (job := overlay.begin_flush()):
            job.run()
        model |= changes
        expected = sorted((key, value) for key, value in model.items() if value is not None and key > after)
        digests.append(RangeDigest(keys, index, expected).at(index))
        covered, records = overlay.read_range(keys, count_max, 1000)
        assert records == [pair for pair in expected if pair[0] <= covered.last]
        assert len(records) <= count_max
        assert not covered.is_empty

    assert [followed.at(index) for index in range(len(digests))] == digests


@pytest.mark.parametrize(
    ("differences", "silent_count", "verdict"),
    [
        ([], 2, Verdict.UNKNOWN),
        ([0], 1, Verdict.AGREES),
        ([0, 7], 0, Verdict.AGREES),
        ([0, 7], 2, Verdict.AGREES),
        ([7, 7], 0, Verdict.OUTVOTED),
        ([7, 7, 7], 1, Verdict.OUTVOTED),
        ([7], 0, Verdict.TIED),
        ([7], 1, Verdict.TIED),
        ([7, 8], 0, Verdict.TIED),
        ([7, 7], 2, Verdict.TIED),
        ([0, 7, 7], 1, Verdict.TIED),
    ],
)
def test_only_a_majority_of_all_outvotes_a_node(differences: list[int], silent_count: int, verdict: Verdict) -> None:
    assert verdict_on(differences, silent_count) is verdict
