"""Runs a server as a process: its log, banner, PID file, signals, and notifications for the service manager.

`startup.py` comes before this, and `assembly.py` has the server itself. A node that cannot start prints one line that
names the cause, and exits with code 1.
"""

import asyncio
import contextlib
import logging
import os
import resource
import signal
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import uvloop

import conclave
from conclave import plugins, revision
from conclave.cluster.transport.tls import report_loop_error
from conclave.config.cpu_count import worker_count
from conclave.config.display import banner
from conclave.config.reader import ENVIRONMENT_PREFIXES, ConfigError, Loaded, load
from conclave.config.schema import ServerConfig
from conclave.server import interpreter, traces
from conclave.server.assembly import Server
from conclave.server.options import Options, StartFailed
from conclave.server.process import Action, Signals, show
from conclave.server.reloading import Reloader
from conclave.server.settings import is_invited
from conclave.server.sockets import node_addresses
from conclave.telemetry import logs, prometheus
from conclave.telemetry.log_files import Rotation
from conclave.telemetry.memory import release_memory
from conclave.telemetry.metrics import Metrics
from conclave.telemetry.runtime import settle_memory, share_interpreter
from conclave.telemetry.stack_dumps import log_stacks
from conclave.telemetry.systemd import Notifier
lazy from conclave.server import dev
lazy from conclave.workers.pool.fork_server import ForkServer

log = logging.getLogger(__name__)

END_SECONDS_MAX: Final = 1.0
"""How long a stopped server may wait for its threads. A DNS lookup without a response takes half a minute."""


def serve(options: Options, signals: Signals) -> int:
    """Run a node until a signal stops it; return the exit code of its process."""
    try:
        with contextlib.ExitStack() as stack:
            if options.dev is not None:
                options = options._replace(dev=stack.enter_context(dev.prepared(options.dev)))
            loaded = _configuration(options)
            plugins.add(plugins.find(loaded.config.plugins))
            if loaded.config.traces is not None:
                traces.load()  # The libraries are imported before the fork, so that workers share them.
            # Let waiting threads get the GIL sooner.
            share_interpreter()
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # a core dump would hold the keys
            # The fork server is the process from which workers are forked. It must start while this one has a single thread.
            fork_server = _fork_server(loaded.config, options, stack)
            uvloop.run(run(loaded, options, signals, fork_server))
    except (ConfigError, StartFailed, plugins.PluginError) as error:
        for handler in logging.getLogger().handlers:  # Threads write the log, and the cause must be the last line.
            handler.flush()
        print(f"Error starting the server: {error}", file=sys.stderr)  # noqa: T201  (before there is a log)
        return 1
    return 0


def _fork_server(config: ServerConfig, options: Options, stack: contextlib.ExitStack) -> ForkServer | None:
    # Return None if the node is a single process. Unless the configuration sets `workers`, that is also the case in
    # development mode, and where the system does not allow workers.
    if worker_count(config) == 1 or (options.dev is not None and not config.workers):
        return None

    try:
        return stack.enter_context(contextlib.closing(ForkServer()))
    except OSError as error:
        if not config.workers:
            return None
        raise StartFailed(f"workers cannot be started: {error.strerror}; set workers = 1") from error


def _configuration(options: Options) -> Loaded:
    if options.dev is None and not options.config_paths:
        raise StartFailed("name a configuration with -config=FILE, or try one node in memory with -dev")
    # These flags override the files and the environment. So they are passed as variables with the prefix that counts first.
    flags = {"LOG_LEVEL": options.log_level, "LOG_FORMAT": options.log_format}
    overrides = {f"{ENVIRONMENT_PREFIXES[0]}{name}": value for name, value in flags.items() if value}
    environment = {**os.environ, **overrides}
    base = None if options.dev is None else dev.dev_config(options.dev)
    return load([Path(path) for path in options.config_paths], environment, base)


async def run(loaded: Loaded, options: Options, signals: Signals, fork_server: ForkServer | None = None) -> None:
    """Start a node, serve until SIGTERM or SIGINT, and stop it.

    Raises:
        StartFailed: it cannot start.
        DevFailed: development mode could not be prepared.
    """
    config = loaded.config
    loop = asyncio.get_running_loop()
    stopped = asyncio.Event()
    loop.set_exception_handler(report_loop_error)
    signals.handle(loop, {signal.SIGTERM: stopped.set, signal.SIGINT: stopped.set})
    addresses = node_addresses(config)
    try:
        logs.configure(
            config.log_level, config.log_format, options.log_file or config.log_file, log_rotation(config, options)
        )
    except OSError as error:
        raise StartFailed(f"the log file cannot be opened: {error}") from error
    # Unlike `handle`, `interrupt` also works while the event loop hangs.
    signals.interrupt(signal.SIGUSR2, log_stacks)
    workers = 1 if fork_server is None else worker_count(config)
    show(banner(config, addresses, _about_process(workers)))
    # If `workers` asks for several processes, only storage in memory can be the reason for a single one (`worker_count`).
    if fork_server is None and config.workers not in ("", "1", "auto"):
        log.warning("configuration", extra={"problem": 'storage "inmem" allows only one worker'})
    for warning in loaded.warnings:
        log.warning("configuration", extra={"problem": warning})
    interpreter.warn_if_unoptimised()
    server = Server(config, addresses, fork_server)
    loop.set_task_factory(server.vault.slow_log.new_task)
    manager = Notifier(os.environ, lambda: server.lifecycle.status.condition)  # tells systemd of the node's state
    with _pid_file(config.pid_file):
        dev_node = await server.start(
            is_invited=is_invited(options.config_paths), dev_options=options.dev, stopped=stopped
        )
        following = loop.create_task(manager.follow(), name="service manager")
        releasing = loop.create_task(release_memory(server.vault.pipeline.caches.forget_unused), name="memory")
        try:
            if dev_node is not None and options.dev is not None:
                show(dev.notice(dev_node, options.dev, addresses.api) + dev.store(dev_node, options.dev, addresses.api))
            show("==> Conclave server started! Log data will stream in below:\n")
            # From now on, the garbage collector runs rarely, and skips the objects that exist already.
            settle_memory()
            reloader = Reloader(config, lambda: _configuration(options).config, server.reloads())
            server.node.provided.reload_configuration = reloader.reload
            reload = _reload(server, manager, reloader)
            signals.handle(loop, {signal.SIGHUP: reload, signal.SIGUSR1: lambda: _log_metrics(server.metrics)})
            manager.ready()
            await stopped.wait()
            log.info("stopping")
            manager.stopping()
        finally:
            signals.ignore(signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
            following.cancel()
            releasing.cancel()
            await server.stop()
    signals.ignore(signal.SIGUSR1, signal.SIGUSR2)  # until here, they help with a stop that hangs
    end_within(END_SECONDS_MAX)


def _about_process(workers: int) -> dict[str, str]:
    """Return the banner's lines about the program and its processes, by their labels."""
    version = f"Conclave v{conclave.__version__}, with the API of OpenBao {conclave.API_VERSION}"
    lines = {"Version": version, "Python": sys.version.split()[0], "Workers": str(workers)}
    if packages := dict.fromkeys(f"{point.package} {point.version}" for point in plugins.added()):
        lines["Plugins"] = ", ".join(packages)
    found = revision.find()
    if found is not None:
        lines["Commit"] = f"{found.commit}, {found.date}"
    return lines


def end_within(seconds: float) -> None:
    """Force this process to exit after this time; call it once all work is done.

    Threads that look up a name cannot be cancelled, and Python waits for them.
    """
    timer = threading.Timer(seconds, os._exit, (0,))
    timer.daemon = True
    timer.start()


def log_rotation(config: ServerConfig, options: Options) -> Rotation:
    """Return the rotation of the log file: the flags override the configuration."""
    bytes_max = config.log_rotate_bytes
    if options.log_rotate_bytes is not None:
        bytes_max = max(options.log_rotate_bytes, 0)
    seconds_max: float = config.log_rotate_duration_seconds
    if options.log_rotate_seconds is not None:
        seconds_max = max(options.log_rotate_seconds, 0)
    kept_max = config.log_rotate_max_files
    if options.log_rotate_max_files is not None:
        kept_max = max(options.log_rotate_max_files, -1)  # -1 keeps no old file, and 0 keeps all.
    return Rotation(bytes_max, seconds_max, kept_max)


def _reload(server: Server, manager: Notifier, reloader: Reloader) -> Action:
    """Return the handler of SIGHUP."""

    async def reload() -> None:
        manager.reloading()
        await reloader.reload_all()
        manager.ready()

    return lambda: server.vault.spawn(reload())


def _log_metrics(metrics: Metrics) -> None:
    for line in prometheus.prometheus(metrics).decode().splitlines():
        if not line.startswith("#"):
            logs.say(log, line)


@contextlib.contextmanager
def _pid_file(name: str) -> Iterator[None]:
    """Keep this process's id in a file as long as it runs."""
    if not name:
        yield
        return
    file = Path(name)
    try:
        file.write_text(f"{os.getpid()}\n", encoding="ascii")
    except OSError as error:
        raise StartFailed(f"the pid file cannot be written: {error}") from error
    try:
        yield
    finally:
        file.unlink(missing_ok=True)
