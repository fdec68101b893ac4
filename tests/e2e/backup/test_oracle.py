"""The oracle notices each kind of wrong restore."""

import pytest

from tests.e2e.backup.oracle import Change, Timeline, check


@pytest.fixture
def timelines():
    first, second = Timeline("old"), Timeline("old")
    first.changes.append(Change("new", 10, 11))
    second.changes.append(Change("new", 12, 13))
    return {"a": first, "b": second}


@pytest.mark.parametrize("state", ["old", "new"])
def test_a_request_in_flight_may_have_had_its_effect(timelines, state):
    assert check(timelines, {"a": state, "b": "old"}, 10.5, 10.5) == 10.5


@pytest.mark.parametrize(
    ("a", "b", "period", "message"),
    [
        ("old", "old", (11.1, 11.1), "a has the state of"),
        ("new", "new", (11.9, 11.9), "b has the state of"),
        ("other", "old", (9, 14), "no time at all"),
        ("old", "new", (9, 14), "an earlier one is missing"),
    ],
)
def test_a_state_that_did_not_exist_in_the_period_is_rejected(timelines, a, b, period, message):
    with pytest.raises(AssertionError, match=message):
        check(timelines, {"a": a, "b": b}, *period)
