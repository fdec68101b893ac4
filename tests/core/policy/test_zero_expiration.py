"""Rules whose expiration is 0 or before 1970. Release 0.2.0 applied them, and 0.3.0 ignored them."""

import random

import msgspec
import pytest

from conclave.core.policy.acl import Acl
from conclave.core.policy.language import pack_rules, parse_policy
from conclave.core.policy.rules import ZERO_EXPIRATION
from conclave.core.policy.store import StoredPolicy
from conclave.sdk.engine import Operation
from tests.clients import client, rejection

NOW_NS = 1_800_000_000 * 10**9
WIDE = 'path "secret/*" { capabilities = ["read", "update"] }\n'
ENDS = ["0", '"0001-01-01T00:00:00Z"', '"1969-12-31T23:59:59Z"']


def with_narrow(body, end="0"):
    return f'{WIDE}path "secret/data/prod" {{ {body}, expiration = {end} }}'


def stored_by(release, text):
    """Return the record that a release has written."""
    if release == "0.2.0":
        return StoredPolicy("p", text, 1, 1)
    rules = (
        msgspec.structs.replace(each, expires_ns=min(each.expires_ns, 1)) for each in parse_policy("p", text).rules
    )
    return StoredPolicy("p", text, 1, 1, packed_rules=pack_rules(text, tuple(rules)))


@pytest.mark.parametrize("release", ["0.2.0", "0.3.0"])
@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize(
    "body",
    [
        'capabilities = ["deny"]',
        "capabilities = []",
        'capabilities = ["update"]',
        'capabilities = ["read"], required_parameters = ["version"]',
        'capabilities = ["read"], min_wrapping_ttl = 60',
    ],
)
def test_a_stored_restriction_keeps_shadowing_a_wider_rule(release, end, body):
    stored = stored_by(release, with_narrow(body, end))

    acl = Acl.compile([stored.parsed], now_ns=NOW_NS)

    assert not acl.check("secret/data/prod", Operation.READ, parameters=dict)
    assert not acl.below("secret/").check("data/prod", Operation.READ, parameters=dict)
    assert acl.check("secret/data/test", Operation.READ, parameters=dict)


def test_the_rule_does_not_lift_a_wider_denial_that_has_the_same_expiration():
    text = with_narrow('capabilities = ["read"]') + 'path "secret/data/*" { capabilities = ["deny"], expiration = 0 }'

    assert Acl.compile([parse_policy("p", text)], now_ns=NOW_NS).capabilities("secret/data/prod") == ["deny"]


def test_the_rule_grants_only_what_is_granted_without_it():
    acl = Acl.compile([parse_policy("p", with_narrow('capabilities = ["read", "delete"]'))], now_ns=NOW_NS)

    assert acl.capabilities("secret/data/prod") == acl.described()[0]["secret/data/prod"] == ["read"]


@pytest.mark.parametrize("seed", range(40))
def test_no_request_is_permitted_that_either_release_denied(seed):
    choose = random.Random(seed).choice
    paths = ["a/*", "a/b", "a/+", "a/b/*", "+/b", "*"]
    granted = ['"read"', '"read", "update"', '"update"', '"deny"', ""]
    conditions = ["", "", "allowed_parameters = { x = [] }", 'allowed_parameters = { y = [], "*" = [] }']
    conditions += ["denied_parameters = { x = [] }", "min_wrapping_ttl = 10", "min_wrapping_ttl = 100"]
    rules = [
        (f'path "{choose(paths)}" {{ capabilities = [{choose(granted)}] {choose(conditions)}', choose([True, False]))
        for _ in range(5)
    ]
    texts = (
        "".join(f"{rule} {'expiration = 0' * is_zero} }}\n" for rule, is_zero in rules),
        "".join(f"{rule} }}\n" for rule, _ in rules),
        "".join(f"{rule} }}\n" for rule, is_zero in rules if not is_zero),
    )
    acls = [Acl.compile([parse_policy("p", text)], now_ns=NOW_NS) for text in texts]

    decisions = {
        tuple(bool(acl.check(path, operation, parameters=fields.copy, wrap_ttl_seconds=ttl)) for acl in acls)
        for path in ("a/b", "a/c", "a/b/c", "c/b", "c")
        for operation in (Operation.READ, Operation.UPDATE)
        for fields in ({}, {"x": 1}, {"y": 1})
        for ttl in (None, 50)
    }

    assert {each for each in decisions if each[0]} <= {(True, True, True)}


@pytest.mark.parametrize("end", ENDS)
def test_a_write_is_warned_of_and_stores_a_denial_that_holds(end):
    with client() as vault:
        written = vault.write("sys/policies/acl/p", {"policy": with_narrow('capabilities = ["deny"]', end)})
        token = vault.new_token(policies=["p"]).client_token

        assert list(written.warnings) == [ZERO_EXPIRATION]
        assert rejection(vault.read("secret/data/prod", token=token)).startswith("PermissionDenied")
