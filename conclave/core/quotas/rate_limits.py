"""Rate limits: the number of requests per client address to a path or mount within an interval.

All nodes have the same limits. Each node counts the requests of its own clients in memory, so limits cause no writes. Only
the narrowest limit applies (`scopes.py`).

The main process's `RateLimiter` follows the stored limits (`load`, `load_changed`). A worker's limiter follows that of the
main process (`changes_since`, `apply`). For that, a limiter counts its changes in `revision`, which has nothing to do with
the `revision` of a single `RateLimit`.

Source: Vault's API page "sys/quotas/rate-limit"; messages and the window (the whole rate at once, then again after the
interval) recorded from a real server.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Collection, Mapping
from itertools import islice
from typing import Final, override

from msgspec import Struct, structs

from conclave.core.quotas.scopes import Scopes
from conclave.core.quotas.table import QuotaTable
from conclave.core.state.cluster_settings import QuotaSettings
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.engine import Request
from conclave.sdk.errors import TooManyRequests
from conclave.sdk.records import Records

ADDRESSES_MAX: Final = 100_000
"""Limit of counted client addresses; the oldest is dropped first."""
RECENT_CHANGES_MAX: Final = 1024
"""Changes that a limiter can pass on one by one; after more of them, it passes on all limits."""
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
    revision: int = 0  # differs after each write, so that even a write of the same values starts new windows
    group_by: str = ""  # as written: "ip", or empty


class RateLimitTable(QuotaTable[RateLimit]):
    """The limits, in one directory."""

    __slots__ = ()

    def __init__(self, storage: Records) -> None:
        super().__init__(storage, RateLimit)

    @override
    def put(self, quota: RateLimit) -> None:
        before = self.at(quota.name)
        super().put(structs.replace(quota, revision=0 if before is None else before.revision + 1))


class LimitChanges(Struct, frozen=True):
    """The changes that bring a worker's limiter up to a revision of the main process's limiter."""

    revision: int
    limits: Mapping[str, RateLimit | None]  # by name; None: removed
    is_complete: bool  # whether there are no other limits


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
        self._limits: dict[str, RateLimit] = {}
        self._names: dict[bytes, str] = {}  # by storage key, which is all that `load_changed` learns of a deleted limit
        self._recent: deque[str] = deque(maxlen=RECENT_CHANGES_MAX)  # each revision's changed name, the newest first
        self.revision = 0
        self.has_limits = False
        self._windows: OrderedDict[tuple[str, str], _Window] = OrderedDict()  # by the limit's name and the address
        self.configure(QuotaSettings())

    @property
    def has_roles(self) -> bool:
        """Whether `admit` needs the roles of logins."""
        return self._scopes.has_roles

    def load(self, table: RateLimitTable) -> None:
        """Use the limits of a table from now on."""
        limits = table.all()
        self._names = {table.key_of(limit): limit.name for limit in limits}
        self.use(limits)

    def load_changed(self, table: RateLimitTable, key: bytes) -> None:
        """Follow the change of one record of the loaded table, by its storage key."""
        if limit := table.under_key(key):
            self._names[key] = limit.name
            self._set(limit.name, limit)
        elif key in self._names:
            self._set(self._names.pop(key), None)

    def use(self, limits: Collection[RateLimit]) -> None:
        """Use these limits from now on; unchanged ones keep their counts."""
        self.apply(LimitChanges(revision=0, limits={limit.name: limit for limit in limits}, is_complete=True))

    def changes_since(self, revision: int | None) -> LimitChanges:
        """Return the changes after an earlier `revision`; all limits for None."""
        if revision is None or self.revision - revision > len(self._recent):
            return LimitChanges(self.revision, dict(self._limits), is_complete=True)
        names = islice(self._recent, self.revision - revision)
        return LimitChanges(self.revision, {name: self._limits.get(name) for name in names}, is_complete=False)

    def apply(self, changes: LimitChanges) -> None:
        """Follow the changes of another limiter."""
        if changes.is_complete:
            for name in self._limits.keys() - changes.limits.keys():
                self._set(name, None)
        for name, limit in changes.limits.items():
            self._set(name, limit)

    def _set(self, name: str, limit: RateLimit | None) -> None:
        if self._limits.get(name) == limit:
            return
        if before := self._limits.pop(name, None):
            self._scopes.remove(before)
        if limit is not None:
            self._limits[name] = limit
            self._scopes.add(limit)
        self._recent.appendleft(name)
        self.revision += 1
        self.has_limits = bool(self._limits)
        if not self.has_limits:
            self._windows.clear()

    def configure(self, settings: QuotaSettings) -> None:
        """Use these settings from now on."""
        self.settings = settings
        self._exempt = _Paths([QUOTAS_PREFIX, *settings.exempt_paths])
        self._absolute_exempt = _Paths(settings.absolute_exempt_paths)

    def admit(self, request: Request, now_ns: int, role: str = "", mount: str = "") -> Mapping[str, str]:
        """Count a request, and return headers with the remaining rate, if the settings enable them.

        Raises:
            TooManyRequests: the address has exceeded its limit.
        """
        limit = self.limit_of(request, role, mount)
        if limit is None:
            return NO_HEADERS
        window = self._window(limit, request.remote_address, now_ns)
        is_admitted = _is_within(limit, window, now_ns)
        headers = _headers(limit, window, now_ns) if self.settings.has_response_headers else NO_HEADERS
        if is_admitted:
            return headers
        text = f'request path "{request.path}": rate limit quota exceeded'
        end_ns = max(window.blocked_until_ns, window.start_ns + limit.interval_seconds * NANOSECONDS)
        if self.settings.has_response_headers:
            headers = {**headers, "Retry-After": _seconds(end_ns - now_ns)}
        raise TooManyRequests(text, headers=headers)

    def limit_of(self, request: Request, role: str, mount: str = "") -> RateLimit | None:
        """Return the limit that applies to a request, if there is one. `mount` is the path of its mount."""
        # If a route has several spellings, `path` is normalised, and `typed_path` is the client's spelling. Otherwise
        # `typed_path` is empty. An exemption may name either spelling.
        for path in (request.path, request.typed_path) if request.typed_path else (request.path,):
            if path in self._exempt or request.namespace + path in self._absolute_exempt:
                return None
        find = self._scopes.narrowest
        namespace = request.namespace
        is_normalised = bool(request.typed_path)
        if not (request.operation.is_listing or request.typed_path.endswith("/")):
            return find(request.path, role, namespace, is_normalised=is_normalised, mount=mount)
        # This request is the same with and without a last slash. So look up both paths, and take the narrower limit.
        name = request.path.rstrip("/")
        found = (find(each, role, namespace, is_normalised=is_normalised, mount=mount) for each in (name, name + "/"))
        return max(filter(None, found), key=lambda limit: len(limit.path), default=None)

    def _window(self, limit: RateLimit, address: str, now_ns: int) -> _Window:
        key = (limit.name, address)
        window = self._windows.get(key)
        # A window is replaced if its limit was written again, or if the time was set back by more than a second.
        if window is None or window.limit is not limit or now_ns < window.start_ns - NANOSECONDS:
            window = self._windows[key] = _Window(limit, now_ns)
            if len(self._windows) > ADDRESSES_MAX:
                self._windows.popitem(last=False)
        return window


def _is_within(limit: RateLimit, window: _Window, now_ns: int) -> bool:
    """Count one request in its window, and return whether it is within the limit."""
    if now_ns < window.blocked_until_ns:
        return False
    if now_ns - window.start_ns >= limit.interval_seconds * NANOSECONDS:
        window.start_ns = now_ns
        window.count = 0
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
