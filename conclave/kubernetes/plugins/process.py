"""Runs a plugin of kube-apiserver: a gRPC server on a Unix socket, which uses keys in the vault.

The plugin runs in the same kind of process as `conclave agent`, and reuses its parts: *auto-auth* logs in and keeps the token
valid, and `Failover` watches the health of the nodes. The configured listeners serve only metrics and health probes.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.config import Listener
from conclave.agent.failover import Failover, State
from conclave.agent.metrics import AUTH_COUNTERS, Metrics
from conclave.agent.options import Options
from conclave.agent.process import Process, start_logging
from conclave.agent.server_settings import Upstreams
from conclave.agent.threads import Worker
from conclave.agent.upstream import Request
from conclave.client.connection import Reply
from conclave.kubernetes.plugins.config import Config, load
from conclave.kubernetes.plugins.rpc import Method, Server
from conclave.kubernetes.plugins.vault import Vault

LOGIN_TIMEOUT_SECONDS_MAX: Final = 5.0
"""For logins and renewals, which must not hang on a frozen node until the token has expired."""


class Plugin(NamedTuple):
    """What a plugin adds to the process.

    Attributes:
        socket: the path at which it listens.
        services: the full names of its gRPC services; each has all `methods`.
        workers: its background threads.
        problem: says, without waiting, why the plugin is not ready; "" if it is.
        close: ends the waits of its methods before the exit.
    """

    socket: str
    services: Sequence[str]
    methods: Sequence[Method]
    workers: Sequence[Worker] = ()
    problem: Callable[[], str] = lambda: ""
    close: Callable[[], object] = lambda: None


def serve(options: Options, title: str, build: Callable[[Config, Vault, Metrics], Plugin]) -> int:
    """Run the plugin that `build` returns, and return the exit code.

    `build` can rely on the configuration having the plugin's own block, the one with the name `options.name`.

    Raises:
        CommandError: it cannot start.
    """
    config, warnings = load(options)
    start_logging(options.name, config, warnings)
    timeout_seconds = min(options.client.timeout_seconds or LOGIN_TIMEOUT_SECONDS_MAX, LOGIN_TIMEOUT_SECONDS_MAX)
    options = options._replace(client=options.client._replace(timeout_seconds=timeout_seconds))
    # With `is_plugin`, even a single address is watched. So `proxying`, the upstream for the plugin's calls, is a `Failover`.
    upstreams = Upstreams(config, options, is_plugin=True)
    failover = upstreams.proxying
    assert isinstance(failover, Failover), "the nodes are watched"
    assert config.auto_auth, "checked with the configuration"
    metrics = Metrics(f"{config.telemetry.metrics_prefix}.{options.name}", AUTH_COUNTERS)
    metrics.add_gauge(
        "nodes.available",
        "Addresses whose node is unsealed and responds.",
        lambda: sum(node.state in (State.ACTIVE, State.STANDBY) for node in failover.nodes.members),
    )
    # With `is_urgent`, a failed login is repeated soon. The configured backoff applies only if the server has rejected it.
    auth = AutoAuth(config.auto_auth, upstreams.auth, metrics, is_urgent=True)
    vault = Vault(failover, auth)

    def reload_config() -> Config:
        reloaded, _warnings = load(options)
        return reloaded

    process = Process(options, config, upstreams, reload_config)

    def assemble() -> None:
        plugin = build(config, vault, metrics)
        process.workers += [auth, *plugin.workers]
        server = Server(plugin.socket, plugin.services, plugin.methods, metrics)
        server.start()
        # These run in reverse order at the exit: the waits and retries of the calls end before the server closes.
        process.cleanup.callback(server.close)
        process.cleanup.callback(plugin.close)
        process.cleanup.callback(vault.close)
        process.listen(_Monitoring(metrics, lambda: vault.problem() or plugin.problem()).respond)

    return process.run(title, assemble)


class _Monitoring:
    """The handler of the listeners. It forwards nothing, so the plugin's token cannot be used through it."""

    def __init__(self, metrics: Metrics, problem: Callable[[], str]) -> None:
        self._metrics = metrics
        self._problem = problem
        metrics.add_gauge("ready", "1 while /readyz reports no problem.", lambda: int(not problem()))

    def respond(self, listener: Listener, request: Request) -> Reply:
        path = request.target.partition("?")[0]
        served_paths = ("/metrics",) if listener.role == "metrics_only" else ("/healthz", "/readyz", "/metrics")
        if path not in served_paths:
            return _text(404, "not found")
        if request.method not in ("GET", "HEAD"):
            return _text(405, "method not allowed")
        if path == "/metrics":
            return Reply(200, (("Content-Type", "text/plain; version=0.0.4"),), self._metrics.prometheus().encode())
        problem = self._problem() if path == "/readyz" else ""
        return _text(503, problem) if problem else _text(200, "ok")


def _text(status: int, line: str) -> Reply:
    return Reply(status, (("Content-Type", "text/plain; charset=utf-8"),), f"{line}\n".encode(errors="replace"))
