"""The fork server: an idle process from which workers are forked.

It is forked from the main process after the imports, and before there are threads, open data files or unsealed keys. So
workers share the memory of the program, start within milliseconds, and inherit nothing that a seal would have to remove.

The main process *orders* a worker by sending the worker's descriptors over a socket. The fork server forks a middle process,
which forks the worker and exits. The main process is a subreaper, so it adopts the orphaned worker. The worker then ends with
the main process, but not with the fork server.

If the fork server is lost, the main process may have threads and keys by then. So the replacement is not forked, but is a new
interpreter that runs this module. Source: prctl(2).
"""

import contextlib
import ctypes
import errno
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

import uvloop

import conclave
from conclave import revision
from conclave.formats.pem import memory_file
from conclave.telemetry.runtime import settle_memory, share_interpreter
from conclave.workers.ipc.ring import MEMORY_BYTES
from conclave.workers.worker import process
from conclave.workers.worker.process import Descriptors

ADOPTION_POLL_SECONDS: Final = 0.001
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NAME: Final = 15
_PR_SET_CHILD_SUBREAPER: Final = 36
_FOR_MAIN: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
"""Terminals and service managers send these to all processes of a node. The fork server ignores them, and workers inherit
that."""


class ForkServer:
    """The main process's handle. It must be created while that process has a single thread.

    Attributes:
        memory: the descriptor of the memory that the main process shares with its workers.

    Raises:
        OSError: this system, or a sandbox, does not allow workers.
    """

    def __init__(self) -> None:
        if sys.platform != "linux":
            raise OSError(errno.ENOSYS, "they need Linux")
        self.memory = memory_file("conclave-feed")
        os.ftruncate(self.memory, MEMORY_BYTES)
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)
        process.preload()
        settle_memory()  # Garbage collections must skip the existing objects, or each worker would copy their pages.
        self._build = _build()
        self._orders, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._pid: int | None = os.fork()
        if self._pid == 0:
            self._orders.close()
            os.close(self.memory)
            _exit_after(lambda: _serve(theirs))
        theirs.close()

    def order(self, descriptors: Descriptors) -> None:
        """Have a worker forked. Its process id arrives as the first message on `control`.

        Raises:
            OSError: there is no fork server, and none can be started.
        """
        if self._pid is not None:
            exited_pid, _ = os.waitpid(self._pid, os.WNOHANG)  # 0 while the fork server runs
            if exited_pid:
                self._pid = None
        if self._pid is None:
            self._start()
        self._orders.setblocking(False)
        socket.send_fds(self._orders, [b"."], descriptors)  # The byte only carries the descriptors.

    def _start(self) -> None:
        self._orders.close()
        self._orders, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with theirs:
            command = [sys.executable, "-P", "-m", __name__, self._build]
            as_input = (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0)
            self._pid = os.posix_spawn(sys.executable, command, os.environ, file_actions=[as_input])

    def close(self) -> None:
        """Stop the fork server; the next order starts another."""
        self._orders.close()
        if self._pid is not None:
            os.kill(self._pid, signal.SIGKILL)
            os.waitpid(self._pid, 0)
            self._pid = None


def _build() -> str:
    """Identify the installed code. A replacement loads it from disk, and must run the same as the main process."""
    found = revision.find()
    return conclave.__version__ + ("" if found is None else f"+{found.commit}")


def _serve(orders: socket.socket) -> None:
    _become(b"conclave-fork")
    for number in _FOR_MAIN:
        signal.signal(number, signal.SIG_IGN)
    while True:
        _, received, _, _ = socket.recv_fds(orders, 1, len(Descriptors._fields))
        if not received:  # The main process has closed the socket.
            return
        with contextlib.suppress(OSError):  # the main process sees the closed sockets, and tries again
            _fork_worker(orders, Descriptors(*received))
        for descriptor in received:
            os.close(descriptor)


def _fork_worker(orders: socket.socket, descriptors: Descriptors) -> None:
    def fork_again() -> None:
        middle = os.getpid()
        if os.fork():
            return  # The middle process exits. The rest runs in the worker.
        # The worker gives up the socket for orders. In a replaced fork server, that is standard input, which must stay open.
        # So /dev/null takes its place.
        with Path(os.devnull).open("rb") as nothing:
            os.dup2(nothing.fileno(), orders.fileno())
        # `_become` ties the worker's life to its parent, so the adoption must come first. The kernel has no event for that.
        while os.getppid() == middle:
            time.sleep(ADOPTION_POLL_SECONDS)
        _become(b"conclave-worker")
        try:
            os.write(descriptors.control, b"%d" % os.getpid())
        except ConnectionError:  # the node has stopped meanwhile
            return
        uvloop.run(process.run(descriptors))

    if pid := os.fork():
        os.waitpid(pid, 0)
    else:
        _exit_after(fork_again)


def _become(name: bytes) -> None:
    """Name this process for `ps`, and let it end with its parent."""
    _prctl(_PR_SET_NAME, name)
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _exit_after(work: Callable[[], None]) -> NoReturn:
    """Run a forked process's work. It must never return into the code of its parent."""
    code = 1
    try:
        work()
        code = 0
    except Exception as error:  # noqa: BLE001  # the edge of a process
        os.write(2, f"A worker has failed: {type(error).__name__}: {error}\n".encode(errors="replace"))
    finally:
        os._exit(code)


def _prctl(option: int, value: int | bytes) -> None:
    if ctypes.CDLL(None, use_errno=True).prctl(option, value, 0, 0, 0) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


if __name__ == "__main__":  # a replacement, from `ForkServer._start`
    if sys.argv[1:] != [_build()]:
        sys.exit("Another version of Conclave was installed; restart this node to get its workers back.")
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))  # LMDB leaves its data file open across exec
    share_interpreter()
    process.preload()
    settle_memory()
    _exit_after(lambda: _serve(socket.socket(fileno=0)))
