"""The health of the *providers* that auth methods depend on: identity providers, directories, API servers, OCSP responders.

    with health_of(ctx, "ldap").watching("directory"):
        account = await find_account()

The last call decides: a provider is unhealthy if that call failed or was slow. A provider that rejects credentials is
healthy.

Only the leader's `sys/health` and metrics report providers. If the call of a standby or a worker fails, the leader repeats
it, and so sees the failure itself. The state is kept in memory, as a resource of the mount (`ctx.resource`). It is dropped
with the mount, or when the node loses leadership.
"""

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct

from conclave.sdk.engine import MountContext
from conclave.sdk.errors import Unavailable

log = logging.getLogger(__name__)

SLOW_SECONDS: Final = 3.0
"""A provider that takes longer is reported, although the login succeeds."""
LOG_PAUSE_SECONDS: Final = 60.0
"""Pause between the warnings about one provider, so that clients cannot flood the log."""


class ProviderHealth:
    """The results of one mount's calls to its providers.

    Attributes:
        method: the type of the auth method.
        mount_path: "auth/ldap/".
        failures: the number of failed calls since the last successful one.
        last_call_seconds: the duration of the last call.
    """

    def __init__(self, method: str) -> None:
        self.method = method
        self.mount_path = ""
        self.failures = 0
        self.last_call_seconds = 0.0
        self._unhealthy: dict[str, float] = {}  # the unhealthy providers, each with the time of its last warning

    @property
    def is_healthy(self) -> bool:
        """Whether each provider has responded to its last call in time."""
        return not self._unhealthy

    @contextmanager
    def watching(self, provider: str) -> Iterator[None]:
        """Record a call to a provider. `Unavailable` is a failure; other exceptions leave the state unchanged."""
        began_seconds = time.monotonic()
        try:
            yield
        except Unavailable as error:
            self.failures += 1
            self._report(provider, ", ".join(error.messages))
            raise
        finally:
            self.last_call_seconds = time.monotonic() - began_seconds
        self.failures = 0
        if self.last_call_seconds > SLOW_SECONDS:
            self._report(provider, f"it took {self.last_call_seconds:.1f} seconds to respond")
        elif self._unhealthy.pop(provider, None) is not None:
            log.info("a login provider is healthy again", extra={"mount": self.mount_path, "provider": provider})

    def forget(self, *providers: str) -> None:
        """Drop the problems of providers whose configuration has changed."""
        for provider in providers:
            self._unhealthy.pop(provider, None)
        if self.is_healthy:
            self.failures = 0

    async def aclose(self) -> None:
        """Do nothing. Each resource of a mount has this method, but this one has no connection to close."""

    def _report(self, provider: str, reason: str) -> None:
        """Count a provider as unhealthy, and log that unless it was logged recently."""
        now_seconds = time.monotonic()
        if now_seconds - self._unhealthy.get(provider, float("-inf")) >= LOG_PAUSE_SECONDS:
            self._unhealthy[provider] = now_seconds
            fields = {"mount": self.mount_path, "provider": provider, "reason": reason}
            log.warning("a login provider is unhealthy", extra=fields)


class _Method(Struct, frozen=True):
    """The settings of the resource, which `ctx.resource` needs as a Struct."""

    type: str


def health_of(ctx: MountContext, method: str) -> ProviderHealth:
    """Return the health of a mount's providers; `method` is their name in `sys/health`."""
    health = ctx.resource("health", _Method(method), lambda settings: ProviderHealth(settings.type))
    health.mount_path = ctx.request.namespace + ctx.mount.path  # The mount may have moved.
    return health
