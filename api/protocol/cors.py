"""Cross-origin requests: which web pages may read this server's responses in a browser. Pure.

A browser sends the page's origin with each request, and a preflight request (`OPTIONS`) before it sends a token. Other
clients send no `Origin` and are not affected. Source: the Fetch standard, "CORS protocol"; responses measured on a real
server.
"""

from collections.abc import Mapping
from typing import Final

from conclave.api.protocol.envelope import HttpResponse, rejection
from conclave.core.state.http_settings import CorsRules
from conclave.sdk.errors import PermissionDenied

METHODS: Final = (b"DELETE", b"GET", b"OPTIONS", b"POST", b"PUT", b"PATCH", b"LIST", b"SCAN")
EXPOSED_HEADERS: Final = b"Retry-After,X-Conclave-Cursor,X-Conclave-Warnings"
"""A browser hides most other response headers from the page."""
PREFLIGHT_SECONDS: Final = 300
"""How long a browser caches the response to a preflight request."""


def check(
    rules: CorsRules, method: bytes, headers: Mapping[bytes, bytes]
) -> HttpResponse | tuple[tuple[bytes, bytes], ...]:
    """Return the response to a preflight or rejected request, or the headers to add to the core's response.

    Args:
        method: as sent.
        headers: names in lower case.
    """
    origin = headers.get(b"origin", b"")
    if not origin:
        return ()
    if rules.allowed_origins != ("*",) and origin.decode("latin-1") not in rules.allowed_origins:
        return rejection(PermissionDenied("origin not allowed"))
    allowed: tuple[tuple[bytes, bytes], ...] = ((b"access-control-allow-origin", origin), (b"vary", b"Origin"))
    if rules.allow_credentials:
        allowed = (*allowed, (b"access-control-allow-credentials", b"true"))
    if method != b"OPTIONS":
        return (*allowed, (b"access-control-expose-headers", EXPOSED_HEADERS))
    if headers.get(b"access-control-request-method") not in METHODS:
        return HttpResponse(405, content_type=b"")
    # A page sends `Last-Event-ID` to resume a subscription to events. It is added here and not to the stored rules, so that
    # a read of the settings returns the same headers as in Vault.
    names = (*rules.allowed_headers, "Last-Event-ID")
    preflight = (
        (b"access-control-allow-headers", ",".join(names).encode("latin-1", "replace")),
        (b"access-control-allow-methods", b",".join(METHODS)),
        (b"access-control-max-age", b"%d" % PREFLIGHT_SECONDS),
    )
    return HttpResponse(200, content_type=b"", headers=(*allowed, *preflight))
