"""Rate limits: the number of requests per client address to a path or mount within an interval.

All nodes have the same limits. Each node counts the requests of its own clients in memory, so limits cause no writes. Only
the narrowest limit applies (`scopes.py`).

Source: Vault's API page "sys/quotas/rate-limit"; messages and the window (the whole rate at once, then again after the
interval) recorded from a real server.
"""

import math
from collections import OrderedDict
from collections.abc import Collection, Mapping
from typing import Final
from urllib.parse import quote

from msgspec import Struct, structs

from conclave.core.quotas.scopes import Scopes, check_fits
from conclave.core.state.cluster_settings import QuotaSettings
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.engine import Request, Storage
from conclave.sdk.errors import TooManyRequests

ADDRESSES_MAX: Final = 100_000
"""Limit of counted client addresses; the oldest is dropped first."""
NO_HEADERS: Final[Mapping[str, str]] = {}
QUOTAS_PREFIX: Final = "sys/quotas/"
"""Never limited, so that an operator can always remove a limit that is too low."""


class RateLimit(Struct, array_like=True, frozen=True):
    """A stored limit; `path` and `role` as in `scopes.Scoped`. New fields go last, with defaults."""

    name: str
    path: str
    rate: float  # requests per address within `interval_seconds`
    interval_seconds: int = 1
    block_interval_seconds: int = 0  # how long an address is rejected after exceeding it
    role: str = ""
    inheritable: bool | None = None
    revision: int = 0  # differs after each write, so that its count starts again
    group_by: str = ""  # as written: "ip", or empty


class RateLimitTable:
    """The limits, in one directory."""

    __slots__ = ("_storage",)

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    def names(self) -> list[str]:
        """Return the names of all limits, sorted."""
        return [limit.name for limit in self.all()]

    def all(self) -> list[RateLimit]:
        """Return every limit, sorted by name."""
        found = (self._storage.get(name, RateLimit) for name in self._storage.list())
        return sorted((limit for limit in found if limit is not None), key=lambda limit: limit.name)

    def at(self, name: str) -> RateLimit | None:
        """Return a limit by its name; None if it does not exist."""
        return self._storage.get(quote(name, safe=""), RateLimit)

    def put(self, limit: RateLimit) -> None:
        """Add or replace a limit.

        Raises:
            InvalidRequest: another limit has the same scope, or there are too many.
        """
        check_fits(limit, [each for each in self.all() if each.name != limit.name], "rate limits")
        before = self.at(limit.name)
        limit = structs.replace(limit, revision=0 if before is None else before.revision + 1)
        self._storage.put(quote(limit.name, safe=""), limit)

    def remove(self, name: str) -> None:
        self._storage.delete(quote(name, safe=""))

    def remove_mount(self, mount_path: str) -> None:
        for limit in self.all():
            if limit.path.startswith(mount_path):
                self.remove(limit.name)

    def move_mount(self, old_path: str, new_path: str) -> None:
        for limit in self.all():
            if limit.path.startswith(old_path):
                moved = structs.replace(limit, path=new_path + limit.path.removeprefix(old_path))
                self._storage.put(quote(limit.name, safe=""), moved)


class _Window(Struct):
    """One address's requests within the window of a limit."""

    limit: RateLimit
    start_ns: int
    count: int = 0
    blocked_until_ns: int = 0


class _Paths:
    """Some paths, and everything below those that end in `/` or `*`."""

    def __init__(self, paths: Collection[str]) -> None:
        self._exact = frozenset(paths)
        self._prefixes = tuple(path.rstrip("*") for path in paths if path.endswith(("/", "*")))

    def __contains__(self, path: str) -> bool:
        return path in self._exact or path.startswith(self._prefixes)


class RateLimiter:
    """Counts requests on one node."""

    def __init__(self) -> None:
        self._scopes: Scopes[RateLimit] = Scopes()
        self.limits: tuple[RateLimit, ...] = ()
        self.has_limits = False
        self._windows: OrderedDict[tuple[str, str], _Window] = OrderedDict()
        self.configure(QuotaSettings())

    @property
    def has_roles(self) -> bool:
        """Whether `admit` needs the roles of logins."""
        return self._scopes.has_roles

    def use(self, limits: Collection[RateLimit]) -> None:
        """Use these limits from now on; unchanged ones keep their counts."""
        known = {limit: limit for limit in self.limits}
        self.limits = tuple(known.get(limit, limit) for limit in limits)
        self._scopes = Scopes(self.limits)
        self.has_limits = bool(limits)
        if not limits:
            self._windows.clear()

    def configure(self, settings: QuotaSettings) -> None:
        """Use these settings from now on."""
        self.settings = settings
        self._exempt = _Paths([QUOTAS_PREFIX, *settings.exempt_paths])
        self._absolute_exempt = _Paths(settings.absolute_exempt_paths)

    def admit(self, request: Request, now_ns: int, role: str = "") -> Mapping[str, str]:
        """Count a request, and return headers with the remaining rate, if the settings enable them.

        Raises:
            TooManyRequests: the address has exceeded its limit.
        """
        limit = self.limit_of(request, role)
        if limit is None:
            return NO_HEADERS
        window = self._window(limit, request.remote_address, now_ns)
        is_admitted = _is_within(limit, window, now_ns)
        headers = _headers(limit, window, now_ns) if self.settings.has_response_headers else NO_HEADERS
        if is_admitted:
            return headers
        text = f'request path "{request.path}": rate limit quota exceeded'
        end_ns = max(window.blocked_until_ns, window.start_ns + limit.interval_seconds * NANOSECONDS)
        raise TooManyRequests(text, headers=headers and {**headers, "Retry-After": _seconds(end_ns - now_ns)})

    def limit_of(self, request: Request, role: str) -> RateLimit | None:
        """Return the limit that applies to a request, if there is one."""
        if request.path in self._exempt or request.namespace + request.path in self._absolute_exempt:
            return None
        return self._scopes.narrowest(request.path, role, request.namespace)

    def _window(self, limit: RateLimit, address: str, now_ns: int) -> _Window:
        key = (limit.name, address)
        window = self._windows.get(key)
        if window is None or window.limit is not limit:
            window = self._windows[key] = _Window(limit, now_ns)
            if len(self._windows) > ADDRESSES_MAX:
                self._windows.popitem(last=False)
        return window


def _is_within(limit: RateLimit, window: _Window, now_ns: int) -> bool:
    """Count one request in its window, and return whether it is within the limit."""
    if now_ns < window.blocked_until_ns:
        return False
    if now_ns - window.start_ns >= limit.interval_seconds * NANOSECONDS:
        window.start_ns, window.count = now_ns, 0
    window.count += 1
    if window.count <= math.ceil(limit.rate):
        return True
    window.blocked_until_ns = now_ns + limit.block_interval_seconds * NANOSECONDS
    return False


def _headers(limit: RateLimit, window: _Window, now_ns: int) -> Mapping[str, str]:
    allowed = math.ceil(limit.rate)
    return {
        "X-Ratelimit-Limit": str(allowed),
        "X-Ratelimit-Remaining": str(max(0, allowed - window.count)),
        "X-Ratelimit-Reset": _seconds(window.start_ns + limit.interval_seconds * NANOSECONDS - now_ns),
    }


def _seconds(duration_ns: int) -> str:
    """Return a duration in whole seconds, rounded up, so that a retry after that succeeds."""
    return str(max(0, -(-duration_ns // NANOSECONDS)))
