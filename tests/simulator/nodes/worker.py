"""A worker process around a real `Mirror`. It takes the steps of `LocalState`, and may pause between any two."""

import asyncio
import contextlib
from collections.abc import Callable
from random import Random
from typing import Final, NamedTuple

from conclave.cluster.errors import ClusterError
from conclave.workers.ipc.lease_page import Status
from conclave.workers.worker.mirror import Mirror
from tests.simulator.nodes.checkers import Checkers
from tests.simulator.nodes.clients import KEYS
from tests.simulator.nodes.machine import REJECTED, Outcome, Reply, Request
from tests.simulator.nodes.server import Server
from tests.simulator.nodes.sharing import FedRegister, GuestState, storage_key

FOLLOW_SECONDS_MAX: Final = 0.06
PAUSE_CHANCES: Final = (0.001, 0.004, 0.02)
"""Of a pause before each step; a worker draws one."""
STORAGE_KEYS: Final = {key: storage_key(key) for key in ("probe", *(f"k{number}" for number in range(KEYS)))}


class Read(NamedTuple):
    """A client's request."""

    request: Request
    answered: Callable[[Reply], None]
    index_min: int  # the newest entry that any client could know at its arrival
    is_confirmed: bool = False


class Worker:
    """One life of a worker.

    Attributes:
        reads: waiting requests.
    """

    def __init__(
        self, server: Server, machine: FedRegister, checkers: Checkers, random: Random, note: Callable[[str, str], None]
    ) -> None:
        self.reads: asyncio.Queue[Read] = asyncio.Queue()
        self._server = server
        self._main = server.process
        self._feed = machine.feed
        self._mirror = Mirror(machine.memory, lambda: GuestState(machine.directory))
        self._checkers = checkers
        self._random = random
        self._note = lambda kind: note(kind, server.name)
        self._pause_chance = 0.0 if server.faults.is_quiet else random.choice(PAUSE_CHANCES)
        self._epoch = 0

    async def run(self) -> None:
        """Answer reads, and follow the feed between them."""
        while True:
            read = None
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._random.uniform(0, FOLLOW_SECONDS_MAX)):
                    read = await self.reads.get()
            try:
                await (self._keep_up() if read is None else self._serve(read))
            except Exception as error:  # noqa: BLE001  # nobody awaits this task
                self._checkers.fail(f"a worker of {self._server.name} failed: {error!r}")

    async def _serve(self, read: Read) -> None:
        status = await self._follow()
        if status is None:
            self._note("relayed read")
            self._main.post(self._server.ask, read.request, read.answered)
        elif self._mirror.has_read_lease(status, self._main.boot_seconds()) or read.is_confirmed:
            self._note("barrier read" if read.is_confirmed else "lease read")
            if self._main.is_frozen:
                self._note("read beside a frozen main process")
            self._check_fresh(read.index_min)
            self._checkers.reads += 1
            value = self._values().get(read.request.key)
            read.answered(Reply(Outcome.DONE, value is not None, value))
        else:
            self._main.start(self._pass_barrier(read), name="barrier")

    async def _pass_barrier(self, read: Read) -> None:
        """In the main process, as `workers.host.Host` does."""
        try:
            if not self._server.node.has_read_lease():
                await self._server.node.read_barrier()
                self._feed.publish()
        except ClusterError:
            read.answered(REJECTED)
        else:
            self._main.post(self.reads.put_nowait, read._replace(is_confirmed=True))

    async def _keep_up(self) -> None:
        """Follow and trim; also check the state that a read would get now."""
        index_min, overlay = self._checkers.revealed_index, self._mirror.overlay
        status = await self._follow()
        if status is None:
            return
        if self._mirror.has_read_lease(status, self._main.boot_seconds()):
            self._check_fresh(index_min)
        durable_index = overlay.durable_index
        self._mirror.trim(status)
        self._check_state()
        if overlay.durable_index > durable_index:
            self._note("trim")
            if overlay._state.applied[0] > status.durable_index:
                self._note("flush ahead of the page")

    async def _follow(self) -> Status | None:
        """Read the page and apply its entries; return None if either fails."""
        mirror = self._mirror
        await self._maybe_pause()
        status = mirror.page.read()
        if status is None:
            self._note("torn page")
            return None
        await self._maybe_pause()
        was_open, resets = mirror.is_open, mirror.resets
        has_followed = mirror.follow(status)
        if was_open and mirror.resets != resets:
            self._note("overtaken" if status.epoch == self._epoch else "new epoch")
        self._epoch = status.epoch
        self._check_state()
        await self._maybe_pause()
        return status if has_followed else None

    async def _maybe_pause(self) -> None:
        if self._random.random() < self._pause_chance:
            self._note("pause")
            await asyncio.sleep(self._random.uniform(0, self._random.choice([0.1, 0.5, 3.0])))

    def _values(self) -> dict[str, str]:
        found = ((key, self._mirror.overlay.get(stored, uncommitted=False)) for key, stored in STORAGE_KEYS.items())
        return {key: value.decode() for key, value in found if value is not None}

    def _check_state(self) -> None:
        if self._mirror.is_open:
            self._checkers.mirrors(self._server.name, self._mirror.overlay.applied_index, self._values())

    def _check_fresh(self, index_min: int) -> None:
        self._checkers.worker_reads(self._server.name, self._mirror.overlay.applied_index, index_min)
