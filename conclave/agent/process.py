"""The process of an agent, a proxy or a Kubernetes plugin: starts its parts, and handles signals.

The parts are *workers*, which are threads (`threads.py`). One is auto-auth, which logs in. *Sinks* write its token to files.

The exit code is 0 after SIGTERM, SIGINT, the quit endpoint or `exit_after_auth`, and 1 after an error. In exec mode, the
agent runs a child process. If that child exits by itself, the agent exits with the child's code.
"""

import logging
import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue
from typing import Final, Literal

from conclave import __version__
from conclave.agent import files
from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.auth.sinks import Sink
from conclave.agent.config import Config, Listener
from conclave.agent.options import Options
from conclave.agent.server_settings import Upstreams
from conclave.agent.threads import Worker
from conclave.agent.upstream import Request
from conclave.client.connection import Reply
from conclave.client.errors import CommandError
from conclave.telemetry import logs
from conclave.telemetry.log_files import Rotation
lazy from conclave.agent.proxy import listeners
lazy from conclave.telemetry.systemd import Notifier

log = logging.getLogger(__name__)

HALT_SECONDS_MAX: Final = 2.0
"""How long the exit waits for a login in flight, and for each sink."""


def start_logging(name: str, config: Config, warnings: list[str]) -> None:
    """Configure the log, and report the warnings about the configuration."""
    rotation = Rotation(config.log_rotate_bytes, config.log_rotate_seconds, config.log_rotate_max_files)
    log_file = config.log_file + (f"{name}.log" if config.log_file.endswith("/") else "")
    logs.configure(config.log_level, config.log_format, log_file, rotation)
    for warning in warnings:
        log.warning("configuration", extra={"warning": warning})


class Process:
    """The main thread, which waits for events from signals and other threads.

    An event is "reload" after SIGHUP, "progress" after each step of a worker, or a number: the code with which to exit.

    Args:
        load: reads the configuration again.

    Attributes:
        workers: the parts to start.
        cleanup: what to undo at the exit.
    """

    def __init__(self, options: Options, config: Config, upstreams: Upstreams, load: Callable[[], Config]) -> None:
        self.workers: list[Worker] = []
        # If the server has several addresses, one worker checks the health of each (`failover.py`).
        self._health_checkers = upstreams.nodes.members if upstreams.nodes else []
        self.cleanup = ExitStack()
        self._options = options
        self._config = config
        self._events: SimpleQueue[int | Literal["progress", "reload"]] = SimpleQueue()
        self._reloads: list[Callable[[], object]] = [
            logs.reopen,
            lambda: logs.set_level(load().log_level),
            upstreams.reload,
        ]

    def run(self, title: str, assemble: Callable[[], object], is_done: Callable[[], bool] = lambda: False) -> int:
        """Assemble and start all parts, wait until the process must exit, and return the exit code.

        Args:
            title: the name of the program in its first line of output.
            assemble: creates the parts, and adds them to `workers`.
            is_done: called after each step of a worker; True ends the process with the code 0.

        Raises:
            CommandError: it cannot start.
        """
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda number, _: self._events.put("reload" if number == signal.SIGHUP else 0))
        if self._config.log_format == "standard":
            sys.stderr.write(f"==> Conclave {title} started! Version {__version__}\n")
        with self.cleanup:
            self._start(self._health_checkers)  # first, because `assemble` calls the server to restore the cache
            assemble()
            if self._config.pid_file:
                files.write(Path(self._config.pid_file), b"%d" % os.getpid(), 0o600)
                self.cleanup.callback(Path(self._config.pid_file).unlink, missing_ok=True)
            self._start(self.workers)
            self._notify_systemd()
            return self._wait(is_done)

    def stop(self, exit_code: int = 0) -> None:
        """Make the process exit; from any thread."""
        self._events.put(exit_code)

    def listen(self, respond: Callable[[Listener, Request], Reply]) -> None:
        """Serve the configured listeners."""
        for settings in self._config.listener:
            listener = listeners.Listener(settings, respond)
            self.cleanup.callback(listener.close)
            self._reloads.append(listener.reload)
            listener.start()

    def _start(self, workers: Sequence[Worker]) -> None:
        for worker in workers:
            worker.start(stepped=lambda: self._events.put("progress"), failed=lambda: self.stop(1))

    def _wait(self, is_done: Callable[[], bool]) -> int:
        while not isinstance(event := self._events.get(), int):
            if event == "reload":
                self._reload()
            elif is_done():
                return 0
        if event == 0:
            log.info("stopping")
            self._deliver_token()
        return event

    def _deliver_token(self) -> None:
        """Write the token of a login in flight to the sinks. Otherwise nobody could revoke it."""
        # Auto-auth precedes the sinks in `workers`. So its login has had time to finish before the first sink writes.
        # `halt` stops a worker after its current step, and returns False if that step takes too long. `step_locally` then
        # writes the token from this thread, unless the sink needs the server to wrap it.
        for worker in self.workers:
            if isinstance(worker, AutoAuth):
                worker.halt(HALT_SECONDS_MAX)
            elif isinstance(worker, Sink) and worker.halt(HALT_SECONDS_MAX):
                worker.step_locally()

    def _notify_systemd(self) -> None:
        if "NOTIFY_SOCKET" in self._options.environment:
            notifier = Notifier(self._options.environment, lambda: "running")
            notifier.ready()
            self.cleanup.callback(notifier.stopping)

    def _reload(self) -> None:
        for reload in self._reloads:
            try:
                reload()
            except CommandError as error:
                log.warning("reload failed", extra={"reason": str(error)})
        log.info("reloaded")
