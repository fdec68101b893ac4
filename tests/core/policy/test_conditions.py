"""A rule's conditions are never dropped: not when they are malformed, and not when rules are merged."""

from itertools import permutations

import pytest

from conclave.core.policy.acl import Acl
from conclave.core.policy.language import parse_policy
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest


def policy_with(condition):
    return parse_policy("p", f'path "a" {{ capabilities = ["update"]\n{condition} }}')


@pytest.mark.parametrize(
    ("condition", "message"),
    [
        ('denied_parameters = ["x"]', "must be a map of lists"),
        ('allowed_parameters = "x"', "must be a map of lists"),
        ('min_wrapping_ttl = ["1h"]', "must be a duration"),
        ("max_wrapping_ttl = -1", "must not be negative"),
        ('expiration = "tomorrow"', "invalid expiration time"),
        ("expiration = true", "invalid expiration time"),
    ],
)
def test_a_malformed_condition_rejects_the_policy(condition, message):
    with pytest.raises(InvalidRequest, match=message):
        policy_with(condition)


@pytest.mark.parametrize(
    ("kind", "lists", "permitted"),
    [
        ("denied", ['["one"]', '["*-admin"]'], ["db-admins"]),
        ("denied", ['["one"]', "[]"], []),
        ("allowed", ['["one"]', '["*-admin"]'], ["one", "db-admin"]),
        ("allowed", ['["one"]', "[]"], ["one", "db-admin", "db-admins"]),
    ],
)
def test_the_values_of_a_parameter_are_united_in_any_order_of_policies(kind, lists, permitted):
    for order in permutations(lists):
        acl = Acl.compile([policy_with(f'{kind}_parameters = {{ "x" = {values} }}') for values in order])

        for value in ("one", "db-admin", "db-admins"):
            assert bool(acl.check("a", Operation.UPDATE, parameters={"x": value}.copy)) is (value in permitted)
