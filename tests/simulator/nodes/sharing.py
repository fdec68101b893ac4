"""The main process's side of workers: a register that fills a real `Feed`, and models of shared memory and LMDB."""

import asyncio
import copy
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Final

from conclave.storage.state.memory import MemoryState
from conclave.storage.state.overlay import Overlay
from conclave.storage.state.writeset import KEY_BYTES_MIN, WriteSet
from conclave.workers.ipc.lease_page import PAGE_BYTES
from conclave.workers.pool.feed import Feed
from tests.simulator.nodes.checkers import Checkers
from tests.simulator.nodes.machine import Register

RING_BYTES: Final = (500, 2_000, 20_000)
"""An entry takes about 75 bytes."""

Emit = Callable[[str, Callable[[], None]], None]
"""Performs an effect of some kind that other processes can see. The process may freeze after it."""


def storage_key(key: str) -> bytes:
    """Return the key under which `Register.flush` stores a value."""
    return f"key/{key}".encode().ljust(KEY_BYTES_MIN, b"\0")


class SharedMemory(bytearray):
    """Memory that is written in two halves, so that readers can see a torn write."""

    emit: Emit

    def __setitem__(self, place: Any, data: Any) -> None:
        start, half = place.start or 0, len(data) // 2
        self.emit("memory", partial(super().__setitem__, slice(start, start + half), data[:half]))
        self.emit("memory", partial(super().__setitem__, slice(start + half, place.stop), data[half:]))


class Directory:
    """An LMDB environment. After a snapshot has replaced it, its guests keep seeing its last flush."""

    def __init__(self, state: MemoryState) -> None:
        self.flushed = copy.copy(state)


class GuestState(MemoryState):
    """A read transaction of another process."""

    def __init__(self, directory: Directory) -> None:
        super().__init__()
        self._directory = directory
        self.refresh()

    def refresh(self) -> None:
        self._seen = self._directory.flushed._seen


class FedRegister(Register):
    """A register that calls its feed as `core.store.ReplicatedState` does, with a write set for each entry."""

    def __init__(self, name: str, state: MemoryState, checkers: Checkers, random: Random, emit: Emit) -> None:
        super().__init__(name, state, checkers)
        self.directory = Directory(state)
        self.memory = SharedMemory(PAGE_BYTES + random.choice(RING_BYTES))
        self.memory.emit = self._emit = emit
        self._random = random
        self._owned = state
        self._overlay = Overlay(state)  # only for its durable index
        self.feed = Feed(self.memory, self._overlay, lambda: (0, 0))

    def apply(self, index: int, term: int, data: bytes) -> None:
        before = dict(self.values)
        super().apply(index, term, data)
        puts = [(storage_key(key), value.encode()) for key, value in self.values.items() if before.get(key) != value]
        deletes = [storage_key(key) for key in before if key not in self.values]
        self._share(index, WriteSet(1, puts, deletes).encode() if data else b"")

    def apply_membership(self, index: int, term: int, membership: bytes) -> None:
        super().apply_membership(index, term, membership)
        self._share(index, b"")

    def _share(self, index: int, data: bytes) -> None:
        self._checkers.values_at.setdefault(index, dict(self.values))
        self.feed.applied(index, data)
        self._emit("answer", partial(self._checkers.revealed, index))  # a real store answers within the turn

    def flush(self) -> None:
        """Flush. As with a thread, guests see the result before this process's event loop does."""
        super().flush()
        self.directory.flushed = copy.copy(self._owned)
        asyncio.get_running_loop().call_later(self._random.uniform(0, 0.1), self._overlay.reload)

    def state_replaced(self) -> None:
        super().state_replaced()
        self.directory = Directory(self._owned)
        self._overlay.reload()
        self._emit("snapshot", lambda: None)
        self.feed.publish()  # the snapshot's settings cause a briefing, before the new epoch
        self._emit("snapshot", lambda: None)
        self.feed.reloaded()
