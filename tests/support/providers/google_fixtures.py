"""What the tests of the auth method and the engine `gcp` share."""

import asyncio
import itertools
from contextlib import contextmanager
from functools import cache

from conclave.providers.google import credentials, keys
from conclave.sdk.connectors import retries
from tests.clients import client
from tests.support.providers.google_cloud import google_cloud, private_key

_can_sign = cache(credentials._can_sign)  # Checking a key takes longer than the rest of a test.


@contextmanager
def vault_and_google(monkeypatch):
    """Yield a vault and a mock with one clock. Retries do not pause, and new keys come from a stock."""
    numbers = itertools.count(1)
    monkeypatch.setattr(retries, "FIRST_PAUSE_SECONDS", 0)
    monkeypatch.setattr(keys, "_generate", lambda _: private_key(next(numbers)))
    monkeypatch.setattr(credentials, "_can_sign", _can_sign)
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
