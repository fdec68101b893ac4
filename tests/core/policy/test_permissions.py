"""How the permissions of two rules combine."""

import pytest

from conclave.core.policy.permissions import common, granting, merged, permissions_of
from tests.core.policy.notation import policy_of

EVENTS = 'subscribe_event_types = ["kv*"]'


def rule(capabilities="read", conditions="", policy="p"):
    return permissions_of(policy_of(f"{capabilities} on a with  {conditions}").rules[0], policy)


def wrapping(shortest, longest):
    return rule("read", f"min_wrapping_ttl = {shortest}, max_wrapping_ttl = {longest}")


def lifetimes(permissions):
    return [each for each in (None, 1, 2, 3, 4, 5) if permissions.fits_wrapping(each)]


@pytest.mark.parametrize(
    ("one", "other", "of_merged", "of_both"),
    [
        ((0, 0), (0, 0), [None, 1, 2, 3, 4, 5], [None, 1, 2, 3, 4, 5]),
        ((2, 0), (0, 0), [2, 3, 4, 5], [2, 3, 4, 5]),
        ((0, 2), (0, 0), [1, 2], [1, 2]),
        ((2, 5), (3, 4), [2, 3, 4], [3, 4]),
    ],
)
@pytest.mark.parametrize("order", [1, -1])
def test_a_merge_takes_the_lower_limits_of_wrapping_and_a_guard_the_stricter(one, other, of_merged, of_both, order):
    one, other = [wrapping(*one), wrapping(*other)][::order]

    assert lifetimes(merged(one, other)) == of_merged
    assert lifetimes(one.restricted_by(other)) == lifetimes(common(one, other)) == of_both


@pytest.mark.parametrize("order", [1, -1])
def test_a_plain_rule_removes_no_condition(order):
    conditions = (
        'allowed_parameters = { a = [1] }, denied_parameters = { b = [2] }, required_parameters = ["C"], approval'
    )
    rules = [rule("read", conditions), rule("list")][::order]

    for both in (merged(*rules), common(*rules)):
        assert (both.allowed, both.denied, both.required) == ({"a": [1]}, {"b": [2]}, {"c"})
        assert both.control_group
        assert not both.is_plain


def test_a_merge_changes_neither_rule():
    one, other = (
        rule("read", "allowed_parameters = { a = [1] }"),
        rule("read", "allowed_parameters = { a = [2], b = [] }"),
    )

    assert merged(one, other).allowed == {"a": [1, 2], "b": []}
    assert (one.allowed, other.allowed) == ({"a": [1]}, {"a": [2], "b": []})


@pytest.mark.parametrize("conditions", ["", "approval"])
def test_each_capability_keeps_the_policies_that_grant_it(conditions):
    both = merged(rule("read, list", conditions, "a"), rule("read, update", "", "b"))

    assert {it: granting(both.sources, it) for it in both.capabilities} == {
        "read": {"a", "b"},
        "list": {"a"},
        "update": {"b"},
    }


@pytest.mark.parametrize("order", [1, -1])
def test_events_need_the_capability_and_a_type_and_no_denial(order):
    halves = [rule("subscribe"), rule("read", EVENTS)][::order]

    assert not any(each.has_events for each in halves)
    assert merged(*halves).has_events
    assert not merged(merged(*halves), rule("deny")).has_events


@pytest.mark.parametrize("order", [1, -1])
def test_a_guard_adds_its_approval_but_no_capability(order):
    one, other = [rule("read", "approval"), rule("list", "min_wrapping_ttl = 1")][::order]

    both = one.restricted_by(other)

    assert (both.capabilities, bool(both.control_group), both.is_plain) == (one.capabilities, True, False)


@pytest.mark.parametrize("order", [1, -1])
def test_two_rules_have_in_common_what_both_grant(order):
    both = common(*[rule("read, list", EVENTS), rule("read, update")][::order])

    assert (both.capabilities, both.event_types) == ({"read"}, set())
    assert common(*[merged(rule(), rule("deny")), rule()][::order]).is_denied
    assert not common(rule(), None).grants


@pytest.mark.parametrize(
    ("one", "other", "count"), [("a=[]", "b=[]", 1), ("a=[]", "a=[]", 5), ("", "a=[]", 5), ("a=[]", "", 5)]
)
def test_different_allowed_parameters_leave_only_operations_without_parameters(one, other, count):
    rules = [rule("list, create, read, update, patch", f"allowed_parameters = {{ {each} }}") for each in (one, other)]

    assert len(common(*rules).capabilities) == count


def test_paths_with_the_same_plain_rules_share_their_permissions():
    assert rule() is rule()
    assert merged(rule(), rule("list")) is merged(rule("list"), rule())


def test_a_plain_rule_adds_no_limit_of_wrapping():
    assert lifetimes(merged(rule(policy="not yet cached"), wrapping(2, 4))) == [2, 3, 4]
