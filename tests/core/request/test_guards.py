"""A request cannot hide its object or a value from a guard, and decoding never lets a rule allow more."""

import pytest

from conclave.core.policy.other_routes import SCANNED_MAX
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.testing import Server
from tests.core.request.test_spellings import DENY, POLICY, READ, approval, outcome, rule

USER, ENCRYPT, EXPORT = "auth/userpass/users/a", "transit/encrypt/a", "transit/export/encryption-key/a"


@pytest.fixture(scope="module")
def vault():
    with Server() as server:
        server.enable_auth("userpass")
        server.mount("transit")
        server.write("transit/keys/a", {"exportable": True, "allow_plaintext_backup": True})
        server.write("transit/keys/a/rotate")
        server.mount("pki")
        server.write("pki/root/generate/internal", {"common_name": "ca", "key_type": "ec", "issuer_name": "root"})
        yield server


@pytest.mark.parametrize("kind", ["group", "entity"])
@pytest.mark.parametrize("field", ["id", "name"])
def test_an_invalid_field_that_the_handler_ignores_does_not_hide_the_object(vault, kind, field):
    vault.write(f"identity/{kind}/name/leads")
    named = {field: vault.read(f"identity/{kind}/name/leads").data[field]}
    client = vault.with_policy(rule("identity/*") + rule(f"identity/{kind}/name/leads", DENY))

    assert outcome(client, "write", f"identity/{kind}", {**named, "mount_accessor": {}}) == "denied"


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("lookup/entity", lambda one, _: {"id": one}),
        ("entity/batch-delete", lambda one, other: {"entity_ids": [one, other]}),
        ("entity/merge", lambda one, other: {"from_entity_ids": [one], "to_entity_id": other}),
        ("entity/merge", lambda one, other: {"from_entity_ids": [other], "to_entity_id": one}),
    ],
)
@pytest.mark.parametrize(
    ("denied", "expected"), [("entity/name/Boss", "denied"), ("entity/id/{}", "denied"), ("*", "allowed")]
)
def test_a_guard_on_an_entity_holds_for_requests_that_name_it_in_a_field(vault, path, fields, denied, expected):
    vault.write("identity/entity/name/boss")
    boss, other = vault.read("identity/entity/name/boss").data["id"], vault.write("identity/entity").data["id"]
    client = vault.with_policy(rule(f"identity/{path}") + rule(f"identity/{denied.format(boss)}", DENY))

    assert outcome(client, "write", f"identity/{path}", fields(boss, other)) == expected
    assert expected == "allowed" or vault.read(f"identity/entity/id/{other}").data["id"] == other


def test_a_guard_on_a_group_holds_for_its_lookup(vault):
    vault.write("identity/group/name/leads")
    client = vault.with_policy(rule("identity/*") + rule("identity/group/name/leads", DENY))

    assert outcome(client, "write", "identity/lookup/group", {"name": "Leads"}) == "denied"


@pytest.mark.parametrize(
    ("path", "expected"), [("entity/batch-delete", "denied"), ("entity/merge", "denied"), ("lookup/entity", "allowed")]
)
def test_an_entity_that_may_only_be_read_is_neither_merged_nor_deleted_in_a_batch(vault, path, expected):
    vault.write("identity/entity/name/boss")
    boss, other = vault.read("identity/entity/name/boss").data["id"], vault.write("identity/entity").data["id"]
    client = vault.with_policy(rule("identity/*") + rule("identity/entity/name/boss", READ))
    fields = {"id": boss, "entity_ids": [boss], "from_entity_ids": [boss], "to_entity_id": other}

    assert outcome(client, "write", f"identity/{path}", fields) == expected


@pytest.mark.parametrize(
    ("policy", "folder", "shown"),
    [
        (rule("sys/*"), "", ["team/a", "team/b"]),
        (rule("sys/*") + rule("sys/policies/acl/*", DENY), "", []),
        (rule("sys/*") + approval("sys/policy/team/a", "read"), "", ["team/b"]),
        (rule("sys/policies/detailed/acl/*") + rule("sys/policies/acl/team/a", DENY), "", ["team/b"]),
        (rule("sys/policies/detailed/acl/Team/") + rule("sys/policies/acl/team/A", DENY), "/TEAM", ["team/b"]),
        (rule("sys/policies/detailed/acl") + rule("sys/*", DENY), "", ["team/a", "team/b"]),
    ],
    ids=range(6),
)
def test_the_detailed_list_omits_the_document_of_a_guarded_policy(vault, policy, folder, shown):
    for name in "ab":
        vault.write(f"sys/policies/acl/team/{name}", POLICY)

    details = vault.with_policy(policy).read(f"sys/policies/detailed/acl{folder}", {"list": True}).data["key_info"]

    assert [name for name in ("team/a", "team/b") if "policy" in details[name]] == shown


@pytest.mark.parametrize(
    ("granted", "denied", "listed", "detailed"),
    [
        ("*", "metadata/team/*", "denied", "denied"),
        ("*", "metadata/*", "denied", "denied"),
        ("*", "metadata/team", "denied", "denied"),
        ("*", "metadata/other/*", "allowed", "allowed"),
        ("*", "detailed-metadata/*", "allowed", "denied"),
        ("detailed-metadata/*", "metadata/team/*", "denied", "denied"),
        ("detailed-metadata/*", "metadata/te*", "denied", "denied"),
        ("detailed-metadata/*", "metadata/*", "denied", "allowed"),
        ("detailed-metadata/team/*", "metadata/team/*", "denied", "allowed"),
        ("detailed-metadata/team/*", "metadata/te*", "denied", "allowed"),
    ],
)
def test_a_guard_on_a_listing_holds_for_the_detailed_one_and_for_a_search(granted, denied, listed, detailed):
    with Server() as vault:
        vault.write("sys/mounts/kv", {"type": "kv", "options": {"version": "2"}})
        vault.write("kv/metadata/team/a", {"custom_metadata": {"owner": "ada"}})
        client = vault.with_policy(rule(f"kv/{granted}", '["list"]') + rule(f"kv/{denied}", DENY))

        assert outcome(client, "list", "kv/metadata/team") == listed
        assert outcome(client, "list", "kv/detailed-metadata/team") == detailed
        found = client.read("sys/search", {"query": "ada", "path": "kv/team/"}).data
        assert ("team/a" in str(found)) == (detailed == "allowed")


@pytest.mark.parametrize("slash", ["", "/"])
@pytest.mark.parametrize(
    ("guarded", "path"),
    [("sys/policies/acl/*", "sys/policy"), ("gcp/roleset", "gcp/rolesets"), ("kv/metadata/", "kv/detailed-metadata")],
)
def test_a_guard_holds_for_a_listing_at_another_route_with_and_without_its_slash(guarded, path, slash):
    with Server() as vault:
        vault.mount("gcp")
        vault.write("sys/mounts/kv", {"type": "kv", "options": {"version": "2"}})

        assert outcome(vault.with_policy(rule("*") + rule(guarded, DENY)), "list", path + slash) == "denied"
        assert outcome(vault.with_policy(rule("*")), "list", path + slash) == "allowed"


def items(name, *values):
    return {"batch_input": [{"plaintext": "", name: each} for each in values]}


@pytest.mark.parametrize(
    ("path", "allowed", "fields", "expected"),
    [
        (USER, {"policies": [], "token_policies": ["a"]}, {"token_policies": "admin"}, "denied"),
        (USER, {"policies": [], "token_policies": ["a"]}, {"token_policies": "a"}, "allowed"),
        (USER, {"token_policies": ["Admin", "a,b"]}, {"token_policies": "admin"}, "denied"),
        (USER, {"token_policies": ["Admin", "a,b"]}, {"policies": "a,b"}, "denied"),
        ("sys/remount", {"from": ["a*/"]}, {"from": "ab"}, "denied"),
        ("sys/remount", {"from": ["a*/"]}, {"from": "a*"}, "allowed"),
        (ENCRYPT, {"batch_input": [], "key_version": ["1", "2"]}, items("key_version", 1, 2), "allowed"),
        (ENCRYPT, {"batch_input": [], "key_version": ["2"]}, items("key_version", 1, 2), "denied"),
    ],
)
def test_allowed_values_are_those_that_the_rule_names(vault, path, allowed, fields, expected):
    assert outcome(vault.with_policy(rule(path, allowed_parameters=allowed)), "write", path, fields) == expected


@pytest.mark.parametrize(
    ("path", "name", "denied", "fields", "expected"),
    [
        (ENCRYPT, "key_version", 1, items("key_version", 2, 1.0), "denied"),
        (ENCRYPT, "key_version", 1, items("key_version", "1e0"), "denied"),
        (ENCRYPT, "key_version", 1, items("key_version", 2, "2"), "allowed"),
        (ENCRYPT, "context", "YQ==", {"context": "YR=="}, "denied"),
        (ENCRYPT, "context", "YQ==", {"context": "Yg=="}, "allowed"),
        (ENCRYPT, "context", "YQ==", items("context", "!", "Y\nQ=="), "denied"),
        (ENCRYPT, "associated_data", "YQ==", {"associated_data": "YR=="}, "denied"),
        ("transit/datakey/plaintext/a", "context", "YQ==", {"context": "Y\nQ=="}, "denied"),
        ("transit/datakey/plaintext/a", "associated_data", "YQ==", {"associated_data": "YR=="}, "denied"),
        ("transit/sign/a", "context", "YQ==", {"context": "YR=="}, "denied"),
        ("pki/root/sign-intermediate", "issuer_ref", "root", {"issuer_ref": "default"}, "denied"),
        ("pki/issuer/default/sign-intermediate", "issuer_ref", "root", {}, "denied"),
        ("pki/root/sign-intermediate", "issuer_ref", "other", {"issuer_ref": "default"}, "allowed"),
    ],
)
def test_a_denied_value_is_denied_under_each_name(vault, path, name, denied, fields, expected):
    client = vault.with_policy(rule(path, denied_parameters={name: [denied]}))

    assert outcome(client, "write", path, fields) == expected


@pytest.mark.parametrize(
    ("guarded", "method", "path", "expected"),
    [
        (f"{EXPORT}/*", "read", EXPORT, "denied"),
        (f"{EXPORT}/1", "read", EXPORT, "denied"),
        (f"{EXPORT}/1", "read", f"{EXPORT}/2", "allowed"),
        (f"{EXPORT}/3", "read", EXPORT, "allowed"),
        ("transit/export/*", "read", "transit/backup/a", "denied"),
        (EXPORT, "read", "transit/backup/a", "denied"),
        (f"{EXPORT}/1", "read", "transit/backup/a", "denied"),
        ("transit/export/signing-key/*", "read", "transit/backup/a", "allowed"),
        ("transit/backup/*", "read", EXPORT, "allowed"),
        ("pki/root/generate/*", "write", "pki/root/rotate/exported", "denied"),
        ("pki/config/issuers", "write", "pki/root/replace", "denied"),
    ],
)
def test_a_guard_holds_at_a_route_with_the_same_effect(vault, guarded, method, path, expected):
    assert outcome(vault.with_policy(rule("*") + rule(guarded, DENY)), method, path) == expected


def test_a_grant_of_backups_holds_beside_a_denial_of_exports(vault):
    client = vault.with_policy(rule("transit/*") + rule("transit/backup/*", READ) + rule("transit/export/*", DENY))

    assert outcome(client, "read", "transit/backup/a") == "allowed"


@pytest.mark.parametrize("path", ["export/encryption-key/many", "backup/many"])
@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ({"1": DENY}, "denied"),
        ({"v0125": DENY}, "denied"),
        ({"12*": DENY, "129": READ, "latest": READ}, "denied"),
        ({"+": DENY, "250": READ, "latest": READ}, "denied"),
        ({"251": DENY, "26": READ}, "allowed"),
    ],
)
def test_a_guard_on_any_version_holds_for_the_whole_key(vault, path, rules, expected):
    key = vault.write("transit/keys/many", {"exportable": True, "allow_plaintext_backup": True}).data
    for _ in range(key["latest_version"], 250):
        vault.write("transit/keys/many/rotate")
    guards = "".join(rule(f"transit/export/encryption-key/many/{name}", each) for name, each in rules.items())

    assert outcome(vault.with_policy(rule("transit/*") + guards), "read", f"transit/{path}") == expected


@pytest.mark.parametrize("namespace", ["", "team/"])
@pytest.mark.parametrize(("version", "is_allowed"), [(1, False), (4, True)])
def test_a_guard_on_a_version_counts_when_somebody_else_asks_about_the_whole_key(namespace, version, is_allowed):
    with Server() as vault:
        vault.write("sys/namespaces/team")
        vault.write(f"{namespace}sys/mounts/transit", {"type": "transit"})
        for path in ("a", "a/rotate", "a/rotate"):
            vault.write(f"{namespace}transit/keys/{path}")
        vault.write("sys/policy/wide", {"policy": rule(f"{namespace}transit/*")})
        vault.write("sys/policy/guard", {"policy": rule(f"{namespace}{EXPORT}/{version}", DENY)})
        entity = vault.write("identity/entity", {"policies": ["wide", "guard"]}).data["id"]
        token = vault.write("auth/token/create", {"policies": ["wide", "guard"]}).auth.client_token
        asked = {"path": namespace + EXPORT}

        capabilities = vault.write("sys/capabilities", {**asked, "token": token}).data["capabilities"]
        explained = vault.write("sys/policies/explain", {**asked, "entity_id": entity}).data
        (holder,) = vault.write("sys/policies/access", asked).data["holders"]

    assert ["read" in capabilities, explained["allowed"], holder["allowed"]] == [is_allowed] * 3


def test_a_whole_key_is_refused_if_the_rules_tell_too_many_versions_apart(vault, monkeypatch):
    monkeypatch.setattr("conclave.engines.transit.engine.RULED_VERSIONS_MAX", 1)
    client = vault.with_policy(rule("transit/*") + rule(f"{EXPORT}/1", READ))

    with pytest.raises(InvalidRequest, match="one version at a time"):
        client.read(EXPORT)
    assert outcome(client, "read", f"{EXPORT}/1") == "allowed"
    assert outcome(vault.with_policy(rule("transit/*")), "read", EXPORT) == "allowed"


@pytest.mark.parametrize("end", ["", "/1"])
@pytest.mark.parametrize(("granted", "expected"), [("transit/*", "denied"), ("transit/byok-export/*", "allowed")])
@pytest.mark.parametrize("denied", ["*", "encryption-key/*"])
def test_a_guard_on_exports_holds_for_a_wrapped_export_unless_that_is_granted(vault, end, granted, denied, expected):
    vault.write("transit/keys/wrapper", {"type": "rsa-2048"})
    client = vault.with_policy(rule(granted) + rule(f"transit/export/{denied}", DENY))

    assert outcome(client, "read", f"transit/byok-export/wrapper/a{end}") == expected


def test_a_handler_finds_sudo_in_a_rule_with_another_spelling(vault):
    vault.write("sys/namespaces/team")
    vault.write("sys/namespaces/api-lock/lock/team")
    unlock = "sys/namespaces/api-lock/unlock/team/"

    assert vault.with_policy(rule(unlock)).write(unlock).warnings == ["Namespace unlocked using sudo capabilities"]


def test_an_explanation_can_look_up_the_other_names_of_an_issuer(vault):
    client = vault.with_policy(rule("*") + rule("pki/issuer/root", DENY))

    explained = client.write("sys/policies/explain", {"path": "pki/issuer/default", "operation": "read"}).data

    assert explained["reason"].endswith("for the same request at 'pki/issuer/root'")


def test_a_number_that_is_too_large_is_rejected(vault):
    client = vault.with_policy(rule("sys/quotas/*", denied_parameters={"rate": [1]}))

    with pytest.raises(InvalidRequest, match="out of range"):
        client.write("sys/quotas/rate-limit/a", {"rate": 10**400})


@pytest.mark.parametrize(
    ("ruled", "denied", "path", "fields", "expected"),
    [
        ("sys/leases/revoke/*", {"lease_id": []}, "sys/leases/revoke/db/a", None, "allowed"),
        ("sys/leases/revoke/*", {"lease_id": []}, "sys/leases/revoke/db/a", {"lease_id": "db/a"}, "denied"),
        ("sys/leases/revoke/*", {"lease_id": ["db/*"]}, "sys/leases/revoke/db/a", None, "denied"),
        ("app/sys/leases/revoke/*", {"lease_id": []}, "app/sys/leases/revoke/db/a", None, "allowed"),
        ("app/sys/tools/*", {"algorithm": []}, "app/sys/tools/hash/sha2-224", None, "denied"),
        ("pki/issuer/root/*", {"issuer_ref": []}, "pki/issuer/root/issue/a", None, "allowed"),
        ("transit/sign/a/sha2-256", {"hash_algorithm": []}, "transit/sign/a/sha2-256", None, "allowed"),
        ("transit/sign/*", {"hash_algorithm": []}, "transit/sign/sha1/sha1", None, "denied"),
    ],
)
def test_a_rule_for_a_value_in_the_path_can_keep_its_field_out_of_the_body(
    vault, ruled, denied, path, fields, expected
):
    vault.write("sys/namespaces/app")

    assert outcome(vault.with_policy(rule(ruled, denied_parameters=denied)), "write", path, fields) == expected


@pytest.mark.parametrize(
    ("guarded", "path", "expected"),
    [
        ("sys/leases/revoke-prefix/*", "sys/revoke-prefix/db", "denied"),
        ("sys/auth/*", "sys/mounts/auth/userpass/tune", "allowed"),
        ("sys/mounts/auth/*", "sys/auth/userpass/tune", "allowed"),
    ],
)
def test_an_exception_without_sudo_holds_where_both_routes_need_it(vault, guarded, path, expected):
    assert outcome(vault.with_policy(rule("sys/*") + rule(guarded, '["update"]')), "write", path) == expected


@pytest.mark.parametrize(("guard", "expected"), [(DENY, ["deny"]), (READ, ["list", "read", "sudo"])])
def test_capabilities_follow_the_guards_at_other_routes(vault, guard, expected):
    client = vault.with_policy(rule("*") + rule("pki/issuer/root", guard))

    shown = client.write("sys/capabilities-self", {"paths": ["pki/issuer/default", "pki/issuer/other"]}).data

    assert shown["pki/issuer/default"] == expected
    assert "update" in shown["pki/issuer/other"]


@pytest.mark.parametrize(
    ("denied", "method", "path", "fields", "expected"),
    [
        ("ssh/config/*", "write", "ssh/issuers/import/new", None, "denied"),
        ("ssh/config/ca", "write", "ssh/issuers/import", None, "denied"),
        ("ssh/config/ca", "delete", "ssh/issuer/main", None, "denied"),
        ("ssh/config/issuers", "write", "ssh/issuers/import", {"set_default": "1"}, "denied"),
        ("ssh/issuer/main", "delete", "ssh/config/ca", None, "denied"),
        ("ssh/config/issuers", "write", "ssh/issuers/import", {"key_type": "ed25519"}, "allowed"),
        ("ssh/config/*", "read", "ssh/issuer/main", None, "allowed"),
        ("ssh/config/*", "write", "ssh/issuer/main", {"issuer_name": "other"}, "allowed"),
        ("ssh/issuer*", "write", "ssh/config/issuers", {"default": "main"}, "allowed"),
        ("ssh/issuer*", "read", "ssh/config/ca", None, "allowed"),
        ("pki/issuer/main", "delete", "pki/root", None, "denied"),
        ("pki/key/*", "delete", "pki/root", None, "denied"),
        ("pki/issuer/other", "delete", "pki/root", None, "allowed"),
    ],
)
def test_a_guard_on_an_authority_holds_for_each_route_that_replaces_it(denied, method, path, fields, expected):
    with Server() as server:
        server.mount("ssh")
        server.write("ssh/config/ca", {"key_type": "ed25519", "issuer_name": "main"})
        server.mount("pki")
        server.write("pki/root/generate/internal", {"common_name": "ca", "key_type": "ec", "issuer_name": "main"})
        client = server.with_policy(rule("ssh/*") + rule("pki/*") + rule(denied, DENY))

        assert outcome(client, method, path, fields) == expected


def test_a_guard_on_an_mfa_method_holds_for_a_write_with_its_name(vault):
    path, fields = "identity/mfa/method/totp", {"method_name": "staff", "issuer": "a"}
    method_id = vault.write(path, fields).data["method_id"]
    client = vault.with_policy(rule("identity/*") + rule(f"{path}/{method_id}", READ))

    assert outcome(client, "write", path, fields) == "denied"
    assert outcome(client, "write", path, fields | {"method_name": "guests"}) == "allowed"


@pytest.mark.parametrize(("denied", "other", "is_denied"), [("", "-force", True), ("-force", "", False)])
def test_a_guard_on_a_restore_holds_for_a_forced_one(vault, denied, other, is_denied):
    path = "sys/storage/raft/snapshot"
    client = vault.with_policy(rule("sys/*") + rule(path + denied, DENY))

    assert (
        "update" not in client.write("sys/capabilities-self", {"path": path + other}).data["capabilities"]
    ) == is_denied
    assert not is_denied or outcome(client, "write", path + other) == "denied"


@pytest.mark.parametrize("guard", ["sys/renew/a/*", "sys/+/renew/a/*", "+/renew/a/b", "sys/renew/a*"])
@pytest.mark.parametrize("fillers", [0, SCANNED_MAX])
def test_a_guard_on_a_lease_holds_among_rules_that_only_grant(vault, guard, fillers):
    granting = rule("sys/leases/renew") + "".join(rule(f"other/{number}") for number in range(fillers))

    assert (
        outcome(vault.with_policy(granting + rule(guard, DENY)), "write", "sys/leases/renew", {"lease_id": "a/b"})
        == "denied"
    )
    with pytest.raises(InvalidRequest, match="lease not found"):
        vault.with_policy(granting + rule("sys/*")).write("sys/leases/renew", {"lease_id": "a/b"})
