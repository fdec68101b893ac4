"""A survey offers exactly the dates that can be fetched."""

import asyncio
import copy
from random import Random

import pytest

from conclave.storage.archive import survey as surveying
from conclave.storage.archive.directory import DirectoryStore
from conclave.storage.archive.offline import Unusable, list_times
from conclave.storage.archive.survey import Survey
from conclave.storage.archive.times import Times
from conclave.storage.errors import Corrupt, NotArchived, StorageError
from tests.storage.archive.histories import SECOND, START, History


def three_periods(segments=4, store=None):
    """By default, they begin with the segments 1, 6 and 11, and take 8 seconds each."""
    history = History(store).grow(segments)
    for _ in range(2):
        history.sync(base=history.save())
        history.grow(segments)
    return history


def seconds_of(survey):
    asyncio.run(survey.list_segments())
    ranges = Times(asyncio.run(survey.find_periods())).ranges
    return [((since_ns - START) // SECOND, (until_ns - START) // SECOND) for since_ns, until_ns in ranges]


def can_fetch(history, seconds):
    try:
        return bool(history.fetch(START + seconds * SECOND))
    except Corrupt, NotArchived:
        return False


def damage(objects, name, kind):
    content = objects.pop(name)
    objects.update({"lost": {}, "cut": {name: content[:-1]}, "overwritten": {name: content[::-1]}}[kind])


def base_name(history, index):
    return list(asyncio.run(history.archive.bases()))[index]


@pytest.mark.parametrize("kind", ["lost", "cut", "overwritten"])
@pytest.mark.parametrize(
    ("number", "expected"),
    [(1, [(8, 24)]), (3, [(0, 2), (8, 24)]), (6, [(0, 8), (16, 24)]), (13, [(0, 18)]), (15, [(0, 22)])],
)
def test_a_bad_segment_costs_the_dates_up_to_the_next_base(number, kind, expected):
    history = three_periods()
    running = Survey(history.archive)
    assert seconds_of(running) == [(0, 24)]

    damage(history.store.objects, history.archive.segment_name(number), kind)

    assert seconds_of(running) == seconds_of(Survey(history.archive)) == expected


@pytest.mark.parametrize("kind", ["lost", "cut", "overwritten"])
def test_a_bad_base_costs_its_period_until_it_returns(kind):
    history = three_periods()
    running, before = Survey(history.archive), dict(history.store.objects)
    seconds_of(running)

    damage(history.store.objects, base_name(history, 1), kind)

    assert seconds_of(running) == seconds_of(Survey(history.archive)) == [(0, 8), (16, 24)]
    assert [can_fetch(history, seconds) for seconds in (8, 9, 16)] == [True, False, True]
    history.store.objects.update(before)
    assert seconds_of(running) == [(0, 24)]


@pytest.mark.parametrize("seed", range(30))
def test_old_objects_over_numbers_that_were_used_again_are_noticed(seed):
    random, history = Random(seed), History(seed=seed).wander(15)
    objects, running = history.store.objects, Survey(history.archive)
    kept, lost = set(objects), copy.copy(history)
    lost.entries = []
    lost.wander(20)
    old = {name: objects.pop(name) for name in sorted(set(objects) - kept)}
    history.date_ns = lost.date_ns
    random.choice([history.reset, history.write])()
    history.wander(random.choice([5, 40]))
    seconds_of(running)

    objects.update({name: content for name, content in old.items() if seed % 2 or random.random() < 0.5})

    ranges, dates = seconds_of(running), range((history.date_ns - START) // SECOND + 1)
    assert seconds_of(Survey(history.archive)) == ranges
    assert [it for it in dates if can_fetch(history, it)] == [
        it for it in dates if any(a <= it <= b for a, b in ranges)
    ]


def test_verified_periods_are_not_read_and_others_only_once():
    history = three_periods(40)
    survey = Survey(history.archive)

    seconds_of(survey)
    reads = history.store.reads
    seconds_of(survey)

    assert history.store.reads == reads < 50


def test_a_pass_is_bounded_and_the_next_ones_continue_it(monkeypatch):
    monkeypatch.setattr(surveying, "READS_MAX", 10)
    history = History().grow(40)
    damage(history.store.objects, history.archive.segment_name(3), "overwritten")
    survey = Survey(history.archive)

    seconds_of(survey)

    assert (history.store.reads < 20, survey.is_finished) == (True, False)
    assert [seconds_of(survey) for _ in range(3)][-1] == [(0, 2)]


def test_a_download_that_meets_silent_damage_names_the_nearest_times():
    history = three_periods(25)
    damage(history.store.objects.data, history.archive.segment_name(3), "overwritten")

    with pytest.raises(Corrupt, match=r"segment 3 is damaged.* nearest times are \S+00:02Z and \S+00:50Z"):
        history.fetch(START + 49 * SECOND)


def test_the_end_is_not_fetched_across_a_hole_and_the_error_names_the_newest_time():
    history = three_periods()
    damage(history.store.objects, history.archive.segment_name(13), "lost")

    with pytest.raises(Corrupt, match=r"segment 13 is missing.* newest time is \S+00:18Z"):
        history.fetch()


def test_the_times_are_listed_without_a_server(tmp_path):
    history = three_periods(store=DirectoryStore(tmp_path))
    (tmp_path / history.archive.segment_name(3)).unlink()

    times = list_times(tmp_path.as_uri(), file_prefix="", open_bucket=pytest.fail, warn=pytest.fail)

    assert times.gaps == [(START + 2 * SECOND, START + 8 * SECOND)]
    with pytest.raises(Unusable, match="cannot restore any time"):
        list_times(tmp_path.as_uri(), file_prefix="other", open_bucket=pytest.fail, warn=pytest.fail)


@pytest.mark.parametrize("numbers", [[], [7], range(6, 11)], ids=["the base", "a segment", "all segments"])
def test_a_cold_period_is_left_out_with_a_warning_until_it_is_restored(numbers):
    history, warnings = three_periods(), []
    running, names = Survey(history.archive), [*map(history.archive.segment_name, numbers)] or [base_name(history, 1)]
    seconds_of(running)

    history.store.move(names)

    assert seconds_of(running) == seconds_of(Survey(history.archive)) == [(0, 8), (16, 24)]
    times = list_times("s3://a", file_prefix="", open_bucket=lambda *_: history.store, warn=warnings.append)
    assert (len(times.gaps), warnings) == (1, [surveying.COLD])
    assert all(can_fetch(history, seconds) for seconds in (0, 3, 8, 16, 24))
    with pytest.raises(StorageError, match="cold storage"):
        history.fetch(START + 13 * SECOND)
    history.store.move(names, is_cold=False)
    assert (seconds_of(running), running.warnings) == ([(0, 24)], [])


def test_a_survey_that_has_not_read_enough_says_so(monkeypatch):
    monkeypatch.setattr(surveying, "READS_MAX", 1)

    assert asyncio.run(History().grow(80).archive.survey()).warnings == [surveying.UNCHECKED]
