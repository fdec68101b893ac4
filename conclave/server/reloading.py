"""Reloading the configuration while the server runs: at SIGHUP, and through the API.

A *subsystem* is a part that can change without a restart: "log", which is reloaded here, and "listener", "audit" and
"settings", whose steps come from `Server.reloads` in `assembly.py`. Each is reloaded separately: a failure is logged, leaves
that subsystem unchanged, and does not affect the others. Other changes are logged, because they need a restart.

The files are read in a thread, because their disk may hang.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from msgspec import structs

from conclave.config.reader import ConfigError
from conclave.config.schema import ServerConfig
from conclave.sdk.errors import InvalidRequest
from conclave.telemetry import logs

log = logging.getLogger(__name__)

RELOADED: Final = frozenset(
    {
        "audit",
        "cache_bytes",
        "default_lease_ttl_seconds",
        "disable_user_lockout",
        "enable_unauthenticated_access",
        "introspection_endpoint",
        "listener",
        "log_level",
        "max_lease_ttl_seconds",
        "raw_storage_endpoint",
        "unsafe_allow_api_audit_creation",
        "user_lockout",
        "webhooks",
    }
)
"""Fields of the configuration that a reload applies; all others need a restart."""
_FAULTS: Final = (ConfigError, OSError, ValueError)


class Reloader:
    """Reloads one server.

    Args:
        config: the configuration at the start of the server.
        load: reads it again; may block.
        steps: for each subsystem's name, the function that applies a configuration to it.
    """

    def __init__(
        self,
        config: ServerConfig,
        load: Callable[[], ServerConfig],
        steps: Mapping[str, Callable[[ServerConfig], Awaitable[None]]],
    ) -> None:
        self._config = config
        self._load = load
        self._steps = {"log": _reload_logs, **steps}
        self._used = dict.fromkeys(self._steps, config)  # the configuration in use, by subsystem
        self._lock = asyncio.Lock()  # a signal may arrive during the previous reload

    async def reload_all(self) -> None:
        """Reload every subsystem, and log the results."""
        async with self._lock:
            config = await self._read()
            has_failed = False
            for name in self._steps:
                # Without a new configuration, the steps still run, so that log files are opened again.
                if not await self._try_to_use(name, config or self._used[name]):
                    has_failed = True
            if not has_failed:
                log.info("reloaded", extra={"subsystems": ", ".join(self._steps)})

    async def reload(self, subsystem: str) -> None:
        """Reload one subsystem.

        Raises:
            InvalidRequest: the subsystem does not exist, or cannot be reloaded; the message says why.
        """
        if subsystem not in self._steps:
            raise InvalidRequest(f"{subsystem!r} cannot be reloaded; these can: {', '.join(sorted(self._steps))}")
        async with self._lock:
            try:
                await self._use(subsystem, await asyncio.to_thread(self._load))
            except _FAULTS as error:
                raise InvalidRequest(f"{subsystem} cannot be reloaded: {error}") from error

    async def _read(self) -> ServerConfig | None:
        """Return the current configuration; None if it cannot be read, so that each subsystem keeps its own."""
        try:
            config = await asyncio.to_thread(self._load)
        except _FAULTS as error:
            log.error("cannot read the configuration; keeping the old one", extra={"reason": str(error)})  # noqa: TRY400
            return None
        waiting = changed(self._config, config)
        if waiting:
            log.warning("some changes of the configuration need a restart", extra={"keys": ", ".join(waiting)})
        return config

    async def _use(self, name: str, config: ServerConfig) -> None:
        await self._steps[name](config)
        self._used[name] = config

    async def _try_to_use(self, name: str, config: ServerConfig) -> bool:
        try:
            await self._use(name, config)
        except _FAULTS as error:
            log.error("cannot reload", extra={"subsystem": name, "reason": str(error)})  # noqa: TRY400  (the message is enough)
            return False
        return True


def changed(before: ServerConfig, after: ServerConfig) -> list[str]:
    """Return the top-level keys whose changes need a restart."""
    return [
        field.encode_name
        for field in structs.fields(ServerConfig)
        if field.name not in RELOADED and getattr(before, field.name) != getattr(after, field.name)
    ]


def in_use(before: ServerConfig, after: ServerConfig) -> ServerConfig:
    """Return a server's effective configuration after a reload."""
    return structs.replace(before, **{name: getattr(after, name) for name in RELOADED})


async def _reload_logs(config: ServerConfig) -> None:
    logs.set_level(config.log_level)
    logs.reopen()
