"""Connects the configured parts of an agent or proxy.

Most parts are *workers*: threads that `Process` starts (see `threads.py`). Sinks and templates are the agent's *outputs*, for
which `exit_after_auth` waits. An application's request passes `ApiProxy`, then `StaticCache` (kv secrets), then `Cache`
(tokens and leases), and then goes to the server. Both caches are optional.

`AutoAuth` logs in and keeps the token valid; a *sink* is a file that gets this token. An *upstream* sends the requests of one
part to the server (`Upstreams`). In *exec mode*, the agent runs a child program, with secrets in its environment.
"""

import logging
from functools import partial

from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.auth.sinks import Sink
from conclave.agent.config import Config, Persist
from conclave.agent.config_reader import load
from conclave.agent.metrics import Metrics
from conclave.agent.options import Options
from conclave.agent.process import Process, start_logging
from conclave.agent.proxy.api_proxy import ApiProxy
from conclave.agent.proxy.cache import Cache, miss
from conclave.agent.proxy.own_login import guarded
from conclave.agent.proxy.static_cache import StaticCache
from conclave.agent.server_settings import Upstreams
from conclave.agent.subscription import Subscription
from conclave.agent.templates.programs import Child, Commands
from conclave.agent.templates.runner import Templates
from conclave.agent.templates.sources import Sources
from conclave.agent.upstream import Upstream
lazy from conclave.agent.persistence import Persistence

log = logging.getLogger(__name__)


def run(options: Options) -> int:
    """Run an agent or a proxy, and return the exit code.

    Raises:
        CommandError: it cannot start.
    """
    config, warnings = _load(options)
    start_logging(options.name, config, warnings)
    return _Agent(options, config).run()


def _load(options: Options) -> tuple[Config, list[str]]:
    return load(options.config_paths, options.overrides, is_proxy=options.name == "proxy")


class _Agent:
    def __init__(self, options: Options, config: Config) -> None:
        self._name = options.name
        self._config = config
        self._metrics = Metrics(f"{config.telemetry.metrics_prefix}.{options.name}")
        self._upstreams = Upstreams(config, options)
        # The upstream for applications' requests. It keeps them from logging in with the agent's own certificate.
        self._proxying = guarded(config, certified=self._upstreams.proxying, anonymous=self._upstreams.anonymous)

        def reload_config() -> Config:
            reloaded, _warnings = _load(options)
            return reloaded

        self._process = Process(options, config, self._upstreams, load=reload_config)
        self._outputs: list[Sink | Templates] = []

    def run(self) -> int:
        return self._process.run(self._name.capitalize(), self._assemble, self._is_done)

    @property
    def _exits_early(self) -> bool:
        return self._config.exit_after_auth and not self._config.exec  # in exec mode, it exits with its child

    def _is_done(self) -> bool:
        if not self._exits_early:
            return False
        return self._metrics.is_authenticated and all(output.is_complete for output in self._outputs)

    def _assemble(self) -> None:
        config = self._config
        upstreams = self._upstreams
        process = self._process
        auth = sources = None
        if config.auto_auth:
            auth = AutoAuth(config.auto_auth, upstreams.auth, self._metrics)
            self._outputs += [Sink(each, auth, upstreams.auth) for each in config.auto_auth.sink]
            if config.template or config.env_template:
                events = self._subscription(upstreams.templating, auth, "*", "kv*")
                sources = Sources(config, auth, upstreams.templating, self._metrics, events)
                self._add_templates(auth, sources)
            process.workers += [auth, *self._outputs]
        is_caching = config.cache and not config.cache.disable_caching_dynamic_secrets
        lease_events = None
        if is_caching and config.listener:
            # A subscription is the agent's own request, so it does not need the guard of `self._proxying`.
            lease_events = self._subscription(upstreams.proxying, auth, "lease*")
        # `Persistence` needs a cache even if caching is off.
        cache = Cache(self._proxying, auth, self._metrics, lease_events)
        if is_caching:
            process.workers.append(cache)
        lease_cache = cache if is_caching else None
        static_cache = self._static_cache(auth, lease_cache)
        proxy = ApiProxy(
            name=self._name,
            config=config,
            upstream=self._proxying,
            auth=auth,
            cache=lease_cache,
            static_cache=static_cache,
            metrics=self._metrics,
            quit_=process.stop,
        )
        if config.cache and config.cache.persist:
            self._add_persistence(config.cache.persist, auth, sources, cache)
        process.listen(proxy.respond)

    def _subscription(self, upstream: Upstream, auth: AutoAuth | None, *types: str) -> Subscription | None:
        """Add a worker that follows events of the first of `types` that the token may read; None if events are not used."""
        if auth is None or self._config.vault.disable_events or self._exits_early:
            return None
        subscription = Subscription(upstream, auth, types)
        self._process.workers.append(subscription)
        return subscription

    def _static_cache(self, auth: AutoAuth | None, lease_cache: Cache | None) -> StaticCache | None:
        settings = self._config.cache
        upstream = self._proxying
        if not (settings and settings.cache_static_secrets):
            return None
        events = self._subscription(upstream, auth, "kv*")
        if events is None:
            log.warning("static secrets are not cached: that needs events, and a token from auto_auth")
            return None
        # A request that the static cache cannot serve goes to the lease cache, or else straight to the server.
        forward = lease_cache.send if lease_cache else partial(miss, self._metrics, upstream)
        return StaticCache(settings, upstream, forward, events, self._metrics)

    def _add_templates(self, auth: AutoAuth, sources: Sources) -> None:
        config = self._config
        commands = Commands(self._metrics, gives_up=config.template_config.exit_on_retry_failure)
        child = Child(config.exec, self._process.stop) if config.exec else None
        if child:
            self._process.cleanup.callback(child.close)
        # Only file templates have commands, and exec mode has no file templates. So one of the two workers is enough.
        self._process.workers.append(child or commands)
        self._outputs.append(Templates(config, auth, sources, commands, child, self._metrics))

    def _add_persistence(self, settings: Persist, auth: AutoAuth | None, sources: Sources | None, cache: Cache) -> None:
        persistence = Persistence(settings, auth, sources, cache)
        persistence.restore()
        self._process.workers.append(persistence)
        self._process.cleanup.callback(persistence.step)  # saves the last state at the exit
