"""Finding a date after the wall clock has jumped."""

import asyncio

import pytest

from conclave.storage.archive.segment import Position
from conclave.storage.archive.times import Times
from conclave.storage.errors import Corrupt, NotArchived
from tests.storage.archive.histories import SECOND, START, History, replayed

HOUR = 3600 * SECOND


class Jumping(History):
    """Its segments have the cluster's time, which ignores jumps."""

    wrong_ns = 0

    def sync(self, **more):
        super().sync(last=Position(self.index, 1, (self.date_ns - self.wrong_ns).to_bytes(8)), **more)

    def jump(self, by_ns):
        self.date_ns, self.wrong_ns = self.date_ns + by_ns, self.wrong_ns + by_ns
        if by_ns < 0:
            self.reset()
        return self.grow(2)

    def stop(self, length_ns):
        self.date_ns += length_ns
        return self.grow(1)


@pytest.fixture
def corrected():
    """The clock was two hours ahead from second 4 to 8. The archive ends at second 13."""
    return Jumping().grow(2).jump(2 * HOUR).jump(-2 * HOUR)


@pytest.mark.parametrize("seconds", [6, 14, 3600, 7206])
def test_a_date_that_only_a_corrected_clock_has_covered_is_refused(corrected, seconds):
    with pytest.raises(NotArchived, match=r"set back .* newest time is 2027-01-15T08:00:13Z"):
        corrected.fetch(START + seconds * SECOND)


@pytest.mark.parametrize("seconds", [0, 3, 4, 9, 13])
def test_the_dates_around_a_wrong_clock_give_their_states(corrected, seconds, tmp_path):
    date_ns = START + seconds * SECOND

    assert replayed(corrected.fetch(date_ns), tmp_path) == corrected.states[date_ns]


def test_the_listed_times_end_with_the_newest_period(corrected):
    assert Times(asyncio.run(corrected.archive.periods())).newest_ns == corrected.date_ns


def test_a_wrong_clock_does_not_fill_a_later_gap(corrected):
    corrected.date_ns += 3 * HOUR
    corrected.reset()

    with pytest.raises(NotArchived):
        corrected.fetch(START + HOUR)


def test_a_wrong_clock_does_not_replace_a_lost_base(corrected):
    del corrected.store.objects[corrected.head.header.base.name]

    with pytest.raises((Corrupt, NotArchived)):
        corrected.fetch(corrected.date_ns)


def test_a_start_with_a_clock_that_was_ahead_covers_no_later_date():
    history = Jumping().stop(2 * HOUR).jump(-2 * HOUR)

    with pytest.raises(NotArchived, match="set back"):
        history.fetch(history.date_ns + SECOND)


def test_the_correction_of_a_clock_that_was_behind_hides_no_date(tmp_path):
    history = Jumping().grow(3)
    states = dict(history.states)

    history.jump(-2 * HOUR).jump(2 * HOUR)

    assert {date_ns: replayed(history.fetch(date_ns), tmp_path) for date_ns in states} == states


def test_a_clock_that_was_behind_gives_no_state_to_dates_before_the_archive():
    history = Jumping().grow(3).jump(-2 * HOUR).jump(2 * HOUR)

    with pytest.raises(NotArchived):
        history.fetch(START - HOUR)


def test_a_date_in_a_pause_gives_the_state_before_it(tmp_path):
    history = Jumping().grow(2)
    state = history.state

    assert replayed(history.jump(2 * HOUR).fetch(START + HOUR), tmp_path) == state
