"""One worker process, as the main process sees it: its sockets, its start and its end.

Three socket pairs lead to a worker. `channel` carries the RPCs, and `config_sync` its keys and settings. On the control
socket, the worker reports its process id, and gets the listening sockets. Shutting that socket down tells it to stop.

The main process does not fork a worker itself, but orders it from the *fork server* (`fork_server.py`). It then adopts the
worker as its child, and so can wait for its exit. `supervisor.py` calls the methods here, and updates the reported values.
"""

import asyncio
import contextlib
import os
import signal
import socket
from typing import Final

from conclave.api.listener import Listeners
from conclave.api.load.capacity import Shortage
from conclave.core.state.http_settings import InFlight
from conclave.workers.ipc.channel import Channel
from conclave.workers.pool.fork_server import ForkServer
from conclave.workers.worker.process import Descriptors

START_SECONDS_MAX: Final = 20.0
"""A new fork server has to import the whole program."""
END_POLL_SECONDS: Final = 0.005


class Child:
    """A worker.

    Attributes:
        number: its place in the shared table with which the processes balance their connections (`api/load/balance.py`).
        pid: 0 before its start and after its end.
        is_ready: whether it has replied to the last poll in time.
        in_flight: its open requests, as of its last report.
        shortage, cache_bytes: from the same report.
    """

    config_sync: asyncio.WriteTransport
    _control: socket.socket

    def __init__(self, number: int) -> None:
        self.number = number
        self.channel = Channel()
        self.pid = 0
        self.is_ready = False
        self.in_flight: list[InFlight] = []
        self.shortage = Shortage()
        self.cache_bytes = 0
        self._open = contextlib.ExitStack()

    async def start(self, fork_server: ForkServer, audit_slots: int) -> None:
        """Have the process forked; it then waits for its first configuration. Call `end` in any case.

        Args:
            audit_slots: the descriptor of the shared memory with the locks of the audit files.

        Raises:
            OSError: it was not started.
        """
        loop = asyncio.get_running_loop()
        ours = []
        theirs = []
        with contextlib.ExitStack() as passed:  # This process closes the worker's ends once it has sent them.
            # The pairs are in the order of `Descriptors`: channel, config_sync, control.
            for kind in (socket.SOCK_STREAM, socket.SOCK_STREAM, socket.SOCK_SEQPACKET):
                one, other = socket.socketpair(type=kind)
                ours.append(self._open.enter_context(one))
                theirs.append(passed.enter_context(other).fileno())
            fork_server.order(Descriptors._make([*theirs, fork_server.memory, audit_slots]))
        channel, config_sync, self._control = ours
        self._control.setblocking(False)
        async with asyncio.timeout(START_SECONDS_MAX):
            # The worker sends its id in decimal digits. An empty read means that its end was closed without that.
            self.pid = int(await loop.sock_recv(self._control, 16) or 0)
        if not self.pid:
            raise ChildProcessError("the process could not be forked")
        transport, _ = await loop.connect_accepted_socket(lambda: self.channel, channel)
        self._open.callback(transport.abort)
        self.config_sync, _ = await loop.connect_accepted_socket(asyncio.Protocol, config_sync)
        self._open.callback(self.config_sync.abort)

    def share(self, listeners: Listeners, table: int, process_count: int) -> None:
        """Let the worker accept connections: send it the descriptors of the table and of the listening sockets."""
        sockets = listeners.sockets()
        # After the first two bytes, each byte is the number of a socket's listener. `_control_arrived` in
        # `worker/process.py` reads this message.
        numbers = bytes([self.number, process_count, *(number for number, _ in sockets)])
        try:
            socket.send_fds(self._control, [numbers], [table, *(each.fileno() for _, each in sockets)])
        except OSError:  # The supervisor replaces a worker that has stopped.
            self.stop()

    def stop(self) -> None:
        """Tell the worker to finish its requests and end."""
        self._control.shutdown(socket.SHUT_RDWR)

    async def end(self) -> int:
        """Kill the process if it still runs; return its exit code, or minus the signal that ended it."""
        self.is_ready = False
        status = 0
        if self.pid:
            os.kill(self.pid, signal.SIGKILL)  # the id cannot be reused before the process is reaped below
        self._open.close()
        while self.pid:
            ended, status = os.waitpid(self.pid, os.WNOHANG)  # noqa: ASYNC222  (it does not wait)
            if ended:
                self.pid = 0
            else:
                await asyncio.sleep(END_POLL_SECONDS)
        return os.waitstatus_to_exitcode(status)
