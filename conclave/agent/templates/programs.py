"""The programs that the agent starts: the commands of templates, and the child of exec mode.

`Commands` runs a template's command after its file has changed. In *exec mode*, `Child` runs one program with secrets in its
environment variables, and restarts it when they change. Each is a `Worker`: a thread that calls `step` when it is woken, or
at the time that the last step has returned (`agent/threads.py`).

A command that is one string with spaces runs in a shell. Programs inherit the agent's environment and standard streams.
"""

import logging
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, override

from conclave.agent.config import Command, Exec, FileTemplate
from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.agent.threads import NEVER, Worker

log = logging.getLogger(__name__)

STOP_SECONDS_MAX: Final = 30.0
"""The time between the stop signal and SIGKILL."""
SETTLE_SECONDS: Final = 0.5
"""Secrets that change within this time cause one restart."""


class _Program:
    """A running program. A shell gets a process group, so that signals reach its children."""

    def __init__(self, command: Command, variables: Mapping[bytes, bytes]) -> None:
        self._is_shell = len(command) == 1 and len(command[0].split()) > 1
        try:
            self.process = subprocess.Popen(  # noqa: S603  (the operator's own command)
                ("/bin/sh", "-c", *command) if self._is_shell else command,
                env={**os.environb, **variables},
                process_group=0 if self._is_shell else None,
            )
        except (OSError, ValueError) as error:
            raise AgentError(f"cannot start the command: {error}") from error

    def stop(self, number: signal.Signals) -> None:
        """Send a signal and wait for the exit; kill the program if that takes too long."""
        deadline = time.monotonic() + STOP_SECONDS_MAX
        self._send(number)
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(STOP_SECONDS_MAX)
        if self._is_shell and number != signal.SIGKILL:
            while time.monotonic() < deadline and self._has_members():
                time.sleep(0.05)  # the shell's children are not ours, so we cannot wait for them
        self._send(signal.SIGKILL)
        self.process.wait()

    def _has_members(self) -> bool:
        """Tell whether the shell's process group still has members: children that are shutting down."""
        # As process 1 of a container, the agent inherits those children. One that has exited stays in the group until the
        # agent has waited for it.
        with suppress(ChildProcessError):
            os.waitpid(-self.process.pid, os.WNOHANG)
        return self._send(0)  # Signal 0 only checks that a process exists.

    def _send(self, number: int) -> bool:
        """Send a signal; return False if the receiver is not found, or may not be signalled."""
        try:
            if self._is_shell:
                os.killpg(self.process.pid, number)
            else:
                self.process.send_signal(number)
        except ProcessLookupError, PermissionError:
            return False
        return True


class Commands(Worker):
    """Runs the commands of changed templates in order. It has its own thread, so a slow command delays no lease renewal.

    Args:
        gives_up: whether a failed command makes the agent exit. Otherwise the failure is logged.

    Attributes:
        is_idle: whether no command is waiting or running.
    """

    def __init__(self, metrics: Metrics, *, gives_up: bool) -> None:
        super().__init__()
        self.is_idle = True
        self._metrics = metrics
        self._gives_up = gives_up
        self._waiting: dict[Command, FileTemplate] = {}
        self._lock = threading.Lock()

    def add(self, templates: Sequence[FileTemplate]) -> None:
        """Queue the commands of templates; equal commands run once."""
        with self._lock:
            for template in templates:
                command = template.command
                if template.exec and template.exec.command:
                    command = template.exec.command
                if command:
                    self._waiting.setdefault(command, template)
                    self.is_idle = False
                    self.wake()

    @override
    def step(self) -> float:
        with self._lock:
            self.is_idle = not self._waiting
            if self.is_idle:
                return NEVER
            command = next(iter(self._waiting))
            template = self._waiting.pop(command)
        timeout_seconds = template.command_timeout_seconds
        if template.exec and template.exec.timeout_seconds:
            timeout_seconds = template.exec.timeout_seconds
        try:
            _run(command, timeout_seconds)
        except AgentError as error:
            self._metrics.count("template.failure")
            if self._gives_up:
                raise AgentError(f"{template.destination}: {error}") from error
            log.warning("command failed", extra={"target": template.destination, "reason": str(error)})
        return 0  # The next step is due at once: it runs the next command, or sets `is_idle`.


def _run(command: Command, timeout_seconds: float) -> None:
    program = _Program(command, {})
    try:
        code = program.process.wait(timeout_seconds)
    except subprocess.TimeoutExpired:
        program.stop(signal.SIGKILL)
        raise AgentError(f"the command did not finish within {timeout_seconds:g}s") from None
    if code:
        raise AgentError(f"the command exited with code {code}")


class Child(Worker):
    """Supervises the program of `exec`; `on_exit` gets its exit code if it exits by itself."""

    def __init__(self, settings: Exec, on_exit: Callable[[int], object]) -> None:
        super().__init__()
        self._settings = settings
        self._on_exit = on_exit
        self._offered: Mapping[bytes, bytes] = {}  # the newest variables
        self._applied: Mapping[bytes, bytes] = {}  # the variables with which the program was started
        self._restart_at = NEVER
        self._program: _Program | None = None
        self._is_closed = False
        self._lock = threading.Lock()

    def set_variables(self, variables: Mapping[bytes, bytes]) -> None:
        """Provide the current values of all variables; from any thread."""
        self._offered = variables
        self.wake()

    @override
    def step(self) -> float:
        with self._lock:
            is_left_alone = self._program and self._settings.restarts == "never"
            if self._offered == self._applied or is_left_alone:
                return NEVER
            # A restart waits until `SETTLE_SECONDS` after the first change. The first start does not wait.
            if self._program:
                self._restart_at = min(self._restart_at, time.time() + SETTLE_SECONDS)
                if time.time() < self._restart_at:
                    return self._restart_at
            self._stop()
            if not self._is_closed:
                self._applied = self._offered
                self._restart_at = NEVER
                self._program = _Program(self._settings.command, self._applied)
                log.info("started the program", extra={"pid": self._program.process.pid})
                threading.Thread(target=self._watch, args=(self._program,), daemon=True).start()
        return NEVER

    def close(self) -> None:
        """Stop the program for good."""
        self._is_closed = True
        with self._lock:
            self._stop()

    def _stop(self) -> None:
        program, self._program = self._program, None
        if program:
            program.stop(self._settings.restart_stop_signal)

    def _watch(self, program: _Program) -> None:
        code = program.process.wait()
        if program is self._program:  # Otherwise `_stop` has ended it.
            log.info("the program exited", extra={"code": code})
            # A negative code is the signal that ended the program. Shells report that as 128 plus the signal's number.
            self._on_exit(code if code >= 0 else 128 - code)
