"""Nested grants add up, because the wider one repeats its rules."""

import asyncio

import pytest

from tests.support.fakes import data_of, on_loop, started_vault
from tests.support.grants import (
    READING,
    TRIES,
    WRITING,
    allowed,
    grant,
    join,
    listed,
    put_policy,
    records,
    refused,
    remove,
    rule,
    tried,
)


@pytest.mark.parametrize("order", [1, -1])
def test_nested_grants_add_up_in_either_order_and_each_ends_by_itself(vault, alice, bob, order):
    for name in ("alice", "bob"):
        join(vault, "staff", name)
    for each in [("alice", "manage", "secret/shop/"), ("@staff", "read", "secret/shop/prod/")][::order]:
        grant(vault, *each)

    assert (allowed(alice, "shop/prod/db"), allowed(bob, "shop/prod/db")) == (set(TRIES), READING)
    remove(vault, "alice", "secret/shop/")
    assert allowed(alice, "shop/prod/db") == READING


def test_a_repeat_takes_nothing_from_the_other_holders_of_its_grant(vault, alice, bob):
    for name in ("alice", "bob"):
        join(vault, "staff", name)
    grant(vault, "@staff", "write", "secret/shop/")
    grant(vault, "bob", "manage", "secret/shop/")

    grant(vault, "alice", "read", "secret/shop/prod/")

    assert (allowed(alice, "shop/prod/db"), allowed(bob, "shop/prod/db")) == (WRITING, set(TRIES))


def test_a_repeat_in_a_temporary_grant_ends_with_it(vault, alice):
    grant(vault, "alice", "write", "secret/shop/", ttl="60s")
    grant(vault, "alice", "read", "secret/shop/prod/")
    assert allowed(alice, "shop/prod/db") == WRITING

    vault.advance(62)

    assert allowed(alice, "shop/prod/db") == READING


def test_a_grant_stays_whole_when_one_between_it_and_a_narrower_one_ends(vault, alice):
    for level, path in (("manage", "shop/"), ("manage", "shop/prod/"), ("read", "shop/prod/db")):
        grant(vault, "alice", level, f"secret/{path}")

    remove(vault, "alice", "secret/shop/prod/")

    assert allowed(alice, "shop/prod/db") == set(TRIES)


def test_a_repeat_ends_with_its_cause_and_defeats_no_denial_afterwards(vault, alice):
    for name in ("alice", "bob"):
        join(vault, "staff", name)
    grant(vault, "@staff", "write", "secret/shop/")
    before = records(vault)
    grant(vault, "alice", "read", "secret/shop/prod/", ttl="60s")
    (note,) = grant(vault, "alice", "read", "secret/shop/prod/", ttl="600s")["notes"]
    assert "repeats its rules here" in note

    vault.advance(590)
    assert allowed(alice, "shop/prod/db") == WRITING
    vault.advance(80)
    put_policy(vault, "of-alice", rule("secret/data/shop/*", "deny"))
    assert tried(alice, "read", "shop/prod/db") == "no"

    vault.delete("sys/policies/acl/of-alice")
    remove(vault, "alice", "secret/shop/prod/")
    assert records(vault)[0] == {name: text for name, text in before[0].items() if name != "of-alice"}


@pytest.fixture
def repeated(vault):
    """The grant of `staff` to write `shop/` has a repeat at `shop/prod/`, for the grant of Alice."""
    for name in ("alice", "bob"):
        join(vault, "staff", name)
    grant(vault, "@staff", "write", "secret/shop/")
    grant(vault, "alice", "read", "secret/shop/prod/")


@pytest.mark.parametrize("path", ["shop/*", "shop/p*", "shop/+/db"])
@pytest.mark.parametrize(
    ("capabilities", "approvers", "result"), [("deny", "", "no"), ("read create update", "staff", "approval")]
)
@pytest.mark.usefixtures("repeated")
def test_a_repeat_lifts_no_later_restriction(vault, alice, bob, path, capabilities, approvers, result):
    put_policy(vault, "closed", rule(f"secret/data/{path}", capabilities, approvers))
    assert allowed(bob, "shop/prod/db") == allowed(alice, "shop/prod/db") == WRITING

    vault.write("identity/group/name/staff", {"policies": ["closed"]})

    assert [tried(bob, what, "shop/prod/db") for what in ("read", "put")] == [result, result]
    assert [tried(alice, what, "shop/prod/db") for what in ("read", "put")] == ["yes", "no"]  # her own grant


@pytest.mark.usefixtures("repeated")
def test_a_written_approval_takes_no_repeat_even_if_its_name_starts_like_a_grant(vault, bob):
    put_policy(vault, "grant-reading", rule("secret/data/shop/prod/*", "read", "staff"))
    vault.write("identity/group/name/staff", {"policies": ["grant-reading"]})

    assert [tried(bob, what, "shop/prod/db") for what in ("read", "put")] == ["approval", "no"]


@pytest.mark.usefixtures("repeated")
def test_a_repeat_still_counts_beside_a_restriction(vault, alice):
    put_policy(vault, "of-alice", rule("secret/+/hr/*", "deny"), rule("secret/data/shop/+/db", "deny"))

    assert allowed(alice, "shop/prod/eu/db") == WRITING


@pytest.mark.usefixtures("repeated")
def test_descriptions_agree_that_a_repeat_does_not_count(vault, alice, bob):
    path = "secret/data/shop/prod/db"
    put_policy(vault, "closed", rule("secret/data/shop/*", "deny"))
    vault.write("identity/group/name/staff", {"policies": ["closed"]})

    assert bob.write("sys/capabilities-self", {"paths": [path]}).data[path] == ["deny"]
    shown = bob.read("sys/internal/ui/resultant-acl").data["glob_paths"]
    assert shown["secret/data/shop/prod/"] == {"capabilities": ["deny"]}
    why = vault.write("sys/policies/explain", {"path": path, "operation": "update", "token": alice.token}).data
    assert not why["allowed"]
    assert [each["capabilities"] for each in why["deciding_rules"]] == [["read", "subscribe"]]


@pytest.mark.usefixtures("repeated")
def test_a_dry_run_shows_what_a_repeat_gains_without_its_comment(vault):
    put_policy(vault, "of-bob", rule("secret/data/shop/*", "deny"))
    (name,) = [each["policy"] for each in listed(vault) if each["name"] == "staff"]
    lines = vault.read(f"sys/policies/acl/{name}").data["policy"].splitlines()

    text = "\n".join(each for each in lines if not each.startswith("#"))
    (change,) = vault.write("sys/policies/dry-run", {"name": name, "policy": text}).data["changes"]

    assert (change["name"], change["path"], "read" in change["gains"]) == ("bob", "secret/data/shop/prod/*", True)


def test_a_right_that_only_another_grant_would_keep_counts_as_lost(vault):
    put_policy(vault, "of-alice", rule("secret/data/*", "read update"))
    grant(vault, "alice", "manage", "secret/shop/", ttl="1h")

    refused(vault, "once their other grants end, alice would lose update", "alice", "read", "secret/shop/prod/")


def test_a_repeat_for_one_member_must_not_hide_another_members_grant_once_a_third_ends(vault, alice):
    for name in ("alice", "bob"):
        join(vault, "staff", name)
    grant(vault, "alice", "manage", "secret/shop/")
    grant(vault, "bob", "read", "secret/shop/prod/db")
    grant(vault, "@staff", "manage", "secret/shop/prod/", ttl="1h")

    refused(
        vault, "once another grant ends, alice would lose rights of grant-alice-manage", "@staff", "write", "secret/"
    )

    remove(vault, "alice", "secret/shop/")  # as the refusal advises
    grant(vault, "@staff", "write", "secret/")
    grant(vault, "alice", "manage", "secret/shop/")
    remove(vault, "@staff", "secret/shop/prod/")
    assert allowed(alice, "shop/prod/db") == set(TRIES)


def test_a_grant_that_shares_its_path_with_a_written_rule_outlasts_a_narrower_one(vault, alice):
    put_policy(vault, "of-alice", rule("secret/data/shop/*", "read sudo"))
    for level, folder in (("manage", "shop/"), ("manage", "shop/prod/"), ("read", "shop/prod/db")):
        grant(vault, "alice", level, f"secret/{folder}")

    remove(vault, "alice", "secret/shop/prod/")

    assert allowed(alice, "shop/prod/db") == set(TRIES)


@on_loop
async def test_two_grants_at_once_do_not_hide_each_other():
    async with started_vault() as fake:
        await fake.write("sys/mounts/secret", {"type": "kv-v2"})
        await fake.write("identity/group/name/staff", {})
        wanted = [{"level": "write", "path": "secret/shop/"}, {"level": "read", "path": "secret/shop/prod/"}]

        answers = await asyncio.gather(*(fake.write("sys/access/grant", each | {"group": "staff"}) for each in wanted))

        wider = data_of(await fake.read(f"sys/policies/acl/{data_of(answers[0])['policy']}"))
        assert 'path "secret/data/shop/prod/*"' in wider["policy"]
