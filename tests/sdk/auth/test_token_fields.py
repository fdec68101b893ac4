"""The `token_*` fields of roles and users: what is rejected, what is shown, and what data of earlier versions means."""

from typing import Any

import pytest

from conclave.sdk.auth.token_fields import POLICIES_MAX, TokenFields, describe, merged
from conclave.sdk.engine import TokenParameters
from conclave.sdk.errors import InvalidRequest

NEW = TokenParameters()


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"token_type": "default-service"}, "invalid 'token_type' value \"default-service\""),
        ({"token_type": "batch", "token_period": 60}, "set to generate periodic tokens"),
        ({"token_type": "batch", "token_num_uses": 1}, "set to generate tokens with limited use count"),
        ({"token_ttl": 20, "token_max_ttl": 10}, "'token_ttl' cannot be greater than 'token_max_ttl'"),
        ({"token_num_uses": -1}, "'token_num_uses' cannot be negative"),
        ({"token_policies": ["root"]}, "a login cannot have the policy 'root'"),
        (
            {"token_strictly_bind_ip": True, "token_bound_cidrs": ["10.0.0.0/8"]},
            "'token_strictly_bind_ip' conflicts with 'token_bound_cidrs'; set only one",
        ),
        ({"token_policies": [str(n) for n in range(POLICIES_MAX + 1)]}, f"has at most {POLICIES_MAX} policies"),
    ],
)
def test_fields_that_make_no_sense_are_rejected(fields: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidRequest) as rejected:
        merged(NEW, TokenFields(**fields))

    assert message in rejected.value.messages[0]


@pytest.mark.parametrize("token_type", ["", "default", "service", "batch"])
def test_each_type_that_is_shown_can_be_written_back(token_type: str) -> None:
    shown = describe(merged(NEW, TokenFields(token_type=token_type)))["token_type"]

    assert shown == (token_type or "default")
    assert describe(merged(NEW, TokenFields(token_type=shown)))["token_type"] == shown


def test_a_type_that_only_earlier_versions_took_does_not_keep_a_role_from_being_changed() -> None:
    kept = TokenParameters(type="default-service")

    assert merged(kept, TokenFields(token_ttl=60)).ttl_seconds == 60
    assert describe(kept)["token_type"] == "service"


def test_the_last_name_that_a_field_was_written_by_decides_whether_the_older_one_is_shown() -> None:
    old = merged(NEW, TokenFields(ttl=60, bound_cidrs=["10.0.0.1/32"]))
    assert {name: describe(old)[name] for name in ("ttl", "bound_cidrs")} == {"ttl": 60, "bound_cidrs": ["10.0.0.1"]}

    changed = merged(old, TokenFields(token_ttl=30))

    assert "ttl" not in describe(changed)
    assert "bound_cidrs" in describe(changed)


def test_a_policy_that_is_named_twice_counts_once() -> None:
    assert merged(NEW, TokenFields(token_policies=["B", " a", "b", ""])).policies == ["b", "a"]


def test_alias_metadata_stays_until_it_is_replaced() -> None:
    first = merged(NEW, TokenFields(alias_metadata={"team": "a"}))

    assert describe(merged(first, TokenFields(token_ttl=60)))["alias_metadata"] == {"team": "a"}
    assert describe(merged(first, TokenFields(alias_metadata={})))["alias_metadata"] == {}


def test_alias_metadata_that_no_alias_can_have_is_rejected_before_any_login() -> None:
    with pytest.raises(InvalidRequest, match="metadata has at most"):
        merged(NEW, TokenFields(alias_metadata={"team": "a" * 70_000}))
