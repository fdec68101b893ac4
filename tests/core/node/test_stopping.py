"""A vault that stops answers every request that it has accepted, and starts no new work."""

import asyncio

import pytest

from conclave.sdk.engine import Operation
from conclave.sdk.errors import Sealed, Unavailable
from tests.support.fakes import on_loop, request_for, started_vault


@pytest.mark.parametrize("turns", [0, 1])
@pytest.mark.parametrize("operation", [Operation.READ, Operation.UPDATE])
@on_loop
async def test_a_standby_rejects_requests_that_wait_for_the_leader(operation, turns, monkeypatch):
    async def never(*_arguments, **_named):
        await asyncio.Event().wait()

    async with started_vault() as fake:
        fake.replica.follow()
        monkeypatch.setattr(fake.replica, "read_barrier", never)
        monkeypatch.setattr(fake.vault.forwarder, "forward", never)
        responses = [fake.start(request_for(operation, "secret/data/a", token=fake.root))]
        for _ in range(turns):
            await asyncio.sleep(0)
        responses.append(fake.start(request_for(operation, "secret/data/b", token=fake.root)))

        await fake.vault.stop()

        assert [each.done() and type(each.result()) for each in responses] == [Unavailable, Unavailable]


@on_loop
async def test_a_write_that_arrives_during_a_stop_is_rejected():
    async with started_vault() as fake:
        stopping = asyncio.create_task(fake.vault.stop())
        await asyncio.sleep(0)
        response = fake.start(request_for(Operation.UPDATE, "secret/data/a", {"data": {"a": "b"}}, token=fake.root))

        await stopping

        assert isinstance(await response, (Sealed, Unavailable))


@on_loop
async def test_a_stop_ends_although_a_new_task_unseals_the_vault():
    async with started_vault() as fake:
        keys = fake.vault.serving_keys()
        fake.vault.seal()

        async def unseal() -> None:
            fake.vault.unseal_with(keys)

        fake.vault.spawn(unseal())
        async with asyncio.timeout(30):
            await fake.vault.stop()

        assert fake.vault.is_sealed
