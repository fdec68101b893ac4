"""The process of an agent or proxy: connects the configured parts, and handles signals.

The exit code is 0 after SIGTERM, SIGINT, the quit endpoint or `exit_after_auth`, and 1 after an error. In exec mode it is the
code of a child that exits by itself.
"""

import logging
import os
import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue
from typing import Final, Literal

from conclave import __version__
from conclave.agent import files
from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.auth.sinks import Sink
from conclave.agent.config import Config, Persist
from conclave.agent.config_reader import load
from conclave.agent.errors import AgentError
from conclave.agent.metrics import Metrics
from conclave.agent.options import Options
from conclave.agent.proxy.api_proxy import ApiProxy
from conclave.agent.proxy.cache import Cache
from conclave.agent.server_settings import Upstreams
from conclave.agent.templates.programs import Child, Commands
from conclave.agent.templates.runner import Templates
from conclave.agent.templates.sources import Sources
from conclave.agent.threads import Worker
from conclave.telemetry import logs
from conclave.telemetry.log_files import Rotation

log = logging.getLogger(__name__)

HALT_SECONDS_MAX: Final = 2.0
"""How long the exit waits for a login in flight, and for each sink."""


def run(options: Options) -> int:
    """Run an agent or a proxy, and return the exit code.

    Raises:
        AgentError: it cannot start.
    """
    config, warnings = _load(options)
    rotation = Rotation(config.log_rotate_bytes, config.log_rotate_seconds, config.log_rotate_max_files)
    log_file = config.log_file + (f"{options.name}.log" if config.log_file.endswith("/") else "")
    logs.configure(config.log_level, config.log_format, log_file, rotation)
    for warning in warnings:
        log.warning("configuration", extra={"warning": warning})
    with ExitStack() as cleanup:
        return _Process(options, config, cleanup).run()


def _load(options: Options) -> tuple[Config, list[str]]:
    return load(options.config_paths, options.overrides, is_proxy=options.name == "proxy")


class _Process:
    """The main thread. Signals and other threads send it events; a number is the exit code."""

    def __init__(self, options: Options, config: Config, cleanup: ExitStack) -> None:
        self._options = options
        self._config = config
        self._cleanup = cleanup
        self._events: SimpleQueue[int | Literal["progress", "reload"]] = SimpleQueue()
        self._metrics = Metrics(f"{config.telemetry.metrics_prefix}.{options.name}")
        self._upstreams = Upstreams(config, options)
        self._workers: list[Worker] = []
        self._outputs: list[Sink | Templates] = []
        self._reloads: list[Callable[[], object]] = [logs.reopen, self._reload_log_level, self._upstreams.reload]

    def run(self) -> int:
        """Start all parts, and wait until the agent must exit."""
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda number, _: self._events.put("reload" if number == signal.SIGHUP else 0))
        if self._config.log_format == "standard":
            sys.stderr.write(f"==> Conclave {self._options.name.capitalize()} started! Version {__version__}\n")
        self._assemble()
        if self._config.pid_file:
            files.write(Path(self._config.pid_file), b"%d" % os.getpid(), 0o600)
            self._cleanup.callback(Path(self._config.pid_file).unlink, missing_ok=True)
        for worker in self._workers:
            worker.start(lambda: self._events.put("progress"), lambda: self._events.put(1))
        self._notify_systemd()
        # In exec mode, the agent exits with its child.
        exits_early = self._config.exit_after_auth and not self._config.exec
        while not isinstance(event := self._events.get(), int):
            if event == "reload":
                self._reload()
            elif exits_early and self._metrics.is_authenticated and all(each.is_complete for each in self._outputs):
                return 0
        if event == 0:
            log.info("stopping")
            self._deliver_token()
        return event

    def _deliver_token(self) -> None:
        """Write the token of a login in flight to the sinks. Otherwise nobody could revoke it."""
        for worker in self._workers:  # the login comes first
            if isinstance(worker, AutoAuth | Sink) and worker.halt(HALT_SECONDS_MAX) and isinstance(worker, Sink):
                worker.step_locally()

    def _assemble(self) -> None:
        config, upstreams = self._config, self._upstreams
        auth = sources = None
        if config.auto_auth:
            auth = AutoAuth(config.auto_auth, upstreams.auth, self._metrics)
            self._outputs += [Sink(each, auth, upstreams.auth) for each in config.auto_auth.sink]
            if config.template or config.env_template:
                sources = Sources(config, auth, upstreams.templating, self._metrics)
                self._add_templates(auth, sources)
            self._workers += [auth, *self._outputs]
        cache = Cache(upstreams.proxying, auth, self._metrics)
        is_caching = config.cache and not config.cache.disable_caching_dynamic_secrets
        if is_caching:
            self._workers.append(cache)
        proxy = ApiProxy(
            self._options.name,
            config,
            upstreams.proxying,
            auth,
            cache if is_caching else None,
            self._metrics,
            lambda: self._events.put(0),
        )
        if config.cache and config.cache.persist:
            self._add_persistence(config.cache.persist, auth, sources, cache)
        if config.listener:
            self._add_listeners(proxy)

    def _add_templates(self, auth: AutoAuth, sources: Sources) -> None:
        config = self._config
        commands = Commands(self._metrics, gives_up=config.template_config.exit_on_retry_failure)
        child = Child(config.exec, self._events.put) if config.exec else None
        if child:
            self._cleanup.callback(child.close)
        self._workers.append(child or commands)
        self._outputs.append(Templates(config, auth, sources, commands, child, self._metrics))

    def _add_persistence(self, settings: Persist, auth: AutoAuth | None, sources: Sources | None, cache: Cache) -> None:
        from conclave.agent.persistence import Persistence  # noqa: PLC0415  (memory)

        persistence = Persistence(settings, auth, sources, cache)
        persistence.restore()
        self._workers.append(persistence)
        self._cleanup.callback(persistence.step)

    def _add_listeners(self, proxy: ApiProxy) -> None:
        from conclave.agent.proxy.listeners import Listener  # noqa: PLC0415  (memory)

        for settings in self._config.listener:
            listener = Listener(settings, proxy.respond)
            self._cleanup.callback(listener.close)
            self._reloads.append(listener.reload)
            listener.start()

    def _notify_systemd(self) -> None:
        if "NOTIFY_SOCKET" in self._options.environment:
            from conclave.telemetry.systemd import Notifier  # noqa: PLC0415  (memory)

            notifier = Notifier(self._options.environment, lambda: "running")
            notifier.ready()
            self._cleanup.callback(notifier.stopping)

    def _reload(self) -> None:
        for reload in self._reloads:
            try:
                reload()
            except AgentError as error:
                log.warning("reload failed", extra={"reason": str(error)})
        log.info("reloaded")

    def _reload_log_level(self) -> None:
        logs.set_level(_load(self._options)[0].log_level)
