"""A person's session: a token in an encrypted cookie. No node stores anything, so every node can continue it.

The session renews its token when half of the lifetime has passed, and ends with it.
"""

import time
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct, structs

from conclave.api.ui.client import ApiClient
from conclave.api.ui.cookies import Cookies
from conclave.sdk.errors import InvalidRequest, PermissionDenied, RequestError

COOKIE: Final = "session"
IDLE_SECONDS_MAX: Final = 12 * 3600
"""An unused cookie expires, even if its token never does."""
REFRESH_SECONDS: Final = 600
"""A cookie in use is replaced at this age, which restarts its idle time."""


class Session(Struct, frozen=True, array_like=True):
    """The content of the cookie. New fields go last, with defaults."""

    token: str
    display_name: str
    namespace: str  # that of the login
    owns_token: bool  # a login has created it; a pasted token may be in use elsewhere
    is_renewable: bool
    ttl_seconds: int  # counted from `renewed_seconds`; 0: the token does not expire, or may not look itself up
    renewed_seconds: float
    saved_seconds: float

    def __repr__(self) -> str:
        return "Session()"


async def begin(api: ApiClient, cookies: Cookies, *, owns_token: bool) -> Session:
    """Start a session with the token and in the namespace of a client.

    Raises:
        RequestError: the token is invalid, has a use limit, or is too long for a cookie.
    """
    await api.read("sys/internal/ui/mounts")  # every valid token may call this
    found: dict[str, Any] = await api.try_read("auth/token/lookup-self") or {}
    if found.get("num_uses"):
        raise InvalidRequest("this token has a use limit, and each page needs several uses")
    now_seconds = time.time()
    session = Session(
        token=api.token,
        display_name=str(found.get("display_name") or "token")[:100],
        namespace=api.namespace,
        owns_token=owns_token,
        is_renewable=bool(found.get("renewable")),
        ttl_seconds=found.get("ttl", 0),
        renewed_seconds=now_seconds,
        saved_seconds=now_seconds,
    )
    cookies.set(COOKIE, session, IDLE_SECONDS_MAX)
    return session


async def keep_alive(session: Session, api: ApiClient, cookies: Cookies) -> Session:
    """Renew the token and replace the cookie, if either is due."""
    now_seconds = time.time()
    if session.is_renewable and now_seconds >= session.renewed_seconds + session.ttl_seconds / 2:
        session = await _renewed(session, api.using(namespace=session.namespace), now_seconds)
    elif now_seconds < session.saved_seconds + REFRESH_SECONDS:
        return session
    session = structs.replace(session, saved_seconds=now_seconds)
    cookies.set(COOKIE, session, IDLE_SECONDS_MAX)
    return session


async def _renewed(session: Session, api: ApiClient, now_seconds: float) -> Session:
    try:
        auth = (await api.write("auth/token/renew-self")).auth or {}
    except (InvalidRequest, PermissionDenied):
        return structs.replace(session, is_renewable=False)
    except RequestError:  # the next request tries again
        return session
    return structs.replace(session, ttl_seconds=auth.get("lease_duration", 0), renewed_seconds=now_seconds)


async def end(session: Session, api: ApiClient, cookies: Cookies) -> None:
    """End a session, and revoke the token if its login has created it.

    Raises:
        RequestError: the cluster is unavailable; the session continues, so that the person can try again.
    """
    if session.owns_token:
        with suppress(InvalidRequest, PermissionDenied):  # a batch token, or one without the default policy
            await api.using(namespace=session.namespace).write("auth/token/revoke-self")
    cookies.delete(COOKIE)


def is_invalid_token(error: RequestError) -> bool:
    """Tell whether a request was denied because its token has expired or was revoked, and not by a policy."""
    return isinstance(error, PermissionDenied) and any("invalid token" in message for message in error.messages)
