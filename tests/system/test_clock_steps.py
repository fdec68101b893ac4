"""A pause that the steady clock misses: credentials are rejected at once, and revoked only when an operator says so."""

import asyncio
from typing import Any

import pytest

from conclave.core.state.clock_steps import STEPS_MAX, Steps, extended, length_since_ns
from conclave.sdk.engine import Response
from tests.support.clocks import HOUR, Machine, exchange
from tests.support.fakes import data_of, on_loop, started_standby
from tests.system.snapshot_files import restore, saved
from tests.system.test_timekeeper import Node, restart, single

DAY = 24 * HOUR
KINDS = pytest.mark.parametrize("kind", ["service", "batch"])


def step(node: Node, seconds: int, *others: Machine) -> None:
    """Let a second pass, and set the wall clocks without telling anybody."""
    node.world.seconds += 1
    for each in (node, *others):
        each.wrong_seconds = seconds


async def created(node: Node, parent: str = "", **fields: object) -> str:
    made: Any = await node.fake.write("auth/token/create", fields, token=parent or node.fake.root)
    return str(made.auth.client_token)


async def stored_tokens(node: Node) -> int:
    await asyncio.sleep(61)
    return len(data_of(await node.fake.list("sys/leases/lookup/auth/token/create"))["keys"])


@KINDS
@pytest.mark.parametrize("seconds", [30, DAY])
@on_loop
async def test_a_token_is_rejected_from_the_first_request_until_a_correction(kind: str, seconds: int) -> None:
    async with single() as node:
        old = await node.token(20, kind)
        assert [await node.ttl(old) for _ in range(3)] == [20] * 3

        step(node, seconds)

        assert await node.ttl(old) is None
        assert not isinstance(await node.fake.write("auth/token/renew", {"token": old}), Response)
        assert await node.ttl(new := await node.token(20, kind)) == 20
        await asyncio.sleep(61)
        node.wrong_seconds = 0
        assert (await node.ttl(old), await node.ttl(new)) == (19, 20)


@on_loop
async def test_a_surviving_token_keeps_its_dates_and_its_maximum() -> None:
    async with single() as node:
        token = await created(node, ttl=2 * DAY, explicit_max_ttl=3 * DAY)
        before = data_of(await node.fake.read("auth/token/lookup-self", token=token))

        step(node, DAY)

        assert data_of(await node.fake.read("auth/token/lookup-self", token=token)) == before | {"ttl": DAY - 1}
        await node.fake.write("auth/token/renew-self", {"increment": 9 * DAY}, token=token)
        assert await node.ttl(token) == 2 * DAY - 1


@on_loop
async def test_a_child_ends_with_its_parent() -> None:
    async with single() as node:
        child = await created(node, await created(node, ttl=HOUR), ttl=2 * DAY)

        step(node, DAY)

        assert await node.ttl(child) is None


@KINDS
@pytest.mark.parametrize("resets", [0, 1])
@on_loop
async def test_a_reset_a_restore_and_a_restart_neither_revive_nor_revoke(kind: str, resets: int) -> None:
    async with single() as node:
        old, _ = await node.token(HOUR, kind), await node.token()
        content, count = await saved(node.fake), await stored_tokens(node)
        step(node, DAY)
        for _reset in range(resets):
            await node.fake.write("sys/clock/reset")

        assert isinstance(await restore(node.fake, content), Response)
        new = await node.token(HOUR, "batch")
        again = await restart(node, 600, DAY)

        assert (await again.ttl(old), await again.ttl(new), await stored_tokens(again)) == (None, 3000, count)


@on_loop
async def test_a_clock_that_is_corrected_during_a_restart_brings_the_tokens_back() -> None:
    async with single() as node:
        token = await node.token()
        step(node, DAY)
        assert await node.ttl(token) is None

        again = await restart(node, 595)
        await again.wait(4)

        assert await again.ttl(token) == 3000


@on_loop
async def test_an_accepted_step_revokes_earlier_tokens_at_their_ends_and_spares_later_ones() -> None:
    async with single() as node:
        await node.token()
        await node.token(DAY + 100)
        step(node, DAY)
        new = await node.token()
        assert await stored_tokens(node) == 3

        await node.fake.write("sys/clock/reset", {"revoke_expired": True})

        assert await stored_tokens(node) == 2
        await node.wait(100)
        assert (await stored_tokens(node), await node.ttl(new), node.conditions) == (1, HOUR - 100, [])


@pytest.mark.parametrize(("peers", "stepped", "ttl"), [("b", 0, HOUR - 1), ("bc", 0, HOUR - 1), ("bc", 1, None)])
@on_loop
async def test_the_first_request_waits_for_the_majority(peers: str, stepped: int, ttl: int | None) -> None:
    async with single() as node:
        others, token = [Machine(node.world, name) for name in peers], await node.token()
        exchange(node, *others)

        step(node, DAY, *others[:stepped])
        asyncio.get_running_loop().call_later(0.9, exchange, node, *others)

        assert await node.ttl(token) == ttl


@on_loop
async def test_a_silent_member_holds_requests_only_briefly() -> None:
    async with single() as node, asyncio.timeout(3):
        token = await node.token()
        exchange(node, Machine(node.world, "b"))

        step(node, DAY)

        assert await node.ttl(token)


@on_loop
async def test_a_standby_rejects_its_first_request() -> None:
    async with single() as node, started_standby(node.fake) as fake:
        standby, token = Node(node.world, fake, 0, node), await node.token()
        assert await standby.ttl(token)

        step(node, DAY, standby)
        asyncio.get_running_loop().call_later(0.9, exchange, node, standby)

        assert await standby.ttl(token) is None


async def _secret_id(node: Node) -> tuple[str, dict[str, Any]]:
    await node.fake.write("sys/auth/approle", {"type": "approle"})
    await node.fake.write("auth/approle/role/a", {"secret_id_ttl": HOUR, "role_id": "a"})
    made = data_of(await node.fake.write("auth/approle/role/a/secret-id"))
    return "auth/approle/login", {"role_id": "a", "secret_id": made["secret_id"]}


async def _ssh_password(node: Node) -> tuple[str, dict[str, Any]]:
    await node.fake.write("sys/mounts/ssh", {"type": "ssh", "config": {"default_lease_ttl": "1h"}})
    await node.fake.write("ssh/roles/a", {"key_type": "otp", "default_user": "a", "cidr_list": "127.0.0.0/8"})
    return "ssh/verify", {"otp": data_of(await node.fake.write("ssh/creds/a", {"ip": "127.0.0.1"}))["key"]}


async def _wrapping_token(node: Node) -> tuple[str, dict[str, Any]]:
    made: Any = await node.fake.write("sys/wrapping/wrap", {"a": "b"}, wrap_ttl_seconds=HOUR)
    return "sys/wrapping/unwrap", {"token": made.wrap_info.token}


@pytest.mark.parametrize("issue", [_secret_id, _ssh_password, _wrapping_token])
@on_loop
async def test_other_credentials_are_rejected_until_a_correction(issue: Any) -> None:
    async with single() as node:
        old = await issue(node)

        step(node, DAY)

        assert not isinstance(await node.fake.write(*old), Response)
        assert isinstance(await node.fake.write(*await issue(node)), Response)
        step(node, 0)
        assert isinstance(await node.fake.write(*old), Response)


@on_loop
async def test_a_policy_with_a_ttl_ends_by_the_wall_clock() -> None:
    async with single() as node:
        await node.fake.write("sys/policies/acl/a", {"policy": 'path "*" { capabilities = ["read"] }', "ttl": HOUR})
        token = await created(node, ttl=2 * DAY, policies=["a"])

        for seconds in (0, DAY, 0):
            step(node, seconds)
            assert isinstance(await node.fake.read("sys/mounts", token=token), Response) == (not seconds)


def test_many_steps_take_bounded_room_and_lose_no_time() -> None:
    steps: Steps = ()
    for at_ns in range(1, 101):
        steps = extended(steps, at_ns, 1)

    assert (len(steps), length_since_ns(steps, 0), length_since_ns(steps, 90)) == (STEPS_MAX, 100, 10)
