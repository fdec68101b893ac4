"""State shared by the core and its HTTP listeners: HTTP settings, and the requests in flight.

Records under `sys/config/` hold the settings; the core of each node keeps one `HttpRules` up to date, and listeners
read it for each request. Source: Vault's API pages "sys/config/cors", "sys/config/auditing", "sys/config/ui" and
"sys/in-flight-req".
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence, Sized
from typing import Final, NamedTuple

from msgspec import Struct

from conclave.sdk.engine import Request
from conclave.storage.barrier.derived_keys import CookieKeys

MFA_HEADER: Final = "x-vault-mfa"
AUTHORIZATION_HEADER: Final = "authorization"
OWN_HEADERS: Final = frozenset({MFA_HEADER, AUTHORIZATION_HEADER})
"""Always passed on, for logins and for clients of the OpenID Connect provider."""
TRACE_HEADER: Final = "traceparent"
"""Passed on by a node with traces."""


class CorsRules(Struct, frozen=True):
    """The web pages that may call this server from a browser."""

    allowed_origins: tuple[str, ...]  # "http://a.example"; "*" alone allows every page
    allowed_headers: tuple[str, ...]  # the complete list, as a browser is shown it
    allow_credentials: bool = False


class InFlight(Struct, frozen=True):
    """A request that waits for its response."""

    request: Request
    method: str
    seconds: float  # since its last byte came


class HttpSettings(NamedTuple):
    """A copy of the settings in `HttpRules`, for another process."""

    cors: CorsRules | None
    audited_headers: Mapping[str, bool]
    passed_headers: Collection[str]
    ui_headers: Mapping[str, Sequence[str]]
    wants_certificates: bool
    cookie_keys: CookieKeys | None


class HttpRules:
    """The current settings.

    Attributes:
        cors: None where requests of web pages are treated like any other.
        audited_headers: names in lower case; whether their values are hashed.
        passed_headers: names in lower case of the request headers that some mount passes to its engine.
        ui_headers: of responses below `/ui/`, with their values.
        wants_certificates: whether a mounted auth method reads client certificates.
        cookie_keys: encrypt the cookies of the web interface; the same on all nodes, and None while this one is sealed.
        listeners: each returns its requests in flight; listeners add themselves.
        waiting_reads: the reads that are queued in this process (`core/request/reading.py`).
        poll_workers: asks each worker for a new report, so that `in_flight` has its current requests; None without workers.
    """

    __slots__ = (
        "audited_headers",
        "cookie_keys",
        "cors",
        "listeners",
        "passed_headers",
        "poll_workers",
        "ui_headers",
        "waiting_reads",
        "wants_certificates",
    )

    def __init__(self) -> None:
        self.cors: CorsRules | None = None
        self.audited_headers: Mapping[str, bool] = {}
        self.passed_headers: Collection[str] = ()
        self.ui_headers: Mapping[str, Sequence[str]] = {}
        self.wants_certificates = False
        self.cookie_keys: CookieKeys | None = None
        self.listeners: list[Callable[[], Iterable[InFlight]]] = []
        self.waiting_reads: Sized = ()
        self.poll_workers: Callable[[], Awaitable[None]] | None = None

    @property
    def is_sealed(self) -> bool:
        """Whether the node is sealed. Then the settings are missing or outdated."""
        return self.cookie_keys is None

    @property
    def settings(self) -> HttpSettings:
        return HttpSettings._make(getattr(self, name) for name in HttpSettings._fields)

    @settings.setter
    def settings(self, settings: HttpSettings) -> None:
        for name, value in settings._asdict().items():
            setattr(self, name, value)

    def in_flight(self) -> Iterator[InFlight]:
        """Yield the requests that wait for their responses."""
        for listener in self.listeners:
            yield from listener()
