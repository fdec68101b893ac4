"""Virtual time skips waits, and rejects the tests that it cannot serve."""

import asyncio
import socket
import threading
import time

import pytest

from tests.simulator.nodes.loop import Stuck
from tests.support import loops
from tests.support.loops import NeedsRealLoop, on_loop, run_on_loop, until


@on_loop
async def test_no_timeout_expires_while_a_thread_works():
    async with asyncio.timeout(0.002):
        await asyncio.to_thread(time.sleep, 0.02)


@on_loop
async def test_a_timer_fires_beside_a_task_that_never_sleeps():
    sleeper = asyncio.ensure_future(asyncio.sleep(0.01))

    while not sleeper.done():  # noqa: ASYNC110  # the point of the test
        await asyncio.sleep(0)


@on_loop
async def test_a_condition_that_never_holds_fails():
    with pytest.raises(AssertionError, match="does not hold after 1 s"):
        await until(lambda: False, seconds=1)


def test_a_test_that_hangs_beside_a_periodic_timer_fails():
    async def tick():
        while True:  # noqa: ASYNC110  # like a node's timer
            await asyncio.sleep(1)

    with pytest.raises(Stuck):
        run_on_loop(tick())


def test_a_socket_is_rejected_even_if_the_error_is_caught():
    async def read(near):
        await asyncio.gather(asyncio.get_running_loop().sock_recv(near, 1), return_exceptions=True)

    near, far = socket.socketpair()
    near.setblocking(False)
    with near, far, pytest.raises(NeedsRealLoop, match="uses a socket, so it needs @on_real_loop"):
        run_on_loop(read(near))


def test_a_thread_beside_the_loop_is_rejected():
    async def start():
        threading.Thread(target=int, name="loose").start()
        await asyncio.sleep(0)

    with pytest.raises(NeedsRealLoop, match="runs the thread 'loose'"):
        run_on_loop(start())


def test_a_thread_that_waits_for_the_test_is_rejected(monkeypatch):
    monkeypatch.setattr(loops, "THREAD_SECONDS_MAX", 0.01)
    release = threading.Event()

    with pytest.raises(NeedsRealLoop, match="holds up a thread"):
        run_on_loop(asyncio.to_thread(release.wait))

    release.set()
