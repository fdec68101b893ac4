"""conclave/sdk/fields/cron.py names the times that crontab(5) means."""

import datetime as dt

import pytest

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.cron import next_ns, parse_schedule

TUESDAY = dt.datetime(2026, 12, 22, 10, 30, 20, tzinfo=dt.UTC)


@pytest.mark.parametrize(
    ("schedule", "expected"),
    [
        ("* * * * *", "2026-12-22 10:31"),
        ("*/20 * * * *", "2026-12-22 10:40"),
        ("0 3 * * *", "2026-12-23 03:00"),
        ("0 0 * * SAT", "2026-12-26 00:00"),
        ("0 0 * * 7", "2026-12-27 00:00"),
        ("5,35 9-11 * * *", "2026-12-22 10:35"),
        ("0 0 1 jan *", "2027-01-01 00:00"),
        ("0 0 29 2 *", "2028-02-29 00:00"),
        ("0 12 25 * MON", "2026-12-25 12:00"),
        ("0 12 */2 * MON", "2026-12-23 12:00"),
        ("0 12 ? * MON", "2026-12-28 12:00"),
        ("0 12 * * ,1,", "2026-12-28 12:00"),
        ("0 12 * * SUN-SUN", "2026-12-27 12:00"),
        ("CRON_TZ=Europe/Berlin 0 3 * * SAT", "2026-12-26 02:00"),
        ("TZ=Pacific/Auckland 45 23 * * TUE", "2026-12-22 10:45"),
        ("TZ=Pacific/Kiritimati 45 0 * * WED", "2026-12-22 10:45"),
        ("CRON_TZ=Europe/Berlin 0 3 1 7 *", "2027-07-01 01:00"),
        ("CRON_TZ=Europe/Berlin 30 2 28 3 *", "2027-03-28 01:30"),
        ("\ufeffTZ=Local 0 3 * * *\r\n", "2026-12-23 03:00"),
        ("10/30 10 * * *", "2026-12-22 10:40"),
    ],
)
def test_the_next_time_is_the_first_that_fits(schedule: str, expected: str) -> None:
    found = dt.datetime.fromtimestamp(next_ns(schedule, int(TUESDAY.timestamp()) * 10**9) // 10**9, dt.UTC)

    assert f"{found:%Y-%m-%d %H:%M}" == expected


@pytest.mark.parametrize(
    "schedule",
    ["", "* * * *", "60 * * * *", "* 24 * * *", "* * 0 * *", "5-1 * * * *", "*/0 * * * *", "x * * * *", "* " * 500],
)
def test_a_schedule_that_cannot_be_read_is_rejected(schedule: str) -> None:
    with pytest.raises(InvalidRequest, match="schedule"):
        parse_schedule(schedule)


@pytest.mark.parametrize("zone", ["No/Where", "../../etc/passwd", "/etc/passwd", "Europe", "zone.tab", "a\0"])
def test_an_unknown_zone_is_rejected(zone: str) -> None:
    with pytest.raises(InvalidRequest, match="time zone"):
        parse_schedule(f"CRON_TZ={zone} 0 3 * * *")


def test_a_day_that_never_comes_is_rejected() -> None:
    with pytest.raises(InvalidRequest, match="never matches"):
        next_ns("0 0 31 2 *", 0)


@pytest.mark.parametrize(
    ("word", "days"), [("1/2", {1, 3, 5}), ("FRI/1", {5, 6}), ("1-7/2", {0, 1, 3, 5}), ("7/2", {0})]
)
def test_an_open_step_ends_on_saturday(word: str, days: set[int]) -> None:
    assert parse_schedule(f"0 3 * * {word}").weekdays == days


@pytest.mark.parametrize(
    ("schedule", "hours"),
    [("0 1,23 * * *", 22), ("0 3 * * 1-5", 72), ("0 0 29 2 *", 1461 * 24), ("TZ=Europe/Berlin 0 3 * * *", 25)],
)
def test_the_longest_gap(schedule: str, hours: int) -> None:
    assert parse_schedule(schedule).longest_gap_seconds() == hours * 3600
