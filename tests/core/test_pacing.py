"""Costly writes take turns with reads."""

import asyncio
from functools import partial

from conclave.core.contract import Operation
from conclave.core.errors import Sealed
from conclave.core.pacing import READING_NS, Pacer
from tests.fakes import on_loop, request_for, started_vault


@on_loop
async def test_writes_start_one_per_turn_only_after_a_recent_read() -> None:
    pacer, started = Pacer(), list[str]()

    for name, now_ns in (("first", 1), ("second", 1), ("at once", READING_NS + 1)):
        pacer.start(partial(started.append, name), now_ns)

    await asyncio.sleep(0)
    assert started == ["at once", "first"]
    await asyncio.sleep(0)
    assert started == ["at once", "first", "second"]


@on_loop
async def test_a_waiting_write_is_refused_if_the_node_is_sealed_before_its_turn() -> None:
    async with started_vault() as fake:
        await fake.write("sys/mounts/pki", {"type": "pki"})
        await fake.read("sys/mounts")
        answer = fake.start(request_for(Operation.UPDATE, "pki/issue/any", token=fake.root))

        fake.vault.seal()

        assert isinstance(await answer, Sealed)
