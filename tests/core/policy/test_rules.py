"""What a parsed policy tells about its rules."""

import pytest

from conclave.core.policy.rules import ZERO_EXPIRATION
from tests.core.policy.notation import compiled, outcome, policy_of


@pytest.mark.parametrize(
    "condition",
    [
        "allowed_parameters = { y = [] }",
        "denied_parameters = { x = [] }",
        'required_parameters = ["y"]',
        "min_wrapping_ttl = 1",
        "max_wrapping_ttl = 1",
        "approval",
    ],
)
def test_each_condition_holds_alone(condition):
    acl = compiled(f"read, create, update, patch on a with {condition}")

    assert "permitted" not in [outcome(acl, each, "a", {"x": 1}) for each in ("read", "create", "update", "patch")]


def test_a_policy_names_its_templates_and_control_groups():
    policy = policy_of("read on a with approval; read on {{identity.entity.id}}")

    assert policy.templates == ("{{identity.entity.id}}",)
    assert policy.control_groups == [policy.rules[0].control_group]


@pytest.mark.parametrize("granted", ["read", "deny"])
def test_a_zero_expiration_gets_one_warning(granted):
    assert policy_of("; ".join([f"{granted} on a with expiration = 0"] * 2)).warnings() == [ZERO_EXPIRATION]
    assert policy_of(f"{granted} on a with expiration = 1").warnings() == []
