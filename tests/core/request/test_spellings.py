"""A guard holds for every spelling and every route of a request, and what worked without a guard keeps working."""

import json
from contextlib import nullcontext

import pytest

from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, TooManyRequests
from conclave.sdk.testing import Server

ALL = '["create", "read", "update", "delete", "list", "sudo"]'
READ = '["read"]'
DENY = '["deny"]'
POLICY = {"policy": 'path "a" { capabilities = ["read"] }'}


def rule(path, capabilities=ALL, **more):
    settings = "".join(f"\n{name} = {json.dumps(value, separators=(',', '='))}" for name, value in more.items())
    return f'path "{path}" {{ capabilities = {capabilities}{settings} }}\n'


def approval(path, operation="update"):
    identity = 'identity { group_names = ["leads"]\napprovals = 1 }'
    factor = f'factor "f" {{ controlled_capabilities = ["{operation}"]\n{identity} }}'
    return f'path "{path}" {{ capabilities = {ALL}\ncontrol_group = {{ {factor} }} }}\n'


@pytest.fixture
def vault():
    with Server() as server:
        for method in ("approle", "userpass"):
            server.enable_auth(method)
        server.mount("kv")
        server.mount("kv", "prod")
        server.write("auth/approle/role/prod")
        server.write("identity/group/name/leads")
        server.write("sys/namespaces/team")
        server.write("kv/team/private/a", {"a": "b"})
        yield server


def outcome(client, method, path, fields=None):
    method, fields = ("read", {"list": True}) if method == "list" else (method, fields)
    try:
        response = getattr(client, method)(path, fields)
    except PermissionDenied:
        return "denied"
    except NotFound, InvalidRequest:
        return "allowed"
    return "held" if response.wrap_info else "allowed"


WAYS = [
    ("auth/approle/role/prod/*", "write", "auth/approle/role/Prod/secret-id", None),
    ("auth/approle/role/PROD/*", "write", "auth/approle/role/prod/secret-id", None),
    ("auth/+/role/Pr*", "write", "auth/approle/role/pROD/secret-id", None),
    ("auth/userpass/users/kate", "write", "auth/userpass/users/\N{KELVIN SIGN}ate", {"password": "a"}),
    ("auth/userpass/users/ΟΔΟΣ*", "delete", "auth/userpass/users/οδοσα", None),
    ("sys/policies/acl/admin", "write", "sys/policies/acl/ADMIN", POLICY),
    ("sys/policies/acl/admin", "write", "sys/policies/acl/admin/", POLICY),
    ("sys/policies/acl/admin", "write", "sys/policy/Admin", {"rules": POLICY["policy"]}),
    ("sys/policies/acl/*", "write", "sys/policy/admin", POLICY),
    ("sys/policy/Admin", "write", "sys/policies/acl/admin", POLICY),
    ("identity/group/name/leads", "write", "identity/group/name/Leads", None),
    ("identity/group/name/leads", "write", "identity/group", {"name": "LEADS"}),
    ("identity/group/*", "write", "identity/group", {"name": "leads"}),
    ("sys/mounts/+", "delete", "sys/mounts/prod/", None),
    ("sys/mounts/prod/", "delete", "sys/mounts/prod", None),
    ("sys/mounts/+/", "delete", "sys/mounts/prod", None),
    ("sys/auth/+", "delete", "sys/auth/approle/", None),
    ("sys/auth/approle/tune", "write", "sys/mounts/auth/approle/tune", None),
    ("sys/namespaces/+", "delete", "sys/namespaces/team/", None),
    ("team/sys/policies/acl/Admin", "write", "team/sys/policy/ADMIN/", POLICY),
    ("kv/team/+", "list", "kv/team/private", None),
    ("sys/leases/revoke/db/prod/*", "write", "sys/leases/revoke", {"lease_id": " db/prod/a"}),
    ("sys/leases/revoke/db/prod/*", "write", "sys/revoke/ db/prod/a", None),
    ("sys/leases/revoke-prefix/auth/userpass/login/kate", "write", "sys/revoke-prefix/auth/userpass/login/Kate", None),
    ("sys/leases/revoke/auth/userpass/login/Kate/*", "write", "sys/leases/revoke/auth/userpass/login/kate/a", None),
    ("sys/leases/revoke-prefix/db/+", "write", "sys/revoke-prefix/db/prod/", None),
]


@pytest.mark.parametrize(("guarded", "method", "path", "fields"), WAYS)
def test_a_guard_holds_for_another_spelling_or_route(vault, guarded, method, path, fields):
    guards = ("", rule(guarded, DENY), approval(guarded, {"write": "update"}.get(method, method)))
    vault.write("sys/policies/acl/admin", POLICY)
    vault.write("team/sys/policies/acl/admin", POLICY)
    vault.write("auth/userpass/users/kate", {"password": "a"})

    outcomes = [outcome(vault.with_policy(rule("*") + guard), method, path, fields) for guard in reversed(guards)]

    assert outcomes == ["held", "denied", "allowed"]


def test_a_guard_on_a_name_holds_for_the_id_and_for_a_renaming(vault):
    leads = vault.read("identity/group/name/leads").data["id"]
    other = vault.write("identity/group/name/other").data["id"]
    client = vault.with_policy(rule("identity/group/id/*") + rule("identity/group/name/lead*", DENY))

    assert outcome(client, "write", f"identity/group/id/{leads}") == "denied"
    assert outcome(client, "write", f"identity/group/id/{other}", {"name": "Leaders"}) == "denied"
    assert outcome(client, "write", f"identity/group/id/{other}") == "allowed"


def test_a_guard_on_an_issuer_or_a_role_holds_at_each_route_of_pki(vault):
    vault.mount("pki")
    root = {"common_name": "ca", "key_type": "ec", "issuer_name": "root"}
    issuer_id = vault.write("pki/root/generate/internal", root).data["issuer_id"]
    client = vault.with_policy(rule("pki/*") + rule("pki/issue/admin", DENY) + rule("pki/issuer/root/sign-*", DENY))
    paths = ("issuer/default/issue/admin", f"issuer/{issuer_id}/sign-intermediate", "root/sign-intermediate")

    assert [outcome(client, "write", f"pki/{path}") for path in paths] == ["denied"] * 3
    assert outcome(client, "write", "pki/issuer/default/issue/web") == "allowed"


BOTH_ROUTES = rule("sys/policy/*") + rule("sys/policies/acl/*")


@pytest.mark.parametrize(
    ("policy", "method", "path", "expected"),
    [
        (rule("auth/approle/role/Prod/*"), "write", "auth/approle/role/Prod/secret-id", "allowed"),
        (rule("auth/approle/role/prod/*"), "write", "auth/approle/role/Prod/secret-id", "allowed"),
        (rule("auth/approle/Role/prod/*"), "write", "auth/approle/role/prod/secret-id", "denied"),
        (rule("auth/approle/role/prod/Secret-id"), "write", "auth/approle/role/prod/secret-id", "denied"),
        (rule("kv/Team/*"), "read", "kv/team/private/a", "denied"),
        (rule("kv/*") + rule("kv/Team/*", DENY), "read", "kv/team/private/a", "allowed"),
        (rule("kv/*") + rule("kv/team/+", READ), "list", "kv/team/private", "allowed"),
        (rule("kv/*", DENY) + rule("kv/team/+"), "list", "kv/team/private", "denied"),
        (rule("sys/mounts/prod/"), "delete", "sys/mounts/prod/", "allowed"),
        (rule("sys/mounts/prod/*"), "delete", "sys/mounts/prod/", "allowed"),
        (rule("sys/mounts/prod/*"), "delete", "sys/mounts/prod", "denied"),
        (rule("sys/mounts/prod/*") + rule("sys/mounts/+", READ), "delete", "sys/mounts/prod/", "denied"),
        (rule("sys/mounts/prod/*", READ) + rule("sys/mounts/*"), "delete", "sys/mounts/prod", "allowed"),
        (rule("sys/*") + rule("sys/mounts/+", READ), "delete", "sys/mounts/prod/", "denied"),
        (rule("sys/*") + rule("sys/mounts/*", DENY), "write", "sys/auth/approle/tune", "allowed"),
        (rule("sys/policies/acl/*"), "write", "sys/policy/a", "denied"),
        (rule("sys/policies/acl/*") + rule("sys/policy/*", DENY), "write", "sys/policies/acl/a", "allowed"),
        (rule("sys/policies/acl/*") + rule("sys/*", DENY), "write", "sys/policies/acl/a", "allowed"),
        (BOTH_ROUTES + rule("sys/policies/acl/a", READ), "write", "sys/policy/a", "denied"),
        (rule("identity/group/name/*") + rule("identity/group/id/*", READ), "write", "identity/group/name/leads", "allowed"),
    ],
)  # fmt: skip
def test_a_rule_grants_what_it_names_and_no_more(vault, policy, method, path, expected):
    assert outcome(vault.with_policy(policy), method, path) == expected


def test_the_default_policy_does_not_keep_an_administrator_from_the_own_entity(vault):
    vault.write("sys/policies/acl/admin", {"policy": rule("identity/*")})
    vault.write("auth/userpass/users/a", {"password": "a", "policies": "admin"})
    client = vault.login("auth/userpass/login/a", {"password": "a"})

    assert (
        outcome(client, "write", "identity/entity", {"id": client.read("auth/token/lookup-self").data["entity_id"]})
        == "allowed"
    )


def test_a_name_cannot_become_the_path_of_another_operation(vault):
    vault.mount("ldap")
    client = vault.with_policy(rule("ldap/library/+/check-out"))

    assert outcome(client, "write", "ldap/library/a/Check-out") == "denied"
    with pytest.raises(InvalidRequest, match="another operation"):
        vault.write("ldap/library/a/Check-out")


def test_names_of_ldap_keep_their_case_if_the_mount_says_so(vault):
    vault.enable_auth("ldap")
    client = vault.with_policy(rule("auth/*") + rule("auth/ldap/groups/admins", DENY))
    before = outcome(client, "write", "auth/ldap/groups/Admins")
    vault.write("auth/ldap/config", {"url": "ldap://127.0.0.1", "case_sensitive_names": True})

    assert (before, outcome(client, "write", "auth/ldap/groups/Admins")) == ("denied", "allowed")
    assert outcome(client, "write", "auth/ldap/groups/admins ") == "denied"


def test_an_entity_keeps_the_case_of_its_name_also_after_an_approval(vault):
    vault.write("auth/userpass/users/lead", {"password": "a", "policies": "approver"})
    vault.write("sys/policies/acl/approver", {"policy": rule("sys/control-group/*")})
    lead = vault.login("auth/userpass/login/lead", {"password": "a"})
    vault.write(
        "identity/group/name/leads", {"member_entity_ids": lead.read("auth/token/lookup-self").data["entity_id"]}
    )
    client = vault.with_policy(approval("identity/entity/name/*"))
    held = client.write("identity/entity/name/Kate").wrap_info
    lead.write("sys/control-group/authorize", {"accessor": held.accessor})

    assert client.write("sys/wrapping/unwrap", {"token": held.token}).data["name"] == "Kate"


def test_capabilities_and_explanations_agree_with_the_decision(vault):
    client = vault.with_policy(rule("*") + rule("sys/policies/acl/Admin", DENY))

    shown = client.write("sys/capabilities-self", {"paths": ["sys/policies/acl/aDMIN"]}).data["capabilities"]
    explained = client.write("sys/policies/explain", {"path": "sys/policy/admin", "operation": "update"}).data

    assert shown == ["deny"]
    assert not explained["allowed"]
    assert explained["reason"].endswith("for the same request at 'sys/policies/acl/admin'")
    assert [each["path"] for each in explained["deciding_rules"]] == ["sys/policies/acl/Admin"]


@pytest.mark.parametrize(("typed", "revoked"), [("Kate", "kate"), ("Kate", "Kate"), ("kate", "KATE/")])
def test_a_revocation_by_prefix_finds_the_leases_of_every_spelling(vault, typed, revoked):
    vault.write("auth/userpass/users/kate", {"password": "a"})
    kate = vault.login(f"auth/userpass/login/{typed}", {"password": "a"})

    vault.write(f"sys/leases/revoke-prefix/auth/userpass/login/{revoked}")
    vault.advance(1)

    assert outcome(kate, "read", "auth/token/lookup-self") == "denied"


@pytest.mark.parametrize("kind", ["rate-limit", "lease-count"])
@pytest.mark.parametrize("limited", ["lim", "Lim", "LI*"])
def test_a_quota_counts_every_spelling(vault, kind, limited):
    vault.write("auth/userpass/users/lim", {"password": "a"})
    limit = {"rate": 1, "interval": "1h"} if kind == "rate-limit" else {"max_leases": 1}
    vault.write(f"sys/quotas/{kind}/a", {"path": f"auth/userpass/login/{limited}", **limit})
    vault.login("auth/userpass/login/lim", {"password": "a"})

    with pytest.raises(TooManyRequests):
        vault.login("auth/userpass/login/lIM", {"password": "a"})


@pytest.mark.parametrize(
    ("limited", "method", "path", "is_counted"),
    [
        ("auth/approle/role/Prod/", "write", "auth/approle/role/Prod/secret-id", True),
        ("auth/approle/role/Prod/", "write", "auth/approle/role/pROD/secret-id", True),
        ("auth/AppRole/", "write", "auth/approle/role/prod/secret-id", False),
        ("auth/AppRole/role/*", "write", "auth/approle/role/prod/secret-id", False),
        ("sys/mounts/kv/", "read", "sys/mounts/kv/", True),
        ("kv/team", "list", "kv/team/", True),
        ("kv/team/*", "list", "kv/team", True),
        ("kv/team/*", "read", "kv/team", False),
    ],
)
def test_a_rate_limit_of_a_folder_counts_every_spelling(vault, limited, method, path, is_counted):
    vault.write("sys/auth/AppRole", {"type": "approle"})
    vault.write("sys/quotas/rate-limit/all", {"rate": 1000})
    vault.write("sys/quotas/rate-limit/a", {"path": limited, "rate": 1, "interval": "1h"})
    outcome(vault, method, path)

    with pytest.raises(TooManyRequests) if is_counted else nullcontext():
        outcome(vault, method, path)


def test_a_lease_quota_of_a_folder_that_can_be_listed_keeps_one_slash(vault):
    vault.mount("ldap")

    vault.write("sys/quotas/lease-count/a", {"path": "ldap/library/Set/*", "max_leases": 1})

    assert vault.read("sys/quotas/lease-count/a").data["path"] == "ldap/library/set/*"


def test_a_rate_limit_keeps_the_case_of_a_secret(vault):
    vault.write("sys/quotas/rate-limit/a", {"path": "kv/team/private/A", "rate": 1, "interval": "1h"})

    assert [outcome(vault, "read", "kv/team/private/a") for _ in range(2)] == ["allowed"] * 2


def test_the_audit_log_and_approvers_see_the_normal_path(vault, tmp_path):
    vault.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "log")}})
    client = vault.with_policy(approval("auth/approle/*"))

    held = client.write("auth/approle/role/Prod/secret-id").wrap_info

    assert held.creation_path == "auth/approle/role/prod/secret-id"
    assert (
        json.loads((tmp_path / "log").read_text().splitlines()[-1])["request"]["path"]
        == "auth/approle/role/prod/secret-id"
    )


def test_a_body_cannot_name_another_lease_than_the_path(vault):
    client = vault.with_policy(rule("sys/leases/revoke/db/creds/mine/*"))

    client.write("sys/leases/revoke/db/creds/mine/a", {"lease_id": "db/creds/mine/a"})
    with pytest.raises(InvalidRequest, match="differs from the lease in the path"):
        client.write("sys/leases/revoke/db/creds/mine/a", {"lease_id": "db/creds/other/a"})


ROLE, KEY, USER = "auth/token/roles/a", "transit/keys/a", "auth/userpass/users/a"
TEAMS = {"allowed_parameters": {"allowed_policies": ["team-*"]}}
NO_ADMIN = {"denied_parameters": {"token_policies": ["admin"]}}
AN_HOUR = {"allowed_parameters": {"token_ttl": ["1h", "*m"]}}
ONLY_NEW_NAME = {"denied_parameters": {"policies": []}, "allowed_parameters": {"token_policies": ["a"]}}


@pytest.mark.parametrize(
    ("path", "conditions", "fields", "expected"),
    [
        (ROLE, TEAMS, {"allowed_policies": "team-a,admin"}, "denied"),
        (ROLE, TEAMS, {"allowed_policies": "team-a, Team-b"}, "allowed"),
        (KEY, {"denied_parameters": {"exportable": [True, "true"]}}, {"exportable": 1}, "denied"),
        (KEY, {"denied_parameters": {"exportable": [True]}}, {"exportable": "T"}, "denied"),
        (KEY, {"denied_parameters": {"exportable": [True]}}, {"exportable": 0}, "allowed"),
        (KEY, {"allowed_parameters": {"exportable": [False]}}, {"exportable": "false"}, "allowed"),
        (KEY, {"required_parameters": ["type"]}, {"type": None}, "denied"),
        (USER, NO_ADMIN, {"policies": "admin"}, "denied"),
        (USER, NO_ADMIN, {"policies": ["a", " ADMIN"]}, "denied"),
        (USER, {"denied_parameters": {"policies": ["Admin"]}}, {"token_policies": "admin"}, "denied"),
        (USER, {"denied_parameters": {"token_policies": []}}, {"policies": "a"}, "denied"),
        (USER, {"allowed_parameters": {"token_policies": ["a"], "*": []}}, {"policies": "admin"}, "denied"),
        (USER, ONLY_NEW_NAME, {"token_policies": "a"}, "allowed"),
        (USER, {"required_parameters": ["token_ttl"]}, {"ttl": 5}, "allowed"),
        (USER, {"denied_parameters": {"token_ttl": ["1h"]}}, {"ttl": 3600}, "denied"),
        (USER, AN_HOUR, {"token_ttl": "3600s"}, "allowed"),
        (USER, AN_HOUR, {"token_ttl": "5m"}, "allowed"),
        (USER, AN_HOUR, {"token_ttl": "2h"}, "denied"),
        (USER, {"allowed_parameters": {"token_bound_cidrs": ["::1,::2"]}}, {"token_bound_cidrs": "::1,::2"}, "allowed"),
        (USER, {"allowed_parameters": {"token_bound_cidrs": ["::1,::2"]}}, {"token_bound_cidrs": "::1"}, "denied"),
        (USER, {"denied_parameters": {"alias_metadata": ["a=b"]}}, {"alias_metadata": {"a": "b"}}, "denied"),
        (USER, {"allowed_parameters": {"alias_metadata": ["a=*"]}}, {"alias_metadata": "a=b,c=d"}, "denied"),
        ("transit/sign/a/sha1", {"denied_parameters": {"hash_algorithm": ["sha1"]}}, {}, "denied"),
        ("transit/sign/a/sha1", {"allowed_parameters": {"input": []}}, {"input": ""}, "allowed"),
    ],
)
def test_parameter_rules_judge_the_meaning_of_a_field(vault, path, conditions, fields, expected):
    vault.mount("transit")

    assert outcome(vault.with_policy(rule(path, **conditions)), "write", path, fields) == expected
