"""Servers that start quickly: each is forked from a process that has already imported the server and the libraries."""

import contextlib
import multiprocessing.connection
import os
import subprocess
import sys
import threading
import warnings
from collections.abc import Mapping
from pathlib import Path

from conclave.cli.main import main

_FORKS = multiprocessing.get_context("forkserver")
_FORKS.set_forkserver_preload(["tests.support.harness.preloaded"])
_LOCK = threading.Lock()
"""An exit code can be read only once, and each start reads those of all children."""


class ForkedProcess:
    """Runs a `conclave` command, with the methods of `subprocess.Popen` that tests use."""

    def __init__(
        self, arguments: list[str], log: Path, variables: Mapping[str, str], umask: int, *, has_own_session: bool
    ) -> None:
        self._child = _FORKS.Process(
            target=_run,
            args=(arguments, log, variables, umask),
            kwargs={"has_own_session": has_own_session},
            daemon=True,
        )
        with _LOCK:
            self._child.start()
        assert self._child.pid
        self.pid: int = self._child.pid

    def poll(self) -> int | None:
        with _LOCK:
            return self._child.exitcode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def wait(self, timeout: float) -> int:
        multiprocessing.connection.wait([self._child.sentinel], timeout)
        if (code := self.poll()) is None:
            raise subprocess.TimeoutExpired("conclave", timeout)
        return code


def _run(arguments: list[str], log: Path, variables: Mapping[str, str], umask: int, *, has_own_session: bool) -> None:
    os.environ.clear()  # A developer's cloud credentials and proxies must not reach the libraries.
    os.environ.update(variables)
    os.umask(umask)
    if has_own_session:
        os.setsid()
    warnings.simplefilter("error")
    warnings.filterwarnings("ignore", message="Attribute's length must be")  # as conclave/formats/x509/reader.py does
    with log.open("ab") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    sys.exit(main(arguments))
