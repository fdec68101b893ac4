"""What the tests of the auth method and the engine `gcp` share."""

import asyncio
import itertools
import time
from contextlib import contextmanager
from functools import cache

from conclave.crypto import google_keys
from conclave.providers.google import keys
from conclave.sdk.connectors import deadlines
from tests.clients import client
from tests.support.providers.google_cloud import google_cloud, private_key

_can_sign = cache(google_keys._can_sign)  # Checking a key takes longer than the rest of a test.


def use_stock_of_keys(monkeypatch):
    """Take new keys from a stock, from its start."""
    numbers = itertools.count(1)
    monkeypatch.setattr(keys, "_generate", lambda _: private_key(next(numbers)))
    monkeypatch.setattr(google_keys, "_can_sign", _can_sign)


@contextmanager
def vault_and_google(monkeypatch):
    """Yield a vault and a mock with one clock. The pauses of retries move it, and take no time."""
    pauses = []

    async def skip(_, seconds):
        pauses.append(seconds)
        vault.fake.clock.advance(seconds)
        await asyncio.sleep(0)

    use_stock_of_keys(monkeypatch)
    monkeypatch.setattr(deadlines.Clock, "now", lambda _: time.monotonic() + sum(pauses))
    monkeypatch.setattr(deadlines.Clock, "sleep", skip)
    with google_cloud() as google, client() as vault:
        google.now = lambda: vault.fake.clock.now_ns / 1e9
        yield vault, google


def pass_time(vault, seconds):
    """Advance the clock, and wait for the jobs that are then due."""

    async def finished():
        while running := list(vault.fake.vault.jobs._running.values()):
            await asyncio.wait(running)
            for _ in range(50):
                await asyncio.sleep(0)

    vault.pass_time(seconds)
    vault.run(finished())
