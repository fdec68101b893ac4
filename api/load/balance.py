"""Decides which of a node's processes accepts the next connection from their shared sockets.

Each process publishes its *load* in a table in shared memory. The load is its number of connections plus one, so that 0 can
mean that the process is *absent*: it takes no connections. A process has the *turn* to accept unless its load is clearly
above the average. Otherwise it *defers*: it leaves the connection to the others, and asks again after a pause.

While the main process has no connection, it alone has the turn, because a single client is fastest without messages between
processes. There is no lock: an outdated load only sends a connection to another process.
"""

import math
from mmap import mmap
from typing import Final

TABLE_BYTES: Final = 4096
MAIN: Final = 0
TOLERANCE: Final = 1.06
"""A process accepts while its load is at most this times the average. Strict turns would slow a burst down."""
DEFERRALS_MAX: Final = 50
"""If a process defers this often while no other takes a turn, the process with the lowest load may be hanging. That process
then counts as absent until it publishes its load again."""
_ABSENT: Final = 0
_IDLE: Final = 1  # the load of a process without connections


class Balance:
    """One process's access to the table.

    Args:
        memory: the table; zeros at first.
        number: of this process, below `process_count`.
        count_max: with this number of connections, this process accepts only if no other can.
    """

    def __init__(self, memory: mmap | bytearray, number: int, process_count: int, count_max: float = math.inf) -> None:
        cells = memoryview(memory).cast("q")
        self._turns = cells[:1]  # one counter: how many turns all processes have taken
        self._loads = cells[1 : 1 + process_count]  # by the number of the process
        self._number = number
        self._count_max = count_max
        self._seen_turns = 0  # that counter at this process's last deferral
        self._deferrals = 0  # since that counter has last changed

    def show(self, count: int, *, is_able: bool) -> None:
        """Publish the number of this process's connections, and whether it can take more."""
        self._loads[self._number] = count + 1 if is_able and count < self._count_max else _ABSENT

    def remove(self, number: int) -> None:
        """Stop leaving connections to a process."""
        self._loads[number] = _ABSENT

    def take_turn(self) -> bool:
        """Tell whether this process should accept a waiting connection. If not, ask again after a pause."""
        loads = self._loads.tolist()
        own = loads[self._number]
        present = list(filter(None, loads))
        if loads[MAIN] == _IDLE:
            has_turn = self._number == MAIN
        elif not present:  # There is no process to leave the connection to.
            has_turn = True
        else:
            has_turn = own != _ABSENT and own * len(present) <= sum(present) * TOLERANCE
        if has_turn:
            self._turns[0] += 1
        elif self._seen_turns != self._turns[0]:  # Connections are being accepted, so deferring works.
            self._seen_turns = self._turns[0]
            self._deferrals = 0
        elif self._deferrals < DEFERRALS_MAX:
            self._deferrals += 1
        else:  # The process with the lowest load has the turn, but does not take it.
            self.remove(loads.index(min(present)))
        return has_turn
