"""The limit of connections of one process, over all its listeners. It follows the limit of open files (`descriptors.py`).

* At the limit, the connections that have been idle longest make room for new ones.
* If none is idle, a few surplus connections are accepted, for one request each: a health check, for example.
* Further clients wait in the kernel, where they take no descriptor.

So there are two numbers: `_regular_max` is the limit, and `_total_max` also includes the places for surplus connections.
A *sweep* is the check that runs once a second.
"""

import asyncio
import logging
import math
import socket
import time
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from msgspec import Struct

from conclave.api.load.balance import MAIN, TABLE_BYTES, Balance
from conclave.api.load.descriptors import Descriptors, connections_within, current_limit
from conclave.cluster.health import Check, Health

log = logging.getLogger(__name__)

CONNECTIONS_MAX: Final = 8192
"""For each listener, if the limit of open files allows that many."""
SURPLUS_MAX: Final = 64
IDLE_SECONDS_MIN: Final = 0.5
"""A connection that was used more recently is probably about to send a request."""
RETRY_SECONDS: Final = 0.05
"""The pause between two searches for idle connections, and before the next attempt to accept."""
DEFERRAL_SECONDS: Final = 0.001
"""The pause after leaving a connection to another process."""
FULL_SWEEPS: Final = 5
"""A process counts as full until it has been a quarter below the limit for this many seconds."""
ACCEPTS_MAX: Final = 128
"""From one socket in one iteration of the event loop."""
FULL: Final = (
    "this node is at its limit of connections, and closes idle ones; check the clients and the limit of open files"
)
EVICTED: Final = "too many open connections; read before you repeat a write"
EXHAUSTED: Final = "this node has run out of file descriptors; raise its limit of open files"


class Occupant(Protocol):
    """A connection in any phase."""

    def idle_since(self) -> float:
        """Return since when it only waits for its client, by `time.perf_counter`; infinity if it is in use."""

    def abort(self, reason: str) -> None:
        """Close at once; a request without a response gets 503."""


class Shortage(Struct, array_like=True, frozen=True):
    """What one process lacks."""

    is_full: bool = False
    is_exhausted: bool = False


class Capacity:
    """Decides whether there is room for a connection.

    Attributes:
        occupants: for each connection, the object that handles it now: first the acceptor's, then the connection itself.
            A connection adds itself, and calls `release` at its end.
        deferred: the intakes that have left a connection to another process.
        worker_shortages: returns the `Shortage` of each of the node's other processes.
    """

    def __init__(self, listener_count: int = 1, health: Health | None = None) -> None:
        self.occupants: dict[object, Occupant] = {}
        self.balance = Balance(bytearray(TABLE_BYTES), number=MAIN, process_count=1)  # that of a node without workers
        self.deferred: set[Intake] = set()
        self.descriptors = Descriptors()
        self.worker_shortages: Callable[[], Iterable[Shortage]] = lambda: ()
        self._listener_count = listener_count
        self._health = health
        self._full_sweeps = 0  # counts down from `FULL_SWEEPS`; this process counts as full until it is 0
        self._next_search_seconds = 0.0
        self._set_limits()

    def _set_limits(self) -> None:
        available = connections_within(current_limit())
        self._total_max = min(available, self._listener_count * CONNECTIONS_MAX + SURPLUS_MAX)
        self._regular_max = self._total_max - min(SURPLUS_MAX, self._total_max // 4)

    @property
    def is_exceeded(self) -> bool:
        """Whether there are surplus connections."""
        return len(self.occupants) > self._regular_max

    @property
    def shortage(self) -> Shortage:
        """The state of this process."""
        return Shortage(self._full_sweeps > 0, self.descriptors.are_exhausted)

    def release(self, connection: object) -> None:
        """Free the place of a connection."""
        self.occupants.pop(connection, None)
        self.show_load()
        # With one connection less, it may be this process's turn to accept (`balance.py`). So these pauses end early.
        while self.deferred:
            self.deferred.pop().resume()

    def show_load(self) -> None:
        """Tell the other processes how many connections this one has."""
        count = len(self.occupants)
        self.balance.show(count, is_able=count < self._regular_max and not self.descriptors.are_exhausted)

    def has_room(self) -> bool:
        """Tell whether another connection may be accepted. At the limit, close idle ones."""
        count = len(self.occupants)
        if count >= self._regular_max:
            self._full_sweeps = FULL_SWEEPS
            self.close_idle()
        # `count` is from before `close_idle`. So at `_total_max`, the freed places count only at the next call.
        return count < self._total_max

    def close_idle(self) -> None:
        """Close the connections that have been idle longest: several, because each search visits all."""
        now = time.perf_counter()
        if now >= self._next_search_seconds:
            self._next_search_seconds = now + RETRY_SECONDS
            # The goal is `surplus_max` below the limit. With 8200 connections and a limit of 8192, up to 8 + 64 are closed.
            excess = max(0, len(self.occupants) - self._regular_max)
            surplus_max = self._total_max - self._regular_max
            self._close(excess + surplus_max, idle_since_max=now - IDLE_SECONDS_MIN)

    def _close(self, count: int, idle_since_max: float) -> None:
        idle = [each for each in self.occupants.values() if each.idle_since() <= idle_since_max]
        for each in sorted(idle, key=lambda each: each.idle_since())[:count]:
            each.abort(EVICTED)

    def sweep(self) -> None:
        """Follow the limit of open files, and report the conditions; called once a second."""
        previous_max = self._total_max
        count = len(self.occupants)
        self._set_limits()
        is_lowered = self._total_max < previous_max
        if is_lowered and count > self._total_max:
            # The log needs descriptors more than clients do, so even connections in use are closed.
            self._close(count - self._regular_max, idle_since_max=math.inf)
        if count >= self._regular_max:
            self._full_sweeps = FULL_SWEEPS
        elif self._full_sweeps and count < self._regular_max * 3 // 4:
            self._full_sweeps -= 1
        self.descriptors.probe()
        self.show_load()
        shortages = [self.shortage, *self.worker_shortages()]
        self._report(Check.CONNECTIONS, FULL if any(each.is_full for each in shortages) else "")
        self._report(Check.FILE_DESCRIPTORS, EXHAUSTED if any(each.is_exhausted for each in shortages) else "")

    def _report(self, check: Check, message: str) -> None:
        if self._health is None:
            return
        if message and not self._health.message(check):
            log.warning(message, extra={"connections": len(self.occupants), "open_files_max": current_limit()})
        self._health.report(check, message)


class Intake:
    """Takes connections from a listening socket while this process has room, until `stop`.

    The processes of a node share the socket. One that has too large a share of the connections pauses, and so leaves the next
    client to another process (`balance.py`).

    Args:
        take: accepts one connection; raises `BlockingIOError` if none waits.
    """

    def __init__(self, capacity: Capacity, source: socket.socket, take: Callable[[], None]) -> None:
        self._capacity = capacity
        self._descriptor = source.fileno()
        self._take = take
        self._loop = asyncio.get_running_loop()
        self._pause: asyncio.TimerHandle | None = None
        self._loop.add_reader(self._descriptor, self._readable)

    def resume(self) -> None:
        """End a pause."""
        self.stop()
        self._loop.add_reader(self._descriptor, self._readable)

    def stop(self) -> None:
        self._capacity.deferred.discard(self)
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self._descriptor)

    def _readable(self) -> None:
        capacity = self._capacity
        try:
            for taken in range(ACCEPTS_MAX):
                capacity.show_load()
                if not capacity.balance.take_turn():
                    # Only the first attempt knows that a client waits. After a later one, a pause may be needless: if
                    # another client does wait, the event loop calls this method again.
                    if taken == 0:
                        self._wait(DEFERRAL_SECONDS)
                        capacity.deferred.add(self)
                    return
                if not capacity.has_room():
                    self._wait(RETRY_SECONDS)
                    return
                self._take()
        except BlockingIOError, ConnectionError:
            return
        except OSError as error:  # There is no descriptor, or no memory. The socket stays readable.
            log.debug("cannot accept a connection", extra={"reason": str(error)})
            capacity.balance.show(0, is_able=False)
            capacity.descriptors.release()  # This frees the spare descriptors, for health checks.
            capacity.close_idle()
            self._wait(RETRY_SECONDS)

    def _wait(self, seconds: float) -> None:
        self.stop()
        self._pause = self._loop.call_later(seconds, self.resume)
