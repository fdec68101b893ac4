"""The process of an agent or proxy: connects the configured parts, and handles signals.

The exit code is 0 after SIGTERM, SIGINT, the quit endpoint or `exit_after_auth`, and 1 after an error. In exec mode it is the
code of a child that ends by itself.
"""

import logging
import os
import signal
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
from conclave.agent.proxy.api_proxy import ApiProxy
from conclave.agent.proxy.cache import Cache
from conclave.agent.server_settings import Upstreams
from conclave.agent.templates.programs import Child, Commands
from conclave.agent.templates.runner import Templates
from conclave.agent.templates.sources import Sources
from conclave.agent.threads import Worker
from conclave.cli.command import Call
from conclave.client.errors import CommandError, UsageError
from conclave.telemetry import logs
from conclave.telemetry.log_files import Rotation

log = logging.getLogger(__name__)

HALT_SECONDS_MAX: Final = 2.0
"""How long the exit waits for a login in flight, and for each sink."""
_LOG_FLAGS: Final = ("level", "format", "file", "rotate-bytes", "rotate-duration", "rotate-max-files")


def run(name: str, call: Call) -> int:
    """Run as "agent" or "proxy", and return the exit code.

    Raises:
        CommandError: it cannot start.
    """
    try:
        config, warnings = _load(name, call)
        rotation = Rotation(config.log_rotate_bytes, config.log_rotate_seconds, config.log_rotate_max_files)
        log_file = config.log_file + (f"{name}.log" if config.log_file.endswith("/") else "")
        logs.configure(config.log_level, config.log_format, log_file, rotation)
        for warning in warnings:
            log.warning("configuration", extra={"warning": warning})
        with ExitStack() as cleanup:
            return _Process(name, call, config, cleanup).run()
    except AgentError as error:
        raise CommandError(f"Error: {error}") from error


def _load(name: str, call: Call) -> tuple[Config, list[str]]:
    paths = [Path(path) for path in call.flags.texts("config") if path]
    if not paths:
        raise UsageError("Must specify at least one config path using -config")
    overrides: dict[str, object] = {
        f"log_{flag}".replace("-", "_"): value for flag in _LOG_FLAGS if (value := call.flags.text(f"log-{flag}"))
    }
    if call.flags.is_given("exit-after-auth"):
        overrides["exit_after_auth"] = call.flags.boolean("exit-after-auth")
    return load(paths, overrides, is_proxy=name == "proxy")


class _Process:
    """The main thread. Signals and other threads send it events; a number is the exit code."""

    def __init__(self, name: str, call: Call, config: Config, cleanup: ExitStack) -> None:
        self._name = name
        self._call = call
        self._config = config
        self._cleanup = cleanup
        self._events: SimpleQueue[int | Literal["progress", "reload"]] = SimpleQueue()
        self._metrics = Metrics(f"{config.telemetry.metrics_prefix}.{name}")
        self._upstreams = Upstreams(config, call.flags, call.environment)
        self._workers: list[Worker] = []
        self._outputs: list[Sink | Templates] = []
        self._reloads: list[Callable[[], object]] = [logs.reopen, self._reload_log_level, self._upstreams.reload]

    def run(self) -> int:
        """Start all parts, and wait for the end."""
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda number, _: self._events.put("reload" if number == signal.SIGHUP else 0))
        if self._config.log_format == "standard":
            self._call.warn(f"==> Conclave {self._name.capitalize()} started! Version {__version__}")
        self._assemble()
        if self._config.pid_file:
            files.write(Path(self._config.pid_file), b"%d" % os.getpid(), 0o600)
            self._cleanup.callback(Path(self._config.pid_file).unlink, missing_ok=True)
        for worker in self._workers:
            worker.start(lambda: self._events.put("progress"), lambda: self._events.put(1))
        self._notify_systemd()
        # In exec mode, the child decides the end.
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
            self._name,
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
        if "NOTIFY_SOCKET" in self._call.environment:
            from conclave.telemetry.systemd import Notifier  # noqa: PLC0415  (memory)

            notifier = Notifier(self._call.environment, lambda: "running")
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
        logs.set_level(_load(self._name, self._call)[0].log_level)
