"""Userpass users change their own password."""

import asyncio

import pytest

from conclave.core.login.lockout import DEFAULTS
from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from tests.clients import auth_of
from tests.support.fakes import on_loop, started_vault

DENY = 'capabilities = ["deny"]'
APPROVAL = """capabilities = ["update"]
control_group = { factor "leads" { identity { group_names = ["leads"], approvals = 1 } } }"""


async def bob(vault, rules="# none", *, mount="userpass", within="", **fields):
    await vault.write(f"{within}sys/auth/{mount}", {"type": "userpass"})
    assert isinstance(await vault.write(f"{within}sys/policies/acl/own", {"policy": rules}), Response)
    await vault.write(f"{within}auth/{mount}/users/bob", {"password": "old", "token_policies": "own", **fields})
    return auth_of(await vault.write(f"{within}auth/{mount}/login/Bob", {"password": "old"}, token="")).client_token


async def change(vault, token, current="old", new="new", within=""):
    fields = {"current_password": current, "password": new}
    return await vault.write(f"{within}auth/userpass/change-password", fields, token=token)


async def fits(vault, password):
    return isinstance(await vault.write("auth/userpass/login/bob", {"password": password}, token=""), Response)


@pytest.mark.parametrize("fields", [{}, {"token_type": "batch"}, {"token_no_default_policy": True}])
@on_loop
async def test_the_change_needs_no_policy(fields):
    async with started_vault() as vault:
        await change(vault, await bob(vault, **fields))

        assert (await fits(vault, "old"), await fits(vault, "new")) == (False, True)


@pytest.mark.parametrize(("current", "new"), [("wrong", "new"), ("", "new"), ("old", ""), ("old", "x" * 73)])
@on_loop
async def test_a_wrong_or_missing_password_changes_nothing(current, new):
    async with started_vault() as vault:
        assert isinstance(await change(vault, await bob(vault), current, new), InvalidRequest)
        assert await fits(vault, "old")


@pytest.mark.parametrize(
    ("path", "rule"),
    [
        *((path, DENY) for path in ("*", "change-password", "users/*", "users/+/password", "users/BOB/password")),
        ("users/bob/password", APPROVAL),
        ("users/bob/password", 'capabilities = ["update"], denied_parameters = { password = ["new"] }'),
    ],
)
@on_loop
async def test_a_guard_holds(path, rule):
    async with started_vault() as vault:
        token = await bob(vault, f'path "auth/userpass/{path}" {{ {rule} }}')

        assert isinstance(await change(vault, token), PermissionDenied)


@on_loop
async def test_only_the_token_of_a_login_at_this_mount_has_a_user():
    async with started_vault() as vault:
        other = await bob(vault, mount="other")
        parent = await bob(vault, 'path "auth/token/create" { capabilities = ["update"] }')
        child = auth_of(await vault.write("auth/token/create", {"meta": {"username": "bob"}}, token=parent))

        assert isinstance(await change(vault, other), PermissionDenied)
        assert isinstance(await change(vault, child.client_token), PermissionDenied)


@on_loop
async def test_a_namesake_in_the_parent_namespace_is_another_user():
    async with started_vault() as vault:
        await vault.write("sys/namespaces/team", {})
        outer, inner = await bob(vault), await bob(vault, within="team/")

        assert isinstance(await change(vault, outer, within="team/"), PermissionDenied)
        assert isinstance(await change(vault, inner, within="team/"), Response)


@on_loop
async def test_wrong_passwords_lock_the_change_and_the_login():
    async with started_vault() as vault:
        token = await bob(vault)

        results = await asyncio.gather(*(change(vault, token, "wrong") for _ in range(DEFAULTS.threshold + 2)))

        assert sum(isinstance(each, InvalidRequest) for each in results) == DEFAULTS.threshold
        assert isinstance(await change(vault, token), PermissionDenied)
        assert not await fits(vault, "old")


@on_loop
async def test_a_deleted_user_does_not_come_back():
    async with started_vault() as vault:
        token = await bob(vault)

        await asyncio.gather(change(vault, token), vault.delete("auth/userpass/users/bob"))

        assert not await fits(vault, "new")


@pytest.mark.parametrize(("new", "count"), [("1", 1), ("x" * 7, 1), ("x" * 8, 0)])
@pytest.mark.parametrize("route", ["change-password", "users/bob/password"])
@on_loop
async def test_a_short_password_is_accepted_with_advice(route, new, count):
    async with started_vault() as vault:
        token = await bob(vault, 'path "auth/userpass/users/bob/password" { capabilities = ["update"] }')
        current = {"current_password": "old"} if route == "change-password" else {}

        changed = await vault.write(f"auth/userpass/{route}", {"password": new, **current}, token=token)

        assert (len(changed.warnings), bool(changed.has_only_advice)) == (count, bool(count))
        assert await fits(vault, new)
