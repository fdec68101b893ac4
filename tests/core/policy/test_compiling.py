"""Which rules count for a token at a time."""

import pytest
from msgspec import structs

from conclave.core.policy import compiling
from conclave.core.policy.acl import Acl
from tests.core.policy.notation import compiled, policy_of

SECOND = 10**9
TEMPLATED = "read on a/{{identity.entity.name}}; list on b"


@pytest.mark.parametrize("separator", ["; ", " | ", " with expiration = 99; "])
@pytest.mark.parametrize("count", [2, 3, 5])
def test_every_rule_for_a_path_is_merged(separator, count):
    capabilities = ["create", "delete", "list", "read", "update"][:count]

    assert compiled(separator.join(f"{each} on a/*" for each in capabilities)).capabilities("a/b") == capabilities


def test_a_policy_keeps_nothing_of_those_that_it_was_merged_with():
    shared = policy_of("read on a")
    Acl.compile([shared, policy_of("update on a; update on *")])

    assert Acl.compile([shared]).described() == ({"a": ["read"]}, {})


def test_a_new_policy_with_the_same_name_has_its_own_rules():
    policies = policy_of("read on a"), policy_of("deny on a")

    assert [Acl.compile([each]).capabilities("a") for each in policies] == [["read"], ["deny"]]


def test_fixed_rules_are_merged_once_for_all_tokens(monkeypatch):
    shared = policy_of("read on a; list on a")
    Acl.compile([shared])
    monkeypatch.delattr(compiling, "merged")

    assert Acl.compile([shared]).capabilities("a") == ["list", "read"]


def test_a_template_is_filled_in_for_each_token():
    shared = policy_of(TEMPLATED)
    Acl.compile([shared], lambda _: "a/ada")

    assert Acl.compile([shared], lambda _: "a/bob").described() == ({"a/bob": ["read"], "b": ["list"]}, {})


@pytest.mark.parametrize("fill", [None, lambda _: None])
def test_a_rule_whose_template_has_no_value_is_omitted(fill):
    assert compiled(TEMPLATED, fill=fill).described() == ({"b": ["list"]}, {})


@pytest.mark.parametrize("ahead_ns", [0, 7, -7])
def test_a_rule_expires_by_the_wall_clock(ahead_ns):
    end_ns = 5 * SECOND + ahead_ns

    before, after = (
        compiled("read on a with expiration = 5", now_ns=it, ahead_ns=ahead_ns) for it in (end_ns - 1, end_ns)
    )

    assert (before.capabilities("a"), before.expires_ns) == (["read"], end_ns)
    assert (after.capabilities("a"), after.expires_ns) == (["deny"], 0)


@pytest.mark.parametrize("end_ns", [1, 50])
def test_a_policy_expires_by_the_time_of_the_cluster(end_ns):
    policies = [structs.replace(policy_of("read on a"), expires_ns=end_ns), policy_of("list on a")]

    before, after = (Acl.compile(policies, now_ns=each, ahead_ns=7) for each in (end_ns - 1, end_ns))

    assert (before.capabilities("a"), before.expires_ns) == (["list", "read"], end_ns)
    assert (after.capabilities("a"), after.expires_ns) == (["list"], 0)


def test_rules_without_an_expiry_are_never_outdated():
    acl = compiled(TEMPLATED, now_ns=5, ahead_ns=7)

    assert not acl.is_outdated(0, 0)
    assert not acl.is_outdated(SECOND, 9)


def test_a_zero_expiration_restricts_but_does_not_grant():
    acl = compiled("read, list on *; read, update on a with expiration = 0", now_ns=SECOND)

    assert acl.capabilities("a") == ["read"]
