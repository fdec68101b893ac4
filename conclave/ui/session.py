"""A person's session: a token in an encrypted cookie. No node stores anything, so every node can continue it.

The session renews its token when half of the lifetime has passed, and ends when the token does.

A session *owns* its token if a login in the web interface has created it. A sign-out then revokes the token, and with it the
token's *dependents*: the leases and child tokens that were created with it. So pages note these in a second cookie, and the
sign-out names them first. A pasted token is never revoked, because it may be in use elsewhere.
"""

import hashlib
import math
import time
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct, structs

from conclave.sdk.errors import InvalidRequest, PermissionDenied, RequestError
from conclave.ui.client import ApiClient, Reply
from conclave.ui.cookies import Cookies

COOKIE: Final = "session"
IDLE_SECONDS_MAX: Final = 12 * 3600
"""An unused cookie expires, even if its token never does."""
REFRESH_SECONDS: Final = 600
"""A cookie in use is replaced at this age, which restarts its idle time."""
LIMITS_PATH: Final = "sys/internal/ui/token"
"""Describes the client's token. Every valid token may read it, and that spends none of the token's uses."""
DEPENDENTS_MAX: Final = 5
"""How many of the newest dependents are remembered; they must fit into a cookie."""
_DISPLAY_NAME_CHARACTERS_MAX: Final = 100
_CLUSTER_NAME_CHARACTERS_MAX: Final = 60
"""Both names are cut, because the session must fit into a cookie."""
_DEPENDENT_NAME_BYTES_MAX: Final = 120
_DEPENDENTS_COOKIE: Final = "dependents"


class Session(Struct, frozen=True, array_like=True):
    """The content of the cookie. New fields go last, with defaults."""

    token: str
    display_name: str
    namespace: str  # that of the token
    owns_token: bool  # a login has created it; a pasted token may be in use elsewhere
    is_renewable: bool
    ttl_seconds: int  # counted from `renewed_seconds`; 0: the token does not expire
    renewed_seconds: float
    saved_seconds: float  # when the cookie was last replaced
    began_seconds: float = 0  # an open page compares it, to notice that another login has replaced its session
    cluster_name: str = ""
    # A digest of the entity's id, and so the same for all its logins. Without an entity, it is a digest of the token.
    person: bytes = b""

    @property
    def left_seconds(self) -> int | None:
        """The time until the token expires, unless another client has renewed it; None if it never does."""
        if not self.ttl_seconds:
            return None
        return max(0, round(self.renewed_seconds + self.ttl_seconds - time.time()))

    def reaches(self, namespace: str) -> bool:
        """Whether a namespace is that of the token, or below it."""
        return not self.namespace or f"{namespace}/".startswith(f"{self.namespace}/")

    def __repr__(self) -> str:
        return "Session()"


class Dependents(Struct, frozen=True, array_like=True):
    """The credentials that are revoked with a session's token.

    They have their own cookie, because another tab may replace the session's cookie with a copy that lacks the newest ones.
    """

    token_digest: bytes
    names: list[str]


async def begin(api: ApiClient, cookies: Cookies, *, owns_token: bool) -> Session:
    """Start a session with the token of `api`, in place of the browser's present session.

    Raises:
        RequestError: the token is invalid, has a use limit, or is too long for a cookie.
    """
    limits = await api.read(LIMITS_PATH)
    if limits["wrapping"]:
        raise InvalidRequest("this is a wrapping token; it is still unused: unwrap it with `conclave unwrap`")
    if limits["num_uses"]:
        raise InvalidRequest("this token has a use limit, and each page needs several uses; none of them was spent")
    api = api.using(namespace=limits["namespace_path"].strip("/"))
    lookup: dict[str, Any] = await api.try_read("auth/token/lookup-self") or {}
    status = await api.using(namespace="").try_read("sys/seal-status") or {}
    previous = cookies.get(COOKIE, Session)
    expires = limits["ttl"] is not None
    ttl_seconds = max(limits["ttl"], 1) if expires else 0  # In a session, 0 means that the token never expires.
    now_seconds = time.time()
    session = Session(
        token=api.token,
        display_name=str(lookup.get("display_name") or "token")[:_DISPLAY_NAME_CHARACTERS_MAX],
        namespace=api.namespace,
        owns_token=previous.owns_token if previous and previous.token == api.token else owns_token,
        is_renewable=expires and bool(lookup.get("renewable", True)),
        ttl_seconds=ttl_seconds,
        renewed_seconds=now_seconds,
        saved_seconds=now_seconds,
        began_seconds=now_seconds,
        cluster_name=status.get("cluster_name", "")[:_CLUSTER_NAME_CHARACTERS_MAX],
        person=_digest(lookup.get("entity_id") or api.token),
    )
    cookies.set(COOKIE, session, IDLE_SECONDS_MAX)
    if previous is None or previous.token == api.token:
        return session
    # If the previous session owns its token, that token is revoked, unless a noted dependent or the new token would be
    # revoked with it. The new token may be a child of the previous one if it was pasted and is no orphan.
    is_independent = owns_token or lookup.get("orphan")
    if is_independent and not dependents(previous, cookies):
        with suppress(RequestError):  # The previous token then expires by itself.
            await _revoke(previous, api)
    return session


async def keep_alive(session: Session, api: ApiClient, cookies: Cookies) -> Session:
    """Renew the token and replace the cookie, if either is due."""
    now_seconds = time.time()
    if session.is_renewable and now_seconds >= session.renewed_seconds + session.ttl_seconds / 2:
        return save(await _renewed(session, api.using(namespace=session.namespace)), cookies)
    return session if now_seconds < session.saved_seconds + REFRESH_SECONDS else save(session, cookies)


async def _renewed(session: Session, api: ApiClient) -> Session:
    try:
        return extended(session, await api.write("auth/token/renew-self"))
    except PermissionDenied:
        return structs.replace(session, is_renewable=False)
    except RequestError:  # perhaps an outage of the cluster or a directory: try again after half of the remaining time
        return structs.replace(session, ttl_seconds=session.left_seconds or 1, renewed_seconds=time.time())


def extended(session: Session, renewal: Reply) -> Session:
    """Return a session with the lifetime in the response to a renewal."""
    ttl_seconds = max((renewal.auth or {}).get("lease_duration", 0), 1)
    return structs.replace(session, ttl_seconds=ttl_seconds, renewed_seconds=time.time())


def save(session: Session, cookies: Cookies) -> Session:
    """Replace the cookie, which restarts its idle time."""
    session = structs.replace(session, saved_seconds=time.time())
    cookies.set(COOKIE, session, IDLE_SECONDS_MAX)
    return session


def dependents(session: Session, cookies: Cookies) -> list[str]:
    """Return the names of the credentials that a sign-out would revoke."""
    noted = cookies.get(_DEPENDENTS_COOKIE, Dependents)
    return noted.names if noted and noted.token_digest == _digest(session.token) else []


def note_dependent(session: Session, cookies: Cookies, name: str, *, exists: bool = True) -> None:
    """Remember a lease or a child of the session's token, or forget it."""
    if session.owns_token:
        name = name.encode()[:_DEPENDENT_NAME_BYTES_MAX].decode(errors="ignore")
        names = [each for each in dependents(session, cookies) if each != name]
        if exists:
            names.insert(0, name)
        cookies.set(_DEPENDENTS_COOKIE, Dependents(_digest(session.token), names[:DEPENDENTS_MAX]), math.inf)


def _digest(text: str) -> bytes:
    return hashlib.sha256(text.encode()).digest()[:12]


async def end(session: Session, api: ApiClient, cookies: Cookies) -> None:
    """End a session, and revoke the token if its login has created it.

    Raises:
        RequestError: the token is not revoked. The session has ended anyway, because the person may walk away now.
    """
    cookies.delete(COOKIE)
    cookies.delete(_DEPENDENTS_COOKIE)
    await _revoke(session, api)


async def _revoke(session: Session, api: ApiClient) -> None:
    """Revoke the session's token, if the session owns it. A token that is already invalid is no error."""
    if session.owns_token:
        try:
            await api.using(token=session.token, namespace="").write("auth/token/revoke-self")
        except PermissionDenied as error:
            if not is_invalid_token(error):
                raise


def is_invalid_token(error: RequestError) -> bool:
    """Tell whether a request was denied because its token has expired or was revoked, and not by a policy."""
    return isinstance(error, PermissionDenied) and any("invalid token" in message for message in error.messages)
