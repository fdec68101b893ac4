"""The settings for a time to keep."""

import pytest

from conclave.formats.durations import parse_seconds
from conclave.formats.retention import RETAIN_MAX, format_days, schedule_for
from conclave.system.backup import archive_settings
from conclave.system.backup.schedule import expired


@pytest.mark.parametrize("keep", ["1s", "1h", "1h30m", "6d23h", "7d", "90d", "3650d"])
def test_the_time_is_kept_also_right_after_a_new_base(keep):
    seconds = parse_seconds(keep)
    interval, retain = schedule_for(seconds)
    ages = range(20_000 * interval, -1, -interval)

    assert seconds <= ages[len(expired(ages, retain))] < seconds + interval
    assert format_days(seconds) == keep


@pytest.mark.parametrize(("keep", "interval"), [(0, 0), (-1, 0), (10_000, 1), (10**10, 0)])
def test_an_impossible_time_is_rejected(keep, interval):
    with pytest.raises(ValueError, match=r"positive|at most"):
        schedule_for(keep, interval)


def test_the_limit_is_that_of_the_server():
    assert RETAIN_MAX == archive_settings.RETAIN_MAX
