"""The kinds and remarks of `sys/access/grants`, and expired grants in `sys/access/show`."""

import pytest

from tests.support.grants import add_user, grant, join, log_in, put_policy, remove, rule

STALE = "its engine is gone, or needs other rules"


def listed(client, *fields):
    return [tuple(row[each] for each in fields) for row in client.read("sys/access/grants").data["grants"]]


def test_an_approle_is_an_application(vault):
    vault.enable_auth("approle")
    vault.write("auth/approle/role/shop", {})
    vault.write("identity/entity", {"name": "newcomer"})
    for name in ("shop", "alice", "newcomer"):
        grant(vault, name, "read", "secret/shop/")

    assert listed(vault, "kind", "name") == [("application", "shop"), ("person", "alice"), ("person", "newcomer")]


@pytest.mark.parametrize(("kind", "who"), [("entity", "gone"), ("group", "@gone")])
def test_the_grant_of_a_deleted_member_names_the_group_that_is_left(vault, kind, who):
    vault.write(f"identity/{kind}", {"name": "gone"})
    grant(vault, who, "read", "secret/shop/")

    vault.delete(f"identity/{kind}/name/gone")

    (left,) = vault.list("identity/group/name")
    assert listed(vault, "name", "subject", "remark") == [
        ("gone", "", f"the member of {left} was deleted; delete that group and its policies")
    ]


def test_a_hidden_member_is_not_called_deleted(vault):
    grant(vault, "alice", "read", "secret/shop/")
    put_policy(vault, "auditor", rule("sys/policies/acl/*", "read list"), rule("identity/group/*", "read list"))
    add_user(vault, "carol", "auditor")

    assert listed(log_in(vault, "carol"), "remark") == []


def test_a_grant_without_its_mount_has_a_remark(vault):
    grant(vault, "alice", "read", "secret/shop/")

    vault.delete("sys/mounts/secret")

    assert listed(vault, "remark") == [(STALE,)]


@pytest.mark.parametrize(("engine", "remark"), [("kv", STALE), ("transit", STALE), ("kv-v2", "")])
def test_a_grant_has_a_remark_if_a_new_engine_needs_other_rules(vault, engine, remark):
    grant(vault, "alice", "read", "secret/shop/")

    vault.delete("sys/mounts/secret")
    vault.mount(engine, "secret")

    assert listed(vault, "remark") == [(remark,)]


def test_an_approval_says_what_it_leaves_out_until_it_is_repeated(vault):
    join(vault, "leads", "bob")
    grant(vault, "alice", "write", "secret/shop/")

    grant(vault, "alice", "manage", "secret/shop/prod/", approval="leads")
    remove(vault, "alice", "secret/shop/")

    ((remark,),) = listed(vault, "remark")
    assert remark.startswith("leaves out create, delete, patch, read, update;")
    grant(vault, "alice", "manage", "secret/shop/prod/", approval="leads")
    assert listed(vault, "remark") == [("",)]


def test_an_approval_by_a_renamed_group_has_a_remark(vault):
    join(vault, "leads", "bob")
    grant(vault, "alice", "read", "secret/shop/", approval="leads")

    vault.write(f"identity/group/id/{vault.read('identity/group/name/leads').data['id']}", {"name": "heads"})

    assert listed(vault, "remark") == [("nobody can approve, because no group has that name",)]


def test_a_person_s_expired_grant_is_shown_as_expired(vault):
    ended, kept = grant(vault, "alice", "read", "secret/shop/", ttl=60), grant(vault, "alice", "read", "secret/hr/")

    vault.advance(61)

    remarks = {it["name"]: it["remark"] for it in vault.read("sys/access/show", {"name": "alice"}).data["policies"]}
    assert remarks == {ended["policy"]: "expired", kept["policy"]: "", "default": "", "of-alice": ""}
