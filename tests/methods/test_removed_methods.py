"""Disabling or moving an auth method ends its batch tokens, and the orphans that its tokens created without sudo."""

import pytest

from conclave.core.leases.revocation import REVOKED_AT_ONCE_MAX
from conclave.sdk.errors import PermissionDenied
from conclave.testing.server import Server
from tests.clients import auth_of
from tests.methods.test_deleted_accounts import child_of, leases, made_by, works
from tests.support.fakes import data_of, on_loop, started_standby, started_vault
from tests.support.grants import put_policy, rule

INSTANT_SECONDS = 1e-6
"""The fake clock stands still, and a token from the very time of a removal ends with it."""


@pytest.fixture
def vault():
    with Server() as server:
        prepare(server)
        yield server


def prepare(vault):
    put_policy(vault, "creator", rule("auth/token/create*", "update"))
    vault.write("auth/token/roles/daemon", {"orphan": True})


def log_in(vault, method, token_type="service", name="ada"):
    vault.write(f"auth/{method}/users/{name}", {"password": "p", "token_policies": "creator", "token_type": token_type})
    return vault.login(f"auth/{method}/login/{name}", {"password": "p"})


def enable(vault, method):
    vault.write(f"sys/auth/{method}", {"type": "userpass"})


def tokens_of(vault, method):
    """Return a token of each kind that comes from an auth method."""
    own = log_in(vault, method)
    return [own, log_in(vault, method, "batch", "bob"), *made_by(own)]


def states(*groups):
    return [{works(each) for each in group} for group in groups]


def disable(vault, method):
    vault.delete(f"sys/auth/{method}")


def move(vault, method, target="moved"):
    vault.write("sys/remount", {"from": f"auth/{method}", "to": f"auth/{target}"})


each_removal = pytest.mark.parametrize("remove", [disable, move])


@each_removal
@pytest.mark.parametrize(("method", "other"), [("a", "ab"), ("a", "A"), ("team/a", "team/b")])
def test_all_tokens_of_the_method_end_at_once_and_no_others(vault, remove, method, other):
    enable(vault, method)
    enable(vault, other)
    own, others = tokens_of(vault, method), tokens_of(vault, other)

    remove(vault, method)

    assert states(own, others) == [{False}, {True}]
    vault.advance(5)
    assert states(own, others) == [{False}, {True}]


@each_removal
@pytest.mark.parametrize(("first", "second"), [("a", "a"), ("a", "a/b"), ("a/b", "a")])
def test_a_new_method_at_the_path_has_working_tokens_and_revives_none(vault, remove, first, second):
    enable(vault, first)
    earlier = tokens_of(vault, first)
    remove(vault, first)
    vault.advance(INSTANT_SECONDS)

    enable(vault, second)
    later = tokens_of(vault, second)

    assert states(earlier, later) == [{False}, {True}]
    vault.fail_over()
    vault.advance(5)
    assert states(earlier, later) == [{False}, {True}]
    disable(vault, second)
    assert states(earlier, later) == [{False}, {False}]


def test_a_method_that_moves_back_revives_no_token(vault):
    enable(vault, "a")
    first = tokens_of(vault, "a")
    move(vault, "a")
    vault.advance(INSTANT_SECONDS)
    second = tokens_of(vault, "moved")

    move(vault, "moved", "a")

    assert states(first, second, tokens_of(vault, "a")) == [{False}, {False}, {True}]


@each_removal
def test_many_orphans_are_invalid_at_once_and_deleted_later(vault, remove):
    enable(vault, "a")
    own = log_in(vault, "a")
    orphans = [child_of(own, "create-orphan") for _ in range(3 * REVOKED_AT_ONCE_MAX)]
    own.write("auth/token/revoke-self")

    remove(vault, "a")

    assert leases(vault, "auth/token/create-orphan/") > 0
    assert states(orphans) == [{False}]
    vault.advance(5)
    assert leases(vault, "auth/token/create-orphan/") == 0


@each_removal
def test_orphans_that_were_created_with_sudo_stay(vault, remove):
    put_policy(vault, "creator", rule("auth/token/create*", "update sudo"))
    enable(vault, "a")
    orphans = [child_of(log_in(vault, "a"), "create-orphan", type=each) for each in ("service", "batch")]

    remove(vault, "a")

    vault.advance(5)
    assert states(orphans) == [{True}]


def test_a_secrets_engine_with_the_same_name_ends_no_token(vault):
    enable(vault, "a")
    vault.write("sys/mounts/a", {"type": "kv"})
    tokens = tokens_of(vault, "a")

    vault.delete("sys/mounts/a")

    assert states(tokens) == [{True}]


def new_shop(vault):
    vault.write("sys/namespaces/shop")
    shop = vault.in_namespace("shop")
    prepare(shop)
    return shop


def test_a_move_to_another_namespace_ends_the_tokens_only_where_the_method_was(vault):
    shop = new_shop(vault)
    enable(vault, "a")
    enable(shop, "a")
    above, below = tokens_of(vault, "a"), tokens_of(shop, "a")

    vault.write("sys/remount", {"from": "shop/auth/a", "to": "auth/moved"})

    assert states(above, below, tokens_of(vault, "moved")) == [{True}, {False}, {True}]


def test_a_new_namespace_revives_no_token_of_a_deleted_one_with_its_name(vault):
    shop = new_shop(vault)
    enable(shop, "a")
    earlier = tokens_of(shop, "a")

    vault.delete("sys/namespaces/shop")

    assert states([vault.with_token(each.token) for each in earlier]) == [{False}]
    vault.advance(5)
    enable(new_shop(vault), "a")
    assert states(earlier, tokens_of(shop, "a")) == [{False}, {True}]


@on_loop
async def test_a_standby_denies_a_batch_token_that_it_has_accepted_before():
    async with started_vault() as leader, started_standby(leader) as standby:
        await leader.write("sys/auth/a", {"type": "userpass"})
        await leader.write("auth/a/users/ada", {"password": "p", "token_type": "batch"})
        token = auth_of(await leader.write("auth/a/login/ada", {"password": "p"}, token="")).client_token
        data_of(await standby.read("auth/token/lookup-self", token=token))

        await leader.delete("sys/auth/a")

        assert isinstance(await standby.read("auth/token/lookup-self", token=token), PermissionDenied)
