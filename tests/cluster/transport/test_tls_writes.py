"""Raft's messages are written at once: they overtake no other frame, and a lost peer raises no error in the sender."""

import asyncio
import socket

import pytest
import uvloop

from conclave.cluster.transport.frames import Channel, ForwardReply, Frame, Messages, Outcome
from tests.cluster.transport.test_tls import WAIT_SECONDS, End, closed, started

pytestmark = pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])


async def connected() -> tuple[End, End]:
    one, two = End(1), End(2)
    await started(one, two)
    one.dial(2, two.address())
    await one.until(lambda: len(one.connected) == 2)
    return one, two


def test_mixed_frames_stay_in_order(run):
    async def scenario() -> None:
        one, two = await connected()
        sent: list[Frame] = []
        for turn in ("rm", "mr", "rrmmr", "m", "r", "rmrmr"):
            for kind in turn:
                reply = ForwardReply(10 + len(sent), Outcome.OK, bytes(20_000 * len(sent)))
                sent.append(Messages([]) if kind == "m" else reply)
                assert one.transport.send(2, Channel.BULK, sent[-1])
            await asyncio.sleep(0)

        await two.until(lambda: len(two.frames) >= len(sent))

        assert [frame for _, frame in two.frames] == sent
        await closed(one, two)

    run(scenario())


@pytest.mark.parametrize("ending", ["close", "abort", "half-close"])
def test_a_lost_connection_is_never_reported_during_a_send(run, ending):
    async def scenario() -> None:
        one, two = await connected()
        for wire in [each.transport for each in two.transport.inbound if each.transport]:
            if ending == "half-close":
                with socket.fromfd(wire.get_extra_info("socket").fileno(), socket.AF_INET, socket.SOCK_STREAM) as plain:
                    plain.shutdown(socket.SHUT_WR)
            else:
                getattr(wire, ending)()

        async with asyncio.timeout(WAIT_SECONDS):
            while (2, Channel.BULK) not in one.disconnected:
                for _ in range(3):
                    one.transport.send(2, Channel.BULK, Messages([]))
                assert (2, Channel.BULK) not in one.disconnected
                await asyncio.sleep(0)

        await closed(one, two)

    run(scenario())
