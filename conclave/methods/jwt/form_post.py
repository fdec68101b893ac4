"""The response mode `form_post`: the browser posts the provider's result, and the client fetches its token afterwards.

An OIDC login in this mode ends with two requests:

1. The browser posts the *result* (`Returned`): a code, or in the implicit flow an ID token. It gets `accepted_page`.
2. The client that began the login (`BegunLogin`) asks for its token. It sends `POSTED_CODE` in place of a code.

The result is stored in between, so that any leader can finish the login. Anybody can post, so a result is stored only
if the provider has accepted its code, or has signed its ID token for this login. For a failed post, `Problems` keeps the
reason in memory, so that the second request can report it.

Source: "OAuth 2.0 Form Post Response Mode"; the message of the page is the one that Vault's clients wait for.
"""

from collections import OrderedDict
from http import HTTPStatus
from typing import Final

import msgspec
from msgspec import Struct

from conclave.methods.jwt.browser import BegunLogin, Returned, exchanged
from conclave.methods.jwt.key_sources import NO_RESPONSE, providers_of
from conclave.methods.jwt.logins import proven_id_token
from conclave.methods.jwt.settings import Config
from conclave.sdk import InvalidRequest, MountContext, Response, Unavailable
from conclave.sdk.auth.identity_provider import LOGIN_ENDPOINTS
from conclave.sdk.crypto import equal
from conclave.sdk.fields.bodies import escape_html
from conclave.sdk.jwt import BadToken
from conclave.sdk.names import table_path_of

POSTED_CODE: Final = "no_code"
"""The `code` with which a client requests the posted one."""
POSTED_SUFFIX: Final = "-posted"
CODE_CHARACTERS_MAX: Final = 4096
PROBLEMS_MAX: Final = 1000
"""The reasons that `Problems` keeps. A client asks for its reason right after the post, so few are enough."""
PROBLEM_CHARACTERS_MAX: Final = 500
_PAGE: Final = b"""\
<!doctype html><html lang="en"><meta charset="utf-8"><title>Conclave</title>
<body style="font-family: sans-serif; margin: 4em">%b</body></html>
"""


class Posted(Struct, frozen=True, array_like=True):
    """The stored result of a login. New fields come last, with defaults."""

    expires_seconds: int
    returned: Returned

    def has(self, code: str, id_token: str = "") -> bool:
        """Whether it is the result with this code; in the implicit flow, with this ID token."""
        if self.returned.code:
            own, given = self.returned.code, code
        else:
            own, given = self.returned.id_token, id_token
        return bool(own) and equal(own.encode(), given.encode())


def posted_path(begun: BegunLogin) -> str:
    """Return the storage path of a login's result. It is beside the records of ended logins, so it is swept with them."""
    return f"ended/{begun.id}{POSTED_SUFFIX}"


async def checked(ctx: MountContext, config: Config, begun: BegunLogin, returned: Returned) -> Returned:
    """Return the part of a result that the configured flow uses, if the provider confirms it; otherwise only a problem."""
    if not (returned.id_token if config.is_implicit else returned.code):
        return Returned(problem=returned.problem)
    try:
        if config.is_implicit:
            return await _signed(ctx, config, begun, returned.id_token)
        return await _exchanged(ctx, config, begun, returned.code)
    except Unavailable:
        return Returned(problem=NO_RESPONSE)
    except InvalidRequest as error:
        return Returned(problem=", ".join(error.messages))


async def _signed(ctx: MountContext, config: Config, begun: BegunLogin, id_token: str) -> Returned:
    try:
        _, claims = await proven_id_token(ctx, config, id_token)
    except BadToken as error:
        return Returned(problem=f"id_token failed verification: {error}")
    if claims.get("nonce") != begun.nonce:
        return Returned(problem="id_token failed verification: invalid nonce")
    return Returned(id_token=id_token)


async def _exchanged(ctx: MountContext, config: Config, begun: BegunLogin, code: str) -> Returned:
    if len(code) > CODE_CHARACTERS_MAX:
        return Returned(problem="It is too long.")
    (provider,) = providers_of(ctx, config)
    with provider.watching(LOGIN_ENDPOINTS):
        id_token, access_token = await exchanged(provider, config, begun, code)
    return Returned(code, id_token, access_token=access_token)


class _Capacity(Struct, frozen=True):
    """The settings of `Problems`, as the struct that `MountContext.resource` needs."""

    count: int


class Problems:
    """Why the latest posts to a mount have failed, in the leader's memory.

    When it is full, the oldest reason is dropped. The client of that login then only gets an error without this reason.
    """

    def __init__(self, capacity: _Capacity) -> None:
        self._count_max = capacity.count
        self._by_id: OrderedDict[str, str] = OrderedDict()

    @classmethod
    def of(cls, ctx: MountContext) -> Problems:
        """Return those of a mount."""
        return ctx.resource("posted-problems", _Capacity(PROBLEMS_MAX), cls)

    def add(self, begun: BegunLogin, problem: str) -> None:
        self._by_id[begun.id] = problem[:PROBLEM_CHARACTERS_MAX]
        if len(self._by_id) > self._count_max:
            self._by_id.popitem(last=False)

    def get(self, begun: BegunLogin) -> str:
        return self._by_id.get(begun.id, "")

    async def aclose(self) -> None:
        self._by_id.clear()


def accepted_page(mount_path: str, state: str) -> Response:
    """Return the page for a post, even a failed one.

    Its script tells the window that began the login to finish it, if that window has the same origin.
    """
    path = table_path_of(mount_path).removesuffix("/")
    message = {"source": "oidc-callback", "path": path, "code": POSTED_CODE, "state": state}
    script = b"window.opener?.postMessage(%b, window.origin);" % escape_html(msgspec.json.encode(message))
    content = b"<h1>Completing the login</h1><p>You can close this window.</p><script>%b</script>" % script
    return Response(raw=_PAGE % content, content_type="text/html")


def expired_page() -> Response:
    """Return the page for a `state` that is invalid, used or expired."""
    content = b"<h1>Conclave login failed.</h1><p>Expired or missing OAuth state.</p>"
    return Response(raw=_PAGE % content, content_type="text/html", status=int(HTTPStatus.BAD_REQUEST))
