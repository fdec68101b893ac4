"""Finding and downloading the objects for a date."""

import asyncio
import contextlib

import pytest

from conclave.storage.archive.bundle import DOWNLOADS_MAX, download
from conclave.storage.archive.survey import READS_AT_ONCE
from conclave.storage.errors import Corrupt, NotArchived
from tests.storage.archive.histories import SECOND, START, History, replayed


@pytest.fixture
def history():
    """Segments 1 to 5 have the first base and end at 8 seconds; 6 to 10 have the second."""
    history = History().grow(4)
    history.sync(base=history.save())
    return history.grow(4)


def test_a_search_reads_and_lists_few_segments():
    history = History().grow(120)
    history.sync(base=history.save())

    asyncio.run(history.archive.find(START + 77 * SECOND))

    assert max(history.store.reads - READS_AT_ONCE, history.store.listed) <= 10


@pytest.mark.parametrize("number", range(1, 11))
def test_a_missing_segment_costs_only_the_dates_that_need_it(history, number, tmp_path):
    history.grow(1)
    plans = {date_ns: asyncio.run(history.archive.find(date_ns)) for date_ns in history.states}
    del history.store.objects[history.archive.segment_name(number)]

    for date_ns, plan in plans.items():
        if number in plan.numbers and date_ns != START + 8 * SECOND:  # Both bases have that date.
            with pytest.raises(
                (Corrupt, NotArchived), match=f"segment {number} is missing" if number > 1 else "oldest"
            ):
                history.fetch(date_ns)
        else:
            assert replayed(history.fetch(date_ns), tmp_path) == history.states[date_ns]


@pytest.mark.parametrize("date_ns", [None, START + 16 * SECOND])
def test_a_damaged_last_segment_is_not_passed_over(history, date_ns):
    history.store.objects[history.archive.segment_name(10)] = b""

    with pytest.raises(Corrupt, match="segment 10 is damaged"):
        history.fetch(date_ns)


def test_a_gap_is_reported_with_its_ends(history):
    history.reset()

    with pytest.raises(NotArchived, match=r"gap .* 2027-01-15T08:00:16Z and 2027-01-15T08:00:17Z"):
        history.fetch(history.date_ns - 1)


def test_dates_are_found_on_both_sides_of_a_clock_that_was_set_back(history, tmp_path):
    history.date_ns = START + 2 * SECOND
    history.reset()

    for date_ns, state in history.grow(1).states.items():
        assert replayed(history.fetch(date_ns), tmp_path) == state


def test_retention_keeps_claims_and_moves_the_oldest_time(history):
    old, new = asyncio.run(history.archive.periods())

    del history.store.objects[old.base.name]
    asyncio.run(history.archive.delete_segments(before=new.base.first_segment, keep=new.last.claims))

    assert [n for n in range(11) if asyncio.run(history.archive.segment(n))] == [1, 6, 7, 8, 9, 10]
    assert asyncio.run(history.archive.periods()) == [new]
    with pytest.raises(NotArchived, match="oldest time, 2027-01-15T08:00:08Z"):
        history.fetch(START + SECOND)


@pytest.mark.parametrize("is_conditional", [True, False])
def test_a_taken_number_accepts_only_the_same_segment_again(history, is_conditional):
    assert asyncio.run(history.archive.append(history.head, is_conditional=is_conditional))
    assert not asyncio.run(history.archive.append(History(seed=1).head, is_conditional=is_conditional))


def test_downloads_run_ahead_by_a_fixed_number_and_end_with_the_reader():
    history = History().grow(2 * DOWNLOADS_MAX)

    async def read_one():
        async with contextlib.aclosing(download(history.archive, range(1, 2 * DOWNLOADS_MAX))) as segments:
            await anext(segments)
        return len(asyncio.all_tasks())

    assert (asyncio.run(read_one()), history.store.reads) == (1, DOWNLOADS_MAX)
