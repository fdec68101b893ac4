"""Protection against forged requests. A POST must pass two independent checks, also before a login.

1. The browser says that the form is from this origin: `Sec-Fetch-Site`, or without that header `Origin`. `SameSite` cookies
   are not sufficient, because other ports and sibling hosts are the same site.
2. The form repeats the random value of a cookie, which other origins cannot read.

Source: OWASP's "Cross-Site Request Forgery Prevention Cheat Sheet"; W3C's "Fetch Metadata Request Headers".
"""

import re
import secrets
from collections.abc import Mapping
from typing import Final

from conclave.crypto.primitives import equal
from conclave.sdk.errors import PermissionDenied

COOKIE: Final = "csrf"
FIELD: Final = "csrf"

_TOKEN: Final = re.compile(r"[\w-]{43}", re.ASCII)  # 32 random bytes in Base64, as `token_for` creates them


class Forged(PermissionDenied):
    """A POST that may not come from a page of this interface."""


def token_for(cookie: str) -> str:
    """Return the value for forms: that of the browser's cookie, or a new one."""
    return cookie if _TOKEN.fullmatch(cookie) else secrets.token_urlsafe(32)


def host_of(headers: Mapping[str, str]) -> str:
    """Return the host that the browser has addressed. Each proxy of a chain appends to `X-Forwarded-Host`."""
    return headers.get("x-forwarded-host", "").partition(",")[0].strip() or headers.get("host", "")


def is_same_origin(headers: Mapping[str, str]) -> bool:
    """Tell whether a request passes the first check. One without either header does; only the second check protects it."""
    site = headers.get("sec-fetch-site")
    origin = headers.get("origin")
    if site is not None:
        return site == "same-origin"
    return origin is None or origin.partition("://")[2] in (headers.get("host"), host_of(headers))


def check_origin(headers: Mapping[str, str]) -> None:
    """Raise `Forged` if the browser names another origin."""
    if not is_same_origin(headers):
        raise Forged("this form comes from another origin; a proxy must pass on Host, or set X-Forwarded-Host")


def check_token(cookie: str, field: str) -> None:
    """Raise `Forged` unless a form has the value of the cookie."""
    if not _TOKEN.fullmatch(cookie) or not equal(cookie.encode(), field.encode()):
        raise Forged("this form does not match the browser's cookie; allow cookies, and reload the page")
