"""A listener at its limit of connections."""

import asyncio
import contextlib
import errno
import socket

import pytest

from conclave.api.load import capacity
from conclave.cluster.health import Check, Health
from tests.api.conftest import serve
from tests.support.fakes import on_real_loop, until

REGULAR = 12


@pytest.fixture(autouse=True)
def few_files(monkeypatch):
    monkeypatch.setattr(capacity, "current_limit", lambda: 64)


async def asking(stack, served, path):
    client = await stack.enter_async_context(served.connect())
    client.send(b"GET /v1/%b HTTP/1.1\r\nHost: a\r\n\r\n" % path)
    return client


def test_the_connection_that_was_idle_longest_makes_room(monkeypatch):
    monkeypatch.setattr(capacity, "IDLE_SECONDS_MIN", 0.05)

    async def scenario(served):
        async with contextlib.AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(served.connect()) for _ in range(2 * REGULAR)]
            return await (await asking(stack, served, b"sys/health")).receive(), await clients[0].rest()

    response, rest = serve(scenario)

    assert (response[9:12], rest) == (b"200", b"")


@pytest.mark.parametrize(("path", "expected"), [(b"sys/health", b"200 OK"), (b"secret/a", b"retry-after: 1")])
def test_beside_busy_connections_only_essential_requests_pass(path, expected, monkeypatch):
    monkeypatch.setattr(capacity, "IDLE_SECONDS_MIN", 60)

    async def scenario(served):
        served.vault.holds = True
        async with contextlib.AsyncExitStack() as stack:
            busy = [await asking(stack, served, b"a") for _ in range(REGULAR)]
            await until(lambda: len(served.vault.waiting) == REGULAR)
            served.vault.holds = False
            response = await (await asking(stack, served, path)).rest()
            for client in busy:
                client.reset()
            return response

    assert expected in serve(scenario)


def test_the_warning_lasts_until_there_is_clearly_room():
    health = Health()
    room, seen = capacity.Capacity(1, health), []
    for count in [REGULAR] + [REGULAR - 1] * 9 + [0] * capacity.FULL_SWEEPS:
        room.occupants = dict.fromkeys(range(count))
        room.sweep()
        seen.append(health.message(Check.CONNECTIONS))
    room.descriptors.release()

    assert seen == [capacity.FULL] * (9 + capacity.FULL_SWEEPS) + [""]


@on_real_loop
async def test_a_failed_accept_is_not_repeated_at_once(monkeypatch):
    monkeypatch.setattr(capacity, "RETRY_SECONDS", 60)
    attempts = []

    def take():
        attempts.append(1)
        raise OSError(errno.EMFILE, "too many open files")

    one, other = socket.socketpair()
    with one, other:
        other.send(b"a")
        intake = capacity.Intake(capacity.Capacity(), one, take)
        await until(lambda: attempts)
        for _ in range(10):
            await asyncio.sleep(0)
        intake.stop()

    assert attempts == [1]
