"""Cluster-wide settings that operators change through the API: CORS, headers, rate limits, control groups.

Each setting is one record in the *area* `settings`, a directory of the core's own storage (`view.py`). A missing record means
the defaults. The HTTP layer does not read the records for each request: after a change, `Settings.show` copies them into its
`HttpRules`.

Source: Vault's API pages "sys/config/cors", "sys/config/ui", "sys/config/auditing" and "sys/quotas/config"; messages recorded
from a real server.
"""

import re
from typing import Final

from msgspec import Struct, field

from conclave.core.state.http_settings import CorsRules, HttpRules
from conclave.sdk.engine import Storage
from conclave.sdk.errors import InvalidRequest

CORS_HEADERS: Final = (
    "Content-Type",
    "Authorization",
    "X-Vault-Token",
    "X-Vault-MFA",
    "X-Vault-No-Request-Forwarding",
    "X-Vault-Wrap-Format",
    "X-Vault-Wrap-TTL",
    "X-Requested-With",
    "X-Vault-AWS-IAM-Server-ID",
    "X-Vault-Policy-Override",
)
"""Request headers that web pages may always send."""
AUDITED_BY_DEFAULT: Final[tuple[str, ...]] = ("correlation-id", "user-agent", "x-correlation-id")
"""Request headers that audit records have in clear, as in Vault."""
ALWAYS_EXEMPT: Final = (
    "sys/generate-root/attempt",
    "sys/generate-root/update",
    "sys/health",
    "sys/seal-status",
    "sys/unseal",
)
"""Paths without a rate limit by default, because the holders of key shares need them in an emergency."""
ENTRIES_MAX: Final = 256
"""Limit of entries per setting: origins, headers, paths."""
_HEADER_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]{1,256}")
"""A token of RFC 9110, section 5.6.2."""
_HEADER_VALUE: Final = re.compile(r"[\t\x20-\x7e\x80-\xff]{0,4096}")


class Cors(Struct, array_like=True, frozen=True):
    """The web pages that may send requests from a browser. New fields go last, with defaults."""

    allowed_origins: list[str] = []  # none: cross-origin requests are disabled
    allowed_headers: list[str] = []  # in addition to `CORS_HEADERS`
    allow_credentials: bool = False


class HeaderNames(Struct, array_like=True, frozen=True):
    """The request headers in audit records, in lower case, and whether their values are hashed."""

    hashed: dict[str, bool] = {}
    deleted: list[str] = []  # the names of `AUDITED_BY_DEFAULT` that an operator has removed

    @property
    def with_defaults(self) -> dict[str, bool]:
        """All audited headers, including the remaining defaults, each with whether its value is hashed."""
        return {name: False for name in AUDITED_BY_DEFAULT if name not in self.deleted} | self.hashed


class UiHeaders(Struct, array_like=True, frozen=True):
    """Headers of responses below `/ui/`."""

    values: dict[str, list[str]] = {}


class QuotaSettings(Struct, array_like=True, frozen=True):
    """Settings for all rate limits. New fields go last, with defaults."""

    is_rejection_audited: bool = False
    has_response_headers: bool = False
    exempt_paths: list[str] = field(default_factory=lambda: list(ALWAYS_EXEMPT))  # within any namespace
    absolute_exempt_paths: list[str] = []  # from the root namespace


class ControlGroupSettings(Struct, array_like=True, frozen=True):
    """Settings for all control groups. New fields go last, with defaults."""

    max_ttl_seconds: int = 0  # the longest time that a request may wait for its approval; 0: no limit


class Settings:
    """The stored settings. Reading a property reads its record from `storage`, and assigning to it writes the record."""

    __slots__ = ("_storage",)

    def __init__(self, storage: Storage) -> None:
        self._storage = storage

    @property
    def cors(self) -> Cors:
        """The settings for cross-origin requests."""
        return self._storage.get("cors", Cors) or Cors()

    @cors.setter
    def cors(self, value: Cors) -> None:
        self._put("cors", value, entries=len(value.allowed_origins) + len(value.allowed_headers))

    @property
    def audited_headers(self) -> HeaderNames:
        """The request headers in audit records."""
        return self._storage.get("audited-headers", HeaderNames) or HeaderNames()

    @audited_headers.setter
    def audited_headers(self, value: HeaderNames) -> None:
        self._put("audited-headers", value, entries=len(value.hashed))

    @property
    def ui_headers(self) -> UiHeaders:
        """Headers of responses below `/ui/`."""
        return self._storage.get("ui-headers", UiHeaders) or UiHeaders()

    @ui_headers.setter
    def ui_headers(self, value: UiHeaders) -> None:
        self._put("ui-headers", value, entries=sum(len(lines) for lines in value.values.values()))

    @property
    def quotas(self) -> QuotaSettings:
        """The settings for all rate limits."""
        return self._storage.get("quotas", QuotaSettings) or QuotaSettings()

    @quotas.setter
    def quotas(self, value: QuotaSettings) -> None:
        self._put("quotas", value, entries=len(value.exempt_paths) + len(value.absolute_exempt_paths))

    @property
    def control_groups(self) -> ControlGroupSettings:
        """The settings for all control groups."""
        return self._storage.get("control-groups", ControlGroupSettings) or ControlGroupSettings()

    @control_groups.setter
    def control_groups(self, value: ControlGroupSettings) -> None:
        if value == ControlGroupSettings():
            self._storage.delete("control-groups")
        else:
            self._storage.put("control-groups", value)

    def show(self, rules: HttpRules) -> None:
        """Update the listeners' rules with these settings."""
        cors = self.cors
        rules.cors = (
            CorsRules(tuple(cors.allowed_origins), (*CORS_HEADERS, *cors.allowed_headers), cors.allow_credentials)
            if cors.allowed_origins
            else None
        )
        rules.audited_headers = self.audited_headers.with_defaults
        rules.ui_headers = self.ui_headers.values

    def _put(self, name: str, value: Struct, entries: int) -> None:
        if entries > ENTRIES_MAX:
            raise InvalidRequest(f"this setting can have at most {ENTRIES_MAX} entries, not {entries}")
        self._storage.put(name, value)


def check_header_name(name: str) -> None:
    if not _HEADER_NAME.fullmatch(name):
        raise InvalidRequest(f"{name!r} is not a valid header name")


def check_header_value(name: str, value: str) -> None:
    if not value or not _HEADER_VALUE.fullmatch(value):
        raise InvalidRequest(f"a value of {name!r} is empty, too long or contains invalid characters")
