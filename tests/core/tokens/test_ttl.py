"""The TTL of a token: the precedence of settings at creation and at renewal."""

from typing import Any

import pytest

from conclave.core.tokens.ttl import Lifetime, lifetime, root_lifetime
from conclave.sdk.engine import MountInfo, TokenParameters
from conclave.sdk.errors import InvalidRequest

SECOND_NS = 10**9
DAY, HOUR, MINUTE = 86_400, 3600, 60


def mount(default: int = 32 * DAY, longest: int = 32 * DAY) -> MountInfo:
    return MountInfo("auth/up/", "auth_userpass_0", "uuid", {}, default, longest)


def new(where: MountInfo | None = None, **said: Any) -> Lifetime:
    return lifetime(TokenParameters(**said), where or mount(), created_ns=0, now_ns=0)


def renewed(age: int, where: MountInfo | None = None, increment: int = 0, **said: Any) -> Lifetime:
    now_ns = age * SECOND_NS
    parameters = TokenParameters(**said)
    return lifetime(parameters, where or mount(), created_ns=0, now_ns=now_ns, increment_seconds=increment)


@pytest.mark.parametrize(
    ("said", "where", "seconds"),
    [
        ({}, mount(default=HOUR), HOUR),
        ({"ttl_seconds": MINUTE}, mount(default=HOUR), MINUTE),
        ({"ttl_seconds": DAY}, mount(longest=HOUR), HOUR),
        ({"ttl_seconds": DAY, "max_ttl_seconds": HOUR}, mount(), HOUR),
        ({"ttl_seconds": DAY, "explicit_max_ttl_seconds": HOUR}, mount(), HOUR),
        ({"period_seconds": HOUR, "ttl_seconds": DAY}, mount(), HOUR),
        ({"period_seconds": DAY}, mount(longest=HOUR), HOUR),
        ({"period_seconds": DAY, "max_ttl_seconds": HOUR}, mount(), HOUR),
    ],
)
def test_a_new_token_gets_the_least_of_what_is_said(said: dict[str, Any], where: MountInfo, seconds: int) -> None:
    made = new(where, **said)

    assert (made.ttl_seconds, made.expires_ns) == (seconds, seconds * SECOND_NS)


def test_a_token_that_gets_less_than_it_could_expect_is_warned_of() -> None:
    assert new(ttl_seconds=DAY, max_ttl_seconds=HOUR).warnings == (
        'TTL of "24h" exceeded the effective max_ttl of "1h"; TTL value is capped accordingly',
    )
    assert new(mount(longest=HOUR), period_seconds=DAY).warnings == (
        'period of "24h" exceeded the effective max_ttl of "1h"; period value is capped accordingly',
    )


def test_a_renewal_gives_what_is_asked_for_up_to_the_longest_life() -> None:
    assert renewed(10 * MINUTE, increment=HOUR, max_ttl_seconds=2 * HOUR).ttl_seconds == HOUR
    assert renewed(90 * MINUTE, increment=HOUR, max_ttl_seconds=2 * HOUR).expires_ns == 2 * HOUR * SECOND_NS


def test_a_period_goes_on_for_ever_unless_there_is_an_explicit_maximum() -> None:
    assert renewed(1000 * DAY, period_seconds=HOUR, max_ttl_seconds=2 * HOUR).ttl_seconds == HOUR
    assert renewed(DAY - MINUTE, period_seconds=HOUR, explicit_max_ttl_seconds=DAY).ttl_seconds == MINUTE


@pytest.mark.parametrize(
    "said", [{"max_ttl_seconds": HOUR}, {"period_seconds": MINUTE, "explicit_max_ttl_seconds": HOUR}]
)
def test_what_is_as_old_as_it_can_become_is_rejected_and_left_as_it_is(said: dict[str, Any]) -> None:
    with pytest.raises(InvalidRequest, match="past the max TTL, cannot renew"):
        renewed(HOUR, **said)


def test_no_life_goes_beyond_its_maximum_by_a_part_of_a_second() -> None:
    said = TokenParameters(ttl_seconds=HOUR, max_ttl_seconds=HOUR)

    left = lifetime(said, mount(), created_ns=0, now_ns=SECOND_NS // 2)

    assert left.expires_ns == HOUR * SECOND_NS


def test_only_a_root_token_without_an_end_makes_another_without_one() -> None:
    assert root_lifetime(TokenParameters(), mount(), now_ns=0, has_expiring_parent=False) == Lifetime(0, 0)
    with pytest.raises(InvalidRequest, match="expiring root tokens cannot create non-expiring root tokens"):
        root_lifetime(TokenParameters(), mount(), now_ns=0, has_expiring_parent=True)
    assert root_lifetime(TokenParameters(ttl_seconds=5), mount(), now_ns=0, has_expiring_parent=True).ttl_seconds == 5


@pytest.mark.parametrize(("increment", "ttl", "is_cut"), [(0, 5, False), (30, 30, False), (31, 30, True)])
def test_only_a_renewal_beyond_the_maximum_age_is_cut(increment, ttl, is_cut):
    said = TokenParameters(ttl_seconds=5, max_ttl_seconds=40, explicit_max_ttl_seconds=50)

    found = lifetime(said, mount(), created_ns=100 * SECOND_NS, now_ns=110 * SECOND_NS, increment_seconds=increment)

    assert (found.ttl_seconds, found.expires_ns) == (ttl, (110 + ttl) * SECOND_NS)
    assert (found.is_at_maximum, bool(found.warnings)) == (is_cut, is_cut)


def test_a_token_can_be_renewed_in_its_last_second():
    assert renewed(HOUR - 1, max_ttl_seconds=HOUR).ttl_seconds == 1


def test_an_increment_does_not_extend_a_period():
    assert renewed(10, increment=HOUR, period_seconds=60) == Lifetime(60, 70 * SECOND_NS, (), is_at_maximum=False)


@pytest.mark.parametrize("field", ["max_ttl_seconds", "explicit_max_ttl_seconds"])
def test_no_other_maximum_raises_that_of_the_mount(field):
    assert new(mount(longest=HOUR), **{field: DAY}).ttl_seconds == HOUR


@pytest.mark.parametrize(
    ("field", "ttl"), [("ttl_seconds", HOUR), ("period_seconds", HOUR), ("explicit_max_ttl_seconds", DAY)]
)
def test_a_root_token_expires_by_any_of_its_settings(field, ttl):
    found = root_lifetime(TokenParameters(**{field: DAY}), mount(longest=HOUR), now_ns=7, has_expiring_parent=True)

    assert (found.ttl_seconds, found.expires_ns) == (ttl, 7 + ttl * SECOND_NS)


def test_a_root_token_without_settings_never_expires():
    assert root_lifetime(TokenParameters(), mount(), now_ns=7, has_expiring_parent=False).expires_ns == 0
