"""`sys/access/revoke` needs no rule for revoking leases, but obeys a guard on that."""

import pytest

from conclave.sdk.errors import NotFound
from conclave.testing.server import Server

OFFBOARDING = """
path "sys/access/revoke" { capabilities = ["update"] }
path "identity/*" { capabilities = ["read", "list", "update"] }
path "auth/*" { capabilities = ["read", "list", "update", "sudo"] }
path "sys/namespaces/*" { capabilities = ["read", "list"] }
path "sys/leases/lookup*" { capabilities = ["list", "update", "sudo"] }
path "team/sys/leases/lookup*" { capabilities = ["list", "update", "sudo"] }
"""
DENY = 'capabilities = ["deny"]'
APPROVAL = """capabilities = ["update"]
control_group { ttl = "1h", factor "f" { identity { group_names = ["leads"], approvals = 1 } } }"""


@pytest.fixture
def vault():
    with Server() as server:
        server.write("sys/namespaces/team")
        server.enable_auth("userpass")
        server.write("sys/policies/acl/all", {"policy": 'path "*" { capabilities = ["update"] }'})
        server.write("auth/userpass/users/dave", {"password": "p", "token_policies": "all"})
        yield server


def take_lease(vault, namespace):
    vault.in_namespace(namespace).mount("ssh")
    vault.write(f"{namespace}ssh/roles/a", {"key_type": "otp", "default_user": "a", "cidr_list": "127.0.0.0/8"})
    vault.login("auth/userpass/login/dave", {"password": "p"}).write(f"{namespace}ssh/creds/a", {"ip": "127.0.0.1"})


def revoke(vault, rules, namespace=""):
    """Revoke a person with one lease. Return the results, and whether the lease is left."""
    take_lease(vault, namespace)
    answer = vault.with_policy(rules).write("sys/access/revoke", {"name": "dave"}).data
    vault.advance(5)
    try:
        is_left = bool(vault.list(f"{namespace}sys/leases/lookup/ssh/creds/a"))
    except NotFound:
        is_left = False
    return {each["kind"]: each["status"] for each in answer["actions"]}, is_left


@pytest.mark.parametrize("guard", [DENY, APPROVAL], ids=["deny", "approval"])
@pytest.mark.parametrize(
    "path", ["sys/leases/revoke", "sys/leases/revoke/ssh/*", "sys/leases/*", "sys/revoke", "sys/revoke/ssh/*"]
)
@pytest.mark.parametrize("namespace", ["", "team/"])
def test_a_guarded_lease_stays_with_its_token(vault, namespace, path, guard):
    rules = f'{OFFBOARDING}path "{namespace}{path}" {{ {guard} }}'
    assert revoke(vault, rules, namespace) == ({"login": "done", "lease": "refused", "token": "refused"}, True)


@pytest.mark.parametrize(
    "rule",
    ["", f'path "sys/leases/revoke/db/*" {{ {DENY} }}', 'path "sys/*" { capabilities = ["read", "list"] }'],
    ids=["no rule", "another mount", "reading"],
)
def test_an_unguarded_lease_needs_no_rule(vault, rule):
    assert revoke(vault, OFFBOARDING + rule) == ({"login": "done", "lease": "done", "token": "done"}, False)


@pytest.mark.parametrize(("rule", "status"), [("", "done"), (f'path "sys/leases/*" {{ {DENY} }}', "refused")])
def test_a_hidden_lease_is_guarded_but_not_shown(vault, rule, status):
    rules = OFFBOARDING.partition('path "sys/leases')[0] + rule
    assert revoke(vault, rules) == ({"login": "done", "token": status}, status == "refused")


@pytest.mark.parametrize(("denied", "is_left"), [("sys/leases/*", False), ("sys/leases/revoke/ssh/*", True)])
def test_the_right_to_revoke_leases_yields_only_to_a_narrower_guard(vault, denied, is_left):
    rules = f'path "sys/leases/revoke" {{ capabilities = ["update"] }}\npath "{denied}" {{ {DENY} }}'
    assert revoke(vault, OFFBOARDING + rules)[1] == is_left


def test_a_guard_holds_in_a_namespace_that_the_caller_may_not_list(vault):
    rules = f'path "sys/namespaces/*" {{ {DENY} }}\npath "team/*" {{ {DENY} }}'
    assert revoke(vault, OFFBOARDING + rules, "team/")[1]


@pytest.mark.parametrize("closing", ["safe/seal", "api-lock/lock/safe"])
@pytest.mark.parametrize(("mount", "status"), [("ssh", "refused"), ("db", "done")])
def test_a_guard_holds_in_a_sealed_or_locked_namespace(vault, closing, mount, status):
    made = vault.write("sys/namespaces/safe", {"seal": 'seal "shamir" { shares = 1 threshold = 1 }'}).data
    vault.write("sys/namespaces/safe/unseal", {"key": made["key_shares"][0]})
    take_lease(vault, "safe/")
    vault.write(f"sys/namespaces/{closing}")
    rules = f'path "safe/*" {{ capabilities = ["update"] }}\npath "safe/sys/leases/revoke/{mount}/*" {{ {DENY} }}'

    answer = vault.with_policy(OFFBOARDING + rules).write("sys/access/revoke", {"name": "dave"}).data

    assert {each["kind"]: each["status"] for each in answer["actions"]} == {"login": "done", "token": status}
