"""A transit key that returns from a backup has the approvals that it had."""

import pytest

from tests.support.grants import grant, join, listed, put_policy, remove, result_of, rule
from tests.system.loaded_snapshots import loaded

KEY = "transit/keys/orders"
MOVABLE = {"exportable": True, "allow_plaintext_backup": True, "deletion_allowed": True}


@pytest.fixture
def backup(vault):
    """The backup of a key, which alice may use by a policy."""
    put_policy(vault, "of-alice", rule("+/encrypt/*", "update"))
    join(vault, "leads", "bob")
    vault.mount("transit")
    vault.write(KEY)
    vault.write(f"{KEY}/config", MOVABLE)
    return vault.read("transit/backup/orders").data["backup"]


def bind(vault, **fields):
    grant(vault, "alice", "use", KEY, approval="leads", **fields)


def use(client, name="orders"):
    return result_of(client.write, f"transit/encrypt/{name}", {"plaintext": "YQ=="})


@pytest.mark.parametrize("route", ["restore", "restore/orders"])
def test_a_deleted_key_returns_with_its_approval_but_without_rights(vault, alice, backup, route):
    bind(vault)
    vault.delete(KEY)

    response = vault.write(f"transit/{route}", {"backup": backup})

    assert use(alice) == "approval"
    assert "approvals of its grants apply again" in response.warnings[0]
    assert result_of(alice.write, "transit/decrypt/orders", {"ciphertext": "a"}) == "no"


def test_a_key_that_replaces_its_successor_has_its_approval(vault, alice, backup):
    bind(vault)
    vault.delete(KEY)
    vault.write(KEY)
    assert use(alice) == "yes"

    vault.write("transit/restore", {"backup": backup, "force": True})

    assert use(alice) == "approval"


@pytest.mark.usefixtures("backup")
def test_a_key_that_moves_back_from_a_recovered_mount_has_its_approval_once(vault, alice):
    bind(vault)
    past = vault.run(loaded(vault._running.fake))
    vault.delete(KEY)
    vault.run(past.recover("sys/mounts/old", "sys/mounts/transit"))

    vault.write("transit/restore/orders", vault.read("old/backup/orders").data)
    vault.delete("sys/mounts/old")

    assert (use(alice), len(listed(vault))) == ("approval", 1)


def test_a_key_has_the_approval_that_it_got_after_an_earlier_restore(vault, alice, backup):
    vault.write("transit/restore/copy", {"backup": backup})
    grant(vault, "alice", "use", "transit/keys/copy", approval="leads")
    vault.delete("transit/keys/copy")

    vault.write("transit/restore/copy", {"backup": backup})

    assert (use(alice, "copy"), use(alice)) == ("approval", "yes")


def test_a_restore_over_the_key_itself_leaves_its_grant_as_it_is(vault, alice, backup):
    bind(vault)
    before = listed(vault)

    response = vault.write("transit/restore", {"backup": backup, "force": True})

    assert (use(alice), listed(vault), response.warnings) == ("approval", before, [])


def test_an_approval_that_has_returned_can_be_removed(vault, alice, backup):
    bind(vault)
    vault.delete(KEY)
    vault.write("transit/restore", {"backup": backup})

    remove(vault, "alice", KEY)

    assert use(alice) == "yes"


def test_neither_a_plain_grant_nor_an_expired_approval_returns(vault, alice, backup):
    grant(vault, "bob", "use", KEY)
    bind(vault, ttl="1h")
    vault.delete(KEY)
    vault.advance(3601)

    response = vault.write("transit/restore", {"backup": backup})

    assert (use(alice), listed(vault), response.warnings) == ("yes", [], [])


def test_a_key_gets_no_approval_of_one_whose_name_has_another_case(vault, alice, backup):
    vault.write("transit/keys/Copy")
    grant(vault, "alice", "use", "transit/keys/Copy", approval="leads")

    vault.write("transit/restore/copy", {"backup": backup})

    assert use(alice, "copy") == "yes"


@pytest.mark.parametrize("target", ["transit/restore/copy", "other/restore/orders"])
def test_a_restore_at_another_place_adds_no_grant_and_tells_of_none(vault, backup, target):
    vault.mount("transit", "other")
    bind(vault)
    before = listed(vault)

    response = vault.write(target, {"backup": backup})

    assert (listed(vault), response.warnings) == (before, [])
