"""Runs a node in memory from ordinary functions. Its event loop runs only during these calls."""

import asyncio
from collections.abc import Coroutine
from typing import Any

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Request
from conclave.testing.vault import FakeVault


class Driver:
    """A node and its event loop."""

    def __init__(self, fake: FakeVault, loop: asyncio.AbstractEventLoop) -> None:
        self.fake = fake
        self._loop = loop

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the node's event loop."""
        return self._loop.run_until_complete(work)

    def send(self, request: Request) -> Outcome:
        """Return the outcome of a request."""

        async def outcome() -> Outcome:
            return await self.fake.start(request)

        return self.run(outcome())

    def turn(self, count: int = 1) -> None:
        """Run some iterations of the event loop."""
        for _ in range(count):
            self.run(asyncio.sleep(0))

    def catch_up(self) -> None:
        """Do all background work that is due by the node's clock, and wait for it, also in external systems."""
        self.run(self.due_work())

    async def due_work(self) -> None:
        """Do what `catch_up` does, for a caller that is already on the node's event loop."""
        vault = self.fake.vault
        replica = self.fake.replica
        # Work can cause more work: an expired lease becomes a job, for example. So rounds are repeated until one of them adds
        # no entry to the log.
        index_before_round = None
        while vault.leads and index_before_round != replica.index:
            index_before_round = replica.index
            while await self.fake.clean_up():  # Each call does one step, and returns False once nothing is due.
                pass
            await vault.jobs.catch_up()
