"""Jobs share the leader: no backlog keeps another job waiting, or the event loop busy."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager

import pytest

from conclave.api.protocol.envelope import respond
from conclave.core.background import job_runner
from conclave.sdk import Operation
from conclave.sdk.errors import InvalidRequest, NotFound, Unavailable
from tests.support.accounts import Accounts, forgotten
from tests.support.fakes import data_of, on_loop, request_for, started_vault


class Timed(Accounts):
    """Each revocation first computes, and then waits for its system."""

    def __init__(self):
        super().__init__()
        self.begun, self.seconds, self.compute = [], 0.1, lambda: None

    async def end_lease(self, ctx, lease):
        self.begun.append(lease.id)
        self.compute()
        await asyncio.sleep(self.seconds + len(self.begun) % 7 / 1000)
        return await super().end_lease(ctx, lease)


@asynccontextmanager
async def timed():
    engine = Timed()
    async with started_vault(engines={"accounts": engine}) as fake:
        yield fake, engine


async def lease(fake, count, mount, namespace="", role="app"):
    await fake.write(f"{namespace}sys/mounts/{mount}", {"type": "accounts"})
    await fake.write(f"{namespace}{mount}/roles/{role}", {"target": role})
    for _ in range(count):
        data_of(await fake.read(f"{namespace}{mount}/creds/{role}"))


BACKLOGS = {
    "mounts": [(f"m{number}", "team/") for number in range(12)],
    "child namespaces": [("m", f"team/n{number}/") for number in range(12)],
    "another mount": [("m", "")] * 12,
    "another system": [("own", "")] * 12,
}


@pytest.mark.parametrize("limit", ["RUNNING_MAX", "MOUNT_RUNNING_MAX"])
@pytest.mark.parametrize("backlog", BACKLOGS)
@on_loop
async def test_a_backlog_does_not_keep_other_jobs_waiting(monkeypatch, backlog, limit):
    monkeypatch.setattr(job_runner, limit, 2)
    async with timed() as (fake, engine):
        await fake.write("sys/namespaces/team")
        for number, (mount, namespace) in enumerate(BACKLOGS[backlog]):
            await fake.write(f"team/sys/namespaces/n{number}")
            await lease(fake, 3, mount, namespace)
        await lease(fake, 3, "own", role="urgent")
        for mount, namespace in BACKLOGS[backlog]:
            await fake.write(f"{namespace}sys/leases/revoke-prefix/{mount}/creds/app", {"sync": False})

        await fake.write("sys/leases/revoke-prefix/own/creds/urgent", {"sync": False})

        await asyncio.sleep(0.5)
        assert sum("urgent" in each for each in engine.begun) == 3
        await asyncio.sleep(10)
        assert not engine.outside.accounts


@on_loop
async def test_a_synchronous_revocation_leaves_room_for_other_jobs(monkeypatch):
    monkeypatch.setattr(job_runner, "RUNNING_MAX", 20)
    async with timed() as (fake, engine):
        await lease(fake, 30, "many")
        await lease(fake, 1, "own")
        revoking = asyncio.ensure_future(fake.write("sys/leases/revoke-prefix/many"))
        await asyncio.sleep(0.02)

        await fake.write("sys/leases/revoke-prefix/own", {"sync": False})

        await asyncio.sleep(0.02)
        assert engine.begun[-1].startswith("own/")
        await revoking


async def expire(fake):
    fake.clock.advance(3601)
    fake.vault.background.wake()


WAYS = {
    "prefix": lambda fake: fake.write("sys/leases/revoke-prefix/m"),
    "background": lambda fake: fake.write("sys/leases/revoke-prefix/m", {"sync": False}),
    "force": lambda fake: fake.write("sys/leases/revoke-force/m"),
    "token": lambda fake: fake.write("auth/token/revoke-self"),
    "unmount": lambda fake: fake.delete("sys/mounts/m"),
    "expiry": expire,
}


@pytest.mark.parametrize("way", WAYS)
@on_loop
async def test_the_event_loop_does_other_work_between_costly_revocations(way):
    async with timed() as (fake, engine):
        await lease(fake, 40, "m")
        served = []
        bursts = Counter()

        def compute():
            fake.clock.advance(0.02)
            bursts[len(served)] += 1
            asyncio.get_running_loop().call_soon(served.append, None)

        engine.compute = compute

        await WAYS[way](fake)

        await asyncio.sleep(10)
        assert not engine.outside.accounts
        assert max(bursts.values()) <= 2


@pytest.mark.parametrize(("count", "status"), [(8, 0), (70, 202)])
@on_loop
async def test_a_forced_revocation_forgets_no_lease_while_revocations_succeed(monkeypatch, count, status):
    monkeypatch.setattr(job_runner, "FINISHED_MAX", 1)
    monkeypatch.setattr(job_runner, "MOUNT_RUNNING_MAX", 1)
    async with timed() as (fake, engine):
        await lease(fake, count, "m")
        engine.seconds = 3

        assert (await fake.write("sys/leases/revoke-force/m")).status == status

        await asyncio.sleep(300)
        assert not engine.outside.accounts


@on_loop
async def test_a_forced_revocation_forgets_the_leases_of_a_silent_system():
    async with timed() as (fake, engine):
        await lease(fake, 3, "m")
        engine.seconds = 6

        await fake.write("sys/leases/revoke-force/m")

        assert len(engine.outside.accounts) == 3
        assert isinstance(await fake.list("sys/leases/lookup/m"), NotFound)


def break_system(engine, target, error):
    """Let the revocations at one system fail, or hang if there is no error."""
    working = engine.end_lease

    async def end_lease(ctx, held):
        if held.target != target:
            return await working(ctx, held)
        engine.begun.append(held.id)
        await asyncio.sleep(0 if error else 1000)
        raise error("broken")

    engine.end_lease = end_lease


@pytest.mark.parametrize("error", [InvalidRequest, Unavailable, None])
@pytest.mark.parametrize("broken", "ab")
@on_loop
async def test_a_forced_revocation_tries_each_lease_and_counts_the_forgotten(monkeypatch, broken, error):
    monkeypatch.setattr(job_runner, "FINISHED_MAX", 3)
    monkeypatch.setattr(job_runner, "MOUNT_RUNNING_MAX", 1)
    async with timed() as (fake, engine):
        for role in "ab":
            await lease(fake, 40, "m", role=role)
        engine.seconds = 1
        break_system(engine, broken, error)

        response = await fake.write("sys/leases/revoke-force/m")

        assert (len(set(engine.begun)), len(engine.outside.accounts), forgotten(response)) == (80, 40, 40)
        assert respond(request_for(Operation.UPDATE, "sys/leases/revoke-force/m"), response).status == 204
        assert isinstance(await fake.list("sys/leases/lookup/m"), NotFound)


@on_loop
async def test_a_forced_revocation_that_runs_out_of_time_keeps_the_other_leases(monkeypatch):
    monkeypatch.setattr(job_runner, "FINISHED_MAX", 1)
    async with timed() as (fake, engine):
        await lease(fake, 100, "m")
        break_system(engine, "app", None)

        first, second = [await fake.write("sys/leases/revoke-force/m") for _ in range(2)]

        assert (first.status, forgotten(first) + forgotten(second), len(set(engine.begun))) == (202, 100, 100)


@on_loop
async def test_a_lease_that_is_issued_during_a_forced_revocation_is_not_forgotten():
    async with timed() as (fake, engine):
        await lease(fake, 1, "m")
        engine.seconds = 3
        forcing = asyncio.ensure_future(fake.write("sys/leases/revoke-force/m"))
        await asyncio.sleep(1)
        fake.clock.advance(1)

        await lease(fake, 1, "m")

        await forcing
        await asyncio.sleep(10)
        assert not engine.outside.accounts
