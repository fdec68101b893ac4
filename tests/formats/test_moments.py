"""Past times as people type them."""

import pytest

from conclave.formats.timestamps import parse_moment, parse_rfc3339, rfc3339

NOW_NS = parse_rfc3339("2027-03-15T12:00:00Z")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("10 minutes ago", "15T11:50:00"),
        (" An  hour AGO\n", "15T11:00:00"),
        ("1h30m ago", "15T10:30:00"),
        ("1 day 1.5 hours ago", "14T10:30:00"),
        ("2 weeks ago", "01T12:00:00"),
        ("2027-03-01 15:30:00.000000001+01:00", "01T14:30:00.000000001"),
    ],
)
def test_a_time_is_relative_or_has_a_zone(text, expected):
    assert rfc3339(parse_moment(text, NOW_NS)) == f"2027-03-{expected}Z"


@pytest.mark.parametrize(
    "text",
    [
        *("", "ago", "10 ago", "10m", "-5m ago", "1 month ago", "1,5 hours ago", "1 0m ago", "9999 weeks ago"),
        *("2027-03-01", "2027-03-01T14:30:00", "2027-13-01T14:30:00Z", "1s" * 60 + " ago"),
    ],
)
def test_an_unclear_time_is_rejected_with_examples(text):
    with pytest.raises(ValueError, match="10 minutes ago"):
        parse_moment(text, NOW_NS)
