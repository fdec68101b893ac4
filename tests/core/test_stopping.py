"""A vault that stops answers every request that it has accepted."""

import asyncio

import pytest

from conclave.core.contract import Operation
from conclave.core.errors import Unavailable
from tests.fakes import on_loop, request_for, started_vault


@pytest.mark.parametrize("turns", [0, 1])
@pytest.mark.parametrize("operation", [Operation.READ, Operation.UPDATE])
@on_loop
async def test_a_standby_refuses_requests_that_wait_for_the_leader(operation, turns, monkeypatch):
    async def never(*_arguments, **_named):
        await asyncio.Event().wait()

    async with started_vault() as fake:
        fake.replica.follow()
        monkeypatch.setattr(fake.replica, "read_barrier", never)
        monkeypatch.setattr(fake.vault.forwarder, "forward", never)
        answers = [fake.start(request_for(operation, "secret/data/a", token=fake.root))]
        for _ in range(turns):
            await asyncio.sleep(0)
        answers.append(fake.start(request_for(operation, "secret/data/b", token=fake.root)))

        await fake.vault.stop()

        assert [each.done() and type(each.result()) for each in answers] == [Unavailable, Unavailable]
