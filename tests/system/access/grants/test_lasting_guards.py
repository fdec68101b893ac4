"""No deletion, move or recovery takes a guard from a secret by way of a grant."""

import pytest

from conclave.core.grants.inherited import RESTORED
from conclave.core.levels import Level
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.system.access.grants import upkeep
from tests.support.grants import add_user, grant, join, listed, log_in, put_policy, remove, rule, tried
from tests.system.loaded_snapshots import Past, loaded

PROD = "shop/prod/db"
WEB_ROLE = {"allow_any_name": True, "key_type": "ec", "ttl": "1h"}


@pytest.fixture(autouse=True)
def _readers(vault):
    put_policy(vault, "of-alice", rule("secret/*", "read"), rule("kv/*", "read"), rule("auth/token/*", "update sudo"))
    join(vault, "leads", "bob")


def bind(vault, who="alice"):
    grant(vault, who, "read", "secret/shop/prod/", approval="leads")


def entity_of(client):
    return client.read("auth/token/lookup-self").data["entity_id"]


def test_the_tokens_of_a_deleted_user_keep_the_approval_and_a_successor_has_none(vault, alice):
    bind(vault)

    vault.delete("auth/userpass/users/alice", {"keep_tokens": True})
    add_user(vault, "alice", "of-alice")

    assert [tried(each, "read", PROD) for each in (alice, log_in(vault, "alice"))] == ["approval", "yes"]
    assert listed(vault) == []


def test_what_is_left_of_a_deleted_users_grant_gives_nothing(vault):
    bind(vault, "alice")
    put_policy(vault, "of-alice", rule("other", "read"))
    alice = log_in(vault, "alice")

    vault.delete("auth/userpass/users/alice", {"keep_tokens": True})

    assert tried(alice, "read", PROD) == "no"


def test_the_tokens_of_a_deleted_role_keep_the_approval(vault, by_provider):
    vault.write("auth/jwt/role/ci", {"role_type": "jwt", "token_policies": ["of-alice"]})
    bind(vault, "jwt/ci")
    job = by_provider("job")

    vault.delete("auth/jwt/role/ci", {"keep_tokens": True})

    assert (tried(job, "read", PROD), listed(vault)) == ("approval", [])


def test_an_orphan_keeps_the_approval_of_an_administrator_who_is_deleted(vault, alice):
    bind(vault)
    orphan = vault.with_token(alice.write("auth/token/create-orphan").auth.client_token)
    assert tried(orphan, "read", PROD) == "approval"

    vault.delete(f"identity/entity/id/{entity_of(alice)}")

    assert tried(orphan, "read", PROD) == "approval"


@pytest.mark.parametrize("route", ["role/app/role-id", "role/app"])
def test_an_approle_keeps_its_grants_through_a_new_role_id(vault, route):
    def logged_in(role_id):
        secret_id = vault.write("auth/approle/role/app/secret-id").data["secret_id"]
        return vault.login("auth/approle/login", {"role_id": role_id, "secret_id": secret_id})

    vault.enable_auth("approle")
    vault.write("auth/approle/role/app", {"role_id": "first", "token_policies": "of-alice"})
    bind(vault, "app")
    grant(vault, "app", "write", "secret/hr/")
    before = logged_in("first")

    vault.write(f"auth/approle/{route}", {"role_id": "second"})

    after = logged_in("second")
    assert (tried(after, "read", PROD), tried(after, "put", "hr/pay")) == ("approval", "yes")
    vault.delete("auth/approle/role/app")
    assert [tried(each, "put", "hr/pay") for each in (before, after)] == ["no", "no"]


@pytest.mark.parametrize("pattern", ["{}/data/shop/prod/*", "{}/+/shop/*", "{}*"])
@pytest.mark.parametrize("guard", [("deny",), ("read", "leads")], ids=["denial", "approval"])
def test_a_mount_moves_only_with_the_guards_over_its_grants(vault, alice, pattern, guard):
    put_policy(vault, "of-alice", rule(pattern.format("secret"), *guard))
    grant(vault, "alice", "manage", "secret/shop/")

    with pytest.raises(InvalidRequest, match="the policy of-alice restricts secret/"):
        vault.write("sys/remount", {"from": "secret", "to": "kv"})
    put_policy(vault, "of-alice", *(rule(pattern.format(each), *guard) for each in ("secret", "kv")))
    vault.write("sys/remount", {"from": "secret", "to": "kv"})

    assert tried(alice, "destroy", PROD, "kv/") != "yes"


@pytest.mark.parametrize("path", ["secret/data/hr/*", "+/data/shop/prod/*", "*", "other/*"])
def test_a_guard_beside_the_grants_or_over_both_paths_lets_a_mount_move(vault, alice, path):
    put_policy(vault, "other", rule(path, "deny"))
    grant(vault, "alice", "write", "secret/shop/")

    vault.write("sys/remount", {"from": "secret", "to": "kv"})

    assert tried(alice, "put", PROD, "kv/") == "yes"


@pytest.mark.parametrize("folder", ["old/", "old/shop/"])
def test_a_mount_gets_versions_only_with_the_guards_over_its_grants(vault, alice, folder):
    vault.mount("kv", "old")
    for name in ("shop/db", PROD):
        vault.write(f"old/{name}", {"k": "v"})
    put_policy(vault, "of-alice", rule("old/shop/prod/*", "deny"))
    grant(vault, "alice", "read", folder)

    with pytest.raises(InvalidRequest, match=r"would apply at old/data/shop/prod/\* without"):
        vault.write("sys/mounts/old/tune", {"options": {"version": "2"}})
    put_policy(vault, "of-alice", rule("old/shop/prod/*", "deny"), rule("old/data/shop/prod/*", "deny"))
    vault.write("sys/mounts/old/tune", {"options": {"version": "2"}})

    assert [tried(alice, "read", each, "old/") for each in ("shop/db", PROD)] == ["yes", "no"]


def test_a_mount_with_grants_cannot_move_to_a_path_that_is_a_pattern(vault):
    grant(vault, "alice", "read", "secret/")

    with pytest.raises(InvalidRequest, match="wildcards"):
        vault.write("sys/remount", {"from": "secret", "to": "team/+"})


def test_another_level_keeps_the_end_of_a_grant(vault, alice):
    grant(vault, "alice", "manage", "secret/hr/", ttl="4h")
    vault.advance(3600)

    assert "It keeps the end" in grant(vault, "alice", "write", "secret/hr/", replace=True)["notes"][-1]

    vault.advance(3 * 3600 - 1)
    assert tried(alice, "put", "hr/pay") == "yes"
    vault.advance(2)
    assert (tried(alice, "put", "hr/pay"), listed(vault)) == ("no", [])


def test_a_recovered_mount_has_its_approvals_again_but_gives_no_rights(vault, alice):
    bind(vault)
    grant(vault, "alice", "write", "secret/hr/")
    past = vault.run(loaded(vault._running.fake))
    vault.delete("sys/mounts/secret")

    assert isinstance(vault.run(Past(past.fake, past.id, alice.token).read(f"secret/data/{PROD}")), PermissionDenied)
    assert RESTORED in vault.run(past.recover("sys/mounts/secret")).warnings

    assert (tried(alice, "read", PROD), tried(alice, "put", "hr/pay")) == ("approval", "no")
    assert [each["remark"] for each in listed(vault)] == ["has ended; only its approval applies"]
    remove(vault, "alice", "secret/shop/prod/")
    assert tried(alice, "read", PROD) == "yes"


def sweep(vault):
    vault.advance(1)
    node = vault._running.fake.vault
    assert vault.run(upkeep.tidy(node, node.scope(Level.JOBS)))


@pytest.mark.parametrize("is_swept", [False, True])
def test_a_recovered_mount_has_an_approval_that_is_newer_than_the_snapshot(vault, alice, is_swept):
    past = vault.run(loaded(vault._running.fake))
    bind(vault)
    vault.delete("sys/mounts/secret")
    if is_swept:
        sweep(vault)

    assert isinstance(vault.run(Past(past.fake, past.id, alice.token).read(f"secret/data/{PROD}")), PermissionDenied)
    vault.run(past.recover("sys/mounts/secret"))

    assert tried(alice, "read", PROD) == "approval"
    remove(vault, "alice", "secret/shop/prod/")
    assert tried(alice, "read", PROD) == "yes"


def test_a_copy_has_an_approval_that_is_newer_than_the_snapshot(vault, alice):
    past = vault.run(loaded(vault._running.fake))
    bind(vault)

    vault.run(past.recover("sys/mounts/kv", "sys/mounts/secret"))

    assert tried(alice, "read", PROD, "kv/") == "approval"


def test_a_second_recovery_keeps_each_approval_once(vault, alice):
    grant(vault, "alice", "read", "secret/hr/", approval="leads")
    past = vault.run(loaded(vault._running.fake))
    vault.delete("sys/mounts/secret")
    vault.run(past.recover("sys/mounts/secret"))
    bind(vault)
    vault.delete("sys/mounts/secret")
    sweep(vault)

    vault.run(past.recover("sys/mounts/secret"))

    assert (tried(alice, "read", PROD), len(listed(vault))) == ("approval", 2)


def test_a_newer_approval_fits_a_mount_that_is_recovered_without_versions(vault, alice):
    vault.mount("kv", "old")
    vault.write(f"old/{PROD}", {"k": "v"})
    put_policy(vault, "of-alice", rule("old/*", "read"))
    past = vault.run(loaded(vault._running.fake))
    add_versions(vault)
    grant(vault, "alice", "read", "old/shop/", approval="leads")
    vault.delete("sys/mounts/old")

    vault.run(past.recover("sys/mounts/old"))

    assert alice.read(f"old/{PROD}").wrap_info


def test_a_new_mount_at_the_path_of_a_disabled_one_has_none_of_its_approvals(vault, alice):
    bind(vault)
    vault.delete("sys/mounts/secret")
    sweep(vault)

    vault.mount("kv-v2", "secret")
    vault.write(f"secret/data/{PROD}", {"data": {"k": "v"}})

    assert (tried(alice, "read", PROD), listed(vault)) == ("yes", [])


@pytest.mark.parametrize("deleted", ["sys/auth/jwt", "auth/jwt/role/ci"])
def test_a_recovered_role_has_an_approval_that_is_newer_than_the_snapshot(vault, by_provider, deleted):
    vault.write("auth/jwt/role/ci", {"role_type": "jwt", "token_policies": ["of-alice"]})
    past = vault.run(loaded(vault._running.fake))
    bind(vault, "jwt/ci")
    vault.delete(deleted)
    sweep(vault)

    vault.run(past.recover(deleted))

    assert tried(by_provider("job"), "read", PROD) == "approval"


def test_each_recovered_copy_of_a_mount_has_the_approvals(vault, alice):
    bind(vault)
    past = vault.run(loaded(vault._running.fake))

    vault.run(past.recover("sys/mounts/kv", "sys/mounts/secret"))

    assert [tried(alice, "read", PROD, each) for each in ("secret/", "kv/")] == ["approval", "approval"]


@pytest.mark.parametrize("deleted", ["sys/auth/jwt", "auth/jwt/role/ci"])
def test_a_recovered_role_has_its_approvals_again(vault, by_provider, deleted):
    vault.write("auth/jwt/role/ci", {"role_type": "jwt", "token_policies": ["of-alice"]})
    bind(vault, "jwt/ci")
    past = vault.run(loaded(vault._running.fake))
    vault.delete(deleted)
    vault.advance(1)

    assert RESTORED in vault.run(past.recover(deleted)).warnings

    assert tried(by_provider("job"), "read", PROD) == "approval"


def test_the_use_of_a_recovered_role_needs_its_approval_again(vault, alice):
    vault.mount("pki")
    vault.write("pki/roles/web", {"allow_any_name": True})
    put_policy(vault, "of-alice", rule("pki/issue/*", "update"))
    grant(vault, "alice", "use", "pki/roles/web", approval="leads")
    past = vault.run(loaded(vault._running.fake))
    vault.delete("pki/roles/web")

    assert RESTORED in vault.run(past.recover("pki/roles/web")).warnings

    assert alice.write("pki/issue/web", {"common_name": "a"}).wrap_info


@pytest.fixture
def before_the_approval(vault, alice):
    """A snapshot with a pki role, which then gets an approval and is deleted."""
    del alice
    vault.mount("pki")
    vault.write("pki/root/generate/internal", {"common_name": "root", "key_type": "ec"})
    vault.write("pki/roles/web", WEB_ROLE)
    put_policy(vault, "of-alice", rule("+/issue/*", "update"))
    past = vault.run(loaded(vault._running.fake))
    grant(vault, "alice", "use", "pki/roles/web", approval="leads")
    vault.delete("pki/roles/web")
    sweep(vault)
    return past


def test_a_deleted_role_returns_with_an_approval_that_is_newer_than_the_snapshot(vault, alice, before_the_approval):
    vault.run(before_the_approval.recover("pki/roles/web"))

    assert alice.write("pki/issue/web", {"common_name": "a"}).wrap_info
    assert [each["remark"] for each in listed(vault)] == ["has ended; only its approval applies"]


def test_a_copy_of_a_mount_has_the_newer_approval_of_a_deleted_role(vault, alice, before_the_approval):
    vault.run(before_the_approval.recover("sys/mounts/old", "sys/mounts/pki"))

    assert alice.write("old/issue/web", {"common_name": "a"}).wrap_info


@pytest.mark.usefixtures("before_the_approval")
def test_a_new_role_with_the_name_of_a_deleted_one_needs_no_approval(vault, alice):
    vault.write("pki/roles/web", WEB_ROLE)

    assert alice.write("pki/issue/web", {"common_name": "a"}).data["certificate"]
    assert listed(vault) == []


def test_an_approle_with_grants_cannot_return_to_a_role_id_without_them(vault):
    vault.enable_auth("approle")
    vault.write("auth/approle/role/app", {"role_id": "first"})
    secret_id = vault.write("auth/approle/role/app/secret-id").data["secret_id"]
    vault.login("auth/approle/login", {"role_id": "first", "secret_id": secret_id})
    vault.write("auth/approle/role/app/role-id", {"role_id": "second"})
    bind(vault, "auth/approle/role/app")

    with pytest.raises(InvalidRequest, match="was used before"):
        vault.write("auth/approle/role/app/role-id", {"role_id": "first"})

    assert vault.read("auth/approle/role/app/role-id").data == {"role_id": "second"}


def test_a_narrower_rule_holds_back_a_move_only_if_it_limits_a_grant(vault):
    put_policy(vault, "of-alice", rule("secret/data/shop/prod/*", "read"), rule("kv/*", "read"))
    grant(vault, "alice", "write", "secret/shop/")

    with pytest.raises(InvalidRequest, match=r"restricts secret/data/shop/prod/\*"):
        vault.write("sys/remount", {"from": "secret", "to": "kv"})
    grant(vault, "alice", "read", "secret/shop/", replace=True)
    vault.write("sys/remount", {"from": "secret", "to": "kv"})


def test_a_folder_with_the_name_of_a_route_keeps_its_denial_from_versions(vault):
    vault.mount("kv", "old")
    put_policy(vault, "of-alice", rule("old/config/*", "deny"))
    grant(vault, "alice", "read", "old/")

    with pytest.raises(InvalidRequest, match="old/data/config/"):
        vault.write("sys/mounts/old/tune", {"options": {"version": "2"}})


def test_the_preview_says_that_a_narrower_rule_does_not_stop_destroying(vault):
    put_policy(vault, "of-alice", rule("secret/data/shop/prod/*", "read"))

    notes = {level: " ".join(grant(vault, "alice", level, "secret/shop/")["notes"]) for level in ("write", "manage")}

    assert ["only a deny stops destroying" in each for each in notes.values()] == [False, True]


@pytest.mark.parametrize(
    ("path", "condition"),
    [
        ("identity/group/name/*", 'allowed_parameters = { policies = [], member_entity_ids = ["BOB"] }'),
        ("sys/policies/acl/*", 'denied_parameters = { policy = ["*secret/data/hr*"] }'),
    ],
)
def test_the_conditions_of_a_limited_administrator_hold_for_grants(vault, alice, bob, path, condition):
    limit = f'path "{path}" {{\ncapabilities = ["create", "read", "update"]\n{condition}\n}}\n'
    administrator = vault.with_policy(rule("*", "create read update list") + limit.replace("BOB", entity_of(bob)))

    with pytest.raises(PermissionDenied):
        grant(administrator, "alice", "write", "secret/hr/")
    grant(administrator, "bob", "read", "secret/shop/")

    assert (tried(alice, "put", "hr/pay"), tried(bob, "read", PROD)) == ("no", "yes")


def test_a_recovered_method_gets_the_approvals_of_its_roles_even_after_they_were_swept(vault, by_provider):
    vault.write("auth/jwt/role/ci", {"role_type": "jwt", "token_policies": ["of-alice"]})
    bind(vault, "jwt/ci")
    node, past = vault._running.fake.vault, vault.run(loaded(vault._running.fake))
    vault.delete("sys/auth/jwt")
    vault.advance(1)
    assert vault.run(upkeep.tidy(node, node.scope(Level.JOBS)))

    vault.run(past.recover("sys/auth/jwt"))

    assert tried(by_provider("job"), "read", PROD) == "approval"


@pytest.mark.parametrize("who", ["app", "@apps"])
def test_a_recovered_approle_has_its_entity_again(vault, who):
    vault.enable_auth("approle")
    vault.write("auth/approle/role/app", {"role_id": "first", "token_policies": "of-alice"})
    join(vault, "apps", "app")
    bind(vault, who)
    past = vault.run(loaded(vault._running.fake))
    vault.delete("auth/approle/role/app")

    vault.run(past.recover("auth/approle/role/app"))

    secret_id = vault.write("auth/approle/role/app/secret-id").data["secret_id"]
    app = vault.login("auth/approle/login", {"role_id": "first", "secret_id": secret_id})
    assert tried(app, "read", PROD) == "approval"


def add_versions(vault):
    vault.write("sys/mounts/old/tune", {"options": {"version": "2"}})
    vault.advance(5)


def test_versions_give_no_rights_back_to_an_ended_grant(vault, alice):
    vault.mount("kv", "old")
    vault.write(f"old/{PROD}", {"k": "v"})
    grant(vault, "alice", "write", "old/shop/", approval="leads")
    past = vault.run(loaded(vault._running.fake))
    vault.delete("sys/mounts/old")
    vault.advance(1)
    vault.run(past.recover("sys/mounts/old"))

    add_versions(vault)

    assert tried(alice, "describe", PROD, "old/") == "no"


def test_versions_wait_for_a_denial_of_a_folder_with_the_name_of_a_route(vault):
    vault.mount("kv", "old")
    put_policy(vault, "of-alice", rule("old/*", "list"), rule("old/config/*", "deny"))
    grant(vault, "alice", "read", "old/")

    with pytest.raises(InvalidRequest, match="would apply at old/data/config/"):
        add_versions(vault)


def test_versions_let_no_grant_delete_what_a_narrower_rule_only_reads(vault, alice):
    vault.mount("kv", "old")
    vault.write(f"old/{PROD}", {"k": "v"})
    grant(vault, "alice", "manage", "old/shop/")
    rules = [
        rule(f"old/{area}shop/prod/*", "read")
        for area in ("", "data/", "delete/", "undelete/", "destroy/", "metadata/")
    ]
    put_policy(vault, "of-alice", *rules[:2])
    with pytest.raises(InvalidRequest, match="would apply at old/delete/shop/prod/"):
        add_versions(vault)
    put_policy(vault, "of-alice", *rules)

    add_versions(vault)

    assert tried(alice, "read", PROD, "old/") == "yes"
    with pytest.raises(PermissionDenied):
        alice.delete(f"old/metadata/{PROD}")


def test_a_move_waits_for_a_narrower_rule_with_a_template(vault):
    put_policy(vault, "of-alice", rule("secret/data/shop/{{identity.entity.metadata.env}}/*", "read"))
    grant(vault, "alice", "write", "secret/shop/")

    with pytest.raises(InvalidRequest, match="the policy of-alice restricts"):
        vault.write("sys/remount", {"from": "secret", "to": "moved"})


@pytest.mark.parametrize("denied", ["secret/data/shop/prod/*", "secret/metadata/shop/prod/*", "secret/+/+/prod/*"])
def test_neither_a_scan_nor_a_search_shows_what_is_below_a_denied_folder(vault, alice, denied):
    put_policy(vault, "of-alice", rule(denied, "deny"))
    grant(vault, "alice", "read", "secret/shop/")

    found = alice.read("sys/search", {"query": "db"}).data

    assert "shop/db" in str(found)
    assert PROD not in str(found)
    assert alice.list("secret/metadata/shop/")
    for path in ("secret/metadata/shop/", "secret/detailed-metadata/shop/"):
        with pytest.raises(PermissionDenied):
            alice.read(path, {"scan": True})


def test_a_successor_gets_nothing_that_the_groups_of_a_deleted_user_get_later(vault, alice):
    put_policy(vault, "of-alice", rule("other", "read"))
    join(vault, "staff", "alice")
    vault.delete("auth/userpass/users/alice")
    add_user(vault, "alice", "of-alice")

    grant(vault, "@staff", "read", "secret/shop/")

    assert [tried(each, "read", PROD) for each in (alice, log_in(vault, "alice"))] == ["no", "no"]
