"""Requests and jobs that wait for an external system: they have their deadline, and delay nobody else."""

import asyncio

import pytest

from conclave.core.background import job_runner
from conclave.core.request.outcomes import LOST_IN_THE_MIDST
from conclave.core.request.pipeline import NO_RESPONSE
from conclave.sdk.connectors.external_calls import external_call
from conclave.sdk.engine import Operation
from tests.core.leases.test_secret_leases_failover import nodes, pass_time
from tests.support.fakes import data_of, on_loop, request_for, until


async def waiting_request(pair, node):
    """Return a request for an account whose call has arrived, and the event that lets the call finish."""
    gate = pair.outside.gates["create"] = asyncio.Event()
    asking = node.start(request_for(Operation.READ, "outside/creds/app", token=pair.leader.root))
    await until(lambda: gate._waiters)
    return asking, gate


@on_loop
async def test_a_standby_passes_on_the_deadline_of_its_listener():
    async with nodes() as pair:
        pair.outside.gates["create"] = asyncio.Event()

        outcome = await pair.standby.ask(Operation.READ, "outside/creds/app", token=pair.leader.root, seconds_max=0.05)

        assert str(outcome) == NO_RESPONSE


@on_loop
async def test_a_lease_starts_with_the_response_of_a_slow_request():
    async with nodes() as pair:
        await pair.leader.write("outside/roles/app", {"ttl": 30})
        asking, gate = await waiting_request(pair, pair.leader)

        pair.leader.clock.advance(60)
        gate.set()

        found = await pair.leader.write("sys/leases/lookup", {"lease_id": (await asking).lease.lease_id})
        assert data_of(found)["ttl"] in {29, 30}


@on_loop
async def test_a_former_leaders_call_that_takes_a_minute_is_rolled_back():
    async with nodes() as pair:
        _, gate = await waiting_request(pair, pair.leader)
        pair.fail_over()
        await until(lambda: "delete" in pair.outside.calls)
        await pass_time(pair.standby, 60)

        gate.set()
        await until(lambda: "create" in pair.outside.calls)
        await pass_time(pair.standby, 60)

        await until(lambda: not pair.outside.accounts)


@on_loop
async def test_new_settings_close_a_connection_only_after_its_requests():
    async with nodes() as pair:
        asking, gate = await waiting_request(pair, pair.leader)
        pair.outside.gates.clear()

        await pair.leader.write("outside/config", {"address": "two"})
        await pair.leader.read("outside/creds/app")

        assert pair.outside.sessions == 2
        gate.set()
        await asking
        await until(lambda: pair.outside.sessions == 1)


@on_loop
async def test_a_former_leader_sends_no_further_call(monkeypatch):
    async with nodes() as pair:

        async def call_after_failover(_operation, work):
            pair.fail_over()
            async with external_call("test", "create"):
                work()

        monkeypatch.setattr(pair.leader.vault.jobs, "expect", lambda *_: None)  # as for a rotation, which has no lease
        monkeypatch.setattr(pair.outside, "do", call_after_failover)

        assert str(await pair.leader.read("outside/creds/app")) == LOST_IN_THE_MIDST


@pytest.mark.parametrize("limit", ["RUNNING_MAX", "MOUNT_RUNNING_MAX"])
@on_loop
async def test_hanging_revocations_leave_room_for_those_of_another_system(monkeypatch, limit):
    monkeypatch.setattr(job_runner, limit, 1)
    monkeypatch.setattr(job_runner, "SLOW_SECONDS", 0)
    async with nodes() as pair:
        await pair.leader.write("outside/roles/other", {"target": "other"})
        slow, quick = [await pair.leader.read(f"outside/creds/{role}") for role in ("app", "other")]
        pair.outside.gates["delete"] = asyncio.Event()
        await pair.leader.write("sys/leases/revoke", {"lease_id": slow.lease.lease_id, "sync": False})
        await until(lambda: pair.outside.gates["delete"]._waiters)
        gate = pair.outside.gates.pop("delete")

        await pair.leader.write("sys/leases/revoke", {"lease_id": quick.lease.lease_id, "sync": False})

        await until(lambda: list(pair.outside.accounts) == [data_of(slow)["username"]])
        gate.set()


@on_loop
async def test_a_sealed_leader_sends_no_further_call(monkeypatch):
    async with nodes() as pair:

        async def call_after_sealing(_operation, work):
            await pair.leader.write("sys/seal")
            async with external_call("test", "create"):
                work()

        monkeypatch.setattr(pair.leader.vault.jobs, "expect", lambda *_: None)  # as for a rotation
        monkeypatch.setattr(pair.leader.replica, "step_down", lambda: asyncio.sleep(0))  # It has no successor.
        monkeypatch.setattr(pair.outside, "do", call_after_sealing)

        await pair.leader.read("outside/creds/app")

        assert (pair.leader.vault.is_sealed, pair.outside.accounts) == (True, {})
