"""Accounts in an external system while leaders die: none is left without a lease, and no lease without its account."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from conclave.core.background.job_runner import NOT_WRITTEN
from conclave.core.leases.secret_leases import SETTLE_SECONDS
from conclave.core.request.outcomes import Outcome
from conclave.core.request.pipeline import NO_RESPONSE
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.messages import REQUEST_SECONDS_MAX
from tests.clients import rejection
from tests.core.node.test_forwarding import Pair
from tests.support.accounts import Accounts, Outside
from tests.support.fakes import FakeVault, data_of, on_loop, request_for, started_standby, started_vault, until


class Nodes(Pair):
    """A leader and a standby, whose engines manage the same system."""

    outside: Outside

    async def credentials(self, *, commits: int) -> Outcome:
        """Ask the standby for an account; the leader dies after so many of its entries, and never answers."""
        leader = self.leader.replica
        leader.holds, leader.loses_responses, leader.asked = True, True, []
        response = self.standby.start(request_for(Operation.READ, "outside/creds/app", token=self.leader.root))
        for _ in range(commits):
            await until(lambda: bool(leader.waiting) or any(each.done() for each in leader.asked))
            leader.commit(1)
        await until(lambda: bool(leader.waiting) or any(each.done() for each in leader.asked))
        self.fail_over()
        leader.broken.set()
        return await response

    async def leases(self) -> list[str]:
        listed = await self.standby.list("sys/leases/lookup/outside/creds/app")
        return data_of(listed)["keys"] if isinstance(listed, Response) else []


@asynccontextmanager
async def nodes() -> AsyncIterator[Nodes]:
    outside = Outside()
    async with (
        started_vault(engines={"accounts": Accounts(outside)}) as leader,
        started_standby(leader, engines={"accounts": Accounts(outside)}) as standby,
    ):
        await leader.write("sys/mounts/outside", {"type": "accounts"})
        await leader.write("outside/roles/app", {})
        both = Nodes(leader, standby)
        both.outside = outside
        yield both


async def pass_time(fake: FakeVault, seconds: float) -> None:
    fake.clock.advance(seconds)
    fake.vault.jobs._wake.set()
    fake.vault.background._wake.set()
    for _ in range(200):
        await asyncio.sleep(0)


@pytest.mark.parametrize("commits", range(4))
@on_loop
async def test_wherever_the_leader_dies_accounts_and_leases_agree(commits: int) -> None:
    async with nodes() as pair:
        outcome = await pair.credentials(commits=commits)
        await pass_time(pair.standby, 1)

        told = {data_of(outcome)["username"]} if isinstance(outcome, Response) else set()
        assert told <= set(pair.outside.accounts)
        assert len(pair.outside.accounts) == len(await pair.leases())


@on_loop
async def test_an_order_that_a_dead_leader_gave_and_that_is_carried_out_late_is_undone_too() -> None:
    async with nodes() as pair:
        pair.outside.gates["create"] = asyncio.Event()
        asking = pair.leader.start(request_for(Operation.READ, "outside/creds/app", token=pair.leader.root))
        await until(lambda: pair.outside.reached.get("create") == 1)

        pair.fail_over()
        await until(lambda: pair.outside.reached.get("delete") == 1)
        pair.outside.gates["create"].set()
        await until(lambda: len(pair.outside.accounts) == 1)
        assert not isinstance(await asking, Response)
        await pass_time(pair.standby, SETTLE_SECONDS + 1)

        assert pair.outside.accounts == {}
        assert await pair.leases() == []


@on_loop
async def test_a_node_that_leads_no_more_gives_no_orders() -> None:
    async with nodes() as pair:
        pair.outside.has_turns = asyncio.Event()
        asking = pair.leader.start(request_for(Operation.READ, "outside/creds/app", token=pair.leader.root))
        await until(lambda: pair.outside.waiting == 1)

        pair.fail_over()
        pair.outside.has_turns.set()

        assert not isinstance(await asking, Response)
        await pass_time(pair.standby, 1)
        assert "create" not in pair.outside.reached


@on_loop
async def test_a_node_that_was_frozen_for_long_gives_no_orders() -> None:
    async with nodes() as pair:
        leader = pair.leader.replica
        leader.holds = True
        asking = pair.leader.start(request_for(Operation.READ, "outside/creds/app", token=pair.leader.root))
        await until(lambda: bool(leader.waiting))

        pair.leader.clock.advance(REQUEST_SECONDS_MAX + 1)
        leader.holds = False
        leader.commit(len(leader.waiting))

        assert str(await asking) == NO_RESPONSE
        assert "create" not in pair.outside.reached


@on_loop
async def test_a_revocation_goes_on_with_the_next_leader() -> None:
    async with nodes() as pair:
        made = await pair.leader.read("outside/creds/app")
        assert isinstance(made, Response)
        assert made.lease is not None
        pair.outside.is_down = True
        await pair.leader.write("sys/leases/revoke", {"lease_id": made.lease.lease_id})

        pair.fail_over()
        pair.outside.is_down = False
        await pass_time(pair.standby, 6)

        assert pair.outside.accounts == {}
        assert await pair.leases() == []


@on_loop
async def test_a_task_goes_on_with_the_next_leader() -> None:
    async with nodes() as pair:
        await pair.leader.write("outside/notes/a")

        pair.fail_over()
        await pass_time(pair.standby, 11)

        assert data_of(await pair.standby.read("outside/notes/a")) == {"count": 1}


@on_loop
async def test_a_node_that_leads_no_more_has_nothing_open() -> None:
    async with nodes() as pair:
        await pair.leader.read("outside/creds/app")
        assert pair.outside.sessions == 1

        pair.fail_over()
        await until(lambda: pair.outside.sessions == 0)


@on_loop
async def test_a_revocation_whose_end_could_not_be_written_down_is_to_be_tried_again() -> None:
    async with nodes() as pair:
        made = await pair.leader.read("outside/creds/app")
        assert isinstance(made, Response)
        assert made.lease is not None
        pair.outside.gates["delete"] = asyncio.Event()
        lease = {"lease_id": made.lease.lease_id}
        revoking = pair.leader.start(request_for(Operation.UPDATE, "sys/leases/revoke", lease, token=pair.leader.root))
        await until(lambda: pair.outside.reached.get("delete") == 1)

        pair.leader.replica.is_overloaded = True
        pair.outside.gates["delete"].set()

        assert rejection(await revoking) == f"Unavailable: {NOT_WRITTEN}"
        pair.leader.replica.is_overloaded = False
        await pass_time(pair.leader, 2)
        assert isinstance(await pair.leader.write("sys/leases/lookup", lease), InvalidRequest)


@on_loop
async def test_a_node_that_may_lead_no_more_does_not_say_that_there_is_no_such_lease() -> None:
    async with nodes() as pair:
        leader = pair.leader.replica
        leader.is_leased = leader.has_quorum = False
        fields = {"lease_id": "outside/creds/app/made-by-the-next-leader"}

        asking = pair.leader.start(request_for(Operation.UPDATE, "sys/leases/renew", fields, token=pair.leader.root))
        for _ in range(100):
            await asyncio.sleep(0)

        assert not asking.done()
        leader.is_leased = leader.has_quorum = True
        assert "lease not found" in str(await asking)
