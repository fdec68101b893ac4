"""The response mode `form_post`: the browser posts the provider's result, and the client fetches its token afterwards.

The result is stored in between, so that any leader can finish the login. Anybody can post, so an ID token is stored only
if the provider has signed it for this login.

Source: "OAuth 2.0 Form Post Response Mode"; the message of the page is the one that Vault's clients wait for.
"""

from http import HTTPStatus
from typing import Final

import msgspec
from msgspec import Struct

from conclave.methods.jwt.browser import BegunLogin, Returned
from conclave.methods.jwt.logins import proven_id_token
from conclave.methods.jwt.settings import Config
from conclave.sdk import MountContext, Response, Unavailable
from conclave.sdk.fields.bodies import escape_html
from conclave.sdk.jwt import BadToken
from conclave.sdk.names import table_path_of

POSTED_CODE: Final = "no_code"
"""The `code` with which a client requests the posted one."""
POSTED_SUFFIX: Final = "-posted"
CODE_CHARACTERS_MAX: Final = 4096
_PAGE: Final = b"""\
<!doctype html><html lang="en"><meta charset="utf-8"><title>Conclave</title>
<body style="font-family: sans-serif; margin: 4em">%b</body></html>
"""


class Posted(Struct, frozen=True, array_like=True):
    """The stored result of a login. New fields come last, with defaults."""

    expires_seconds: int
    returned: Returned


def posted_path(begun: BegunLogin) -> str:
    """Return the storage path of a login's result, in the directory that is swept."""
    return f"ended/{begun.id}{POSTED_SUFFIX}"


async def storable(ctx: MountContext, config: Config, begun: BegunLogin, returned: Returned) -> Returned:
    """Return the part of a result that the configured flow uses, or else the problem for the client."""
    if not config.is_implicit:
        is_short = len(returned.code) <= CODE_CHARACTERS_MAX
        return Returned(returned.code, problem=returned.problem) if is_short else Returned(problem="It is too long.")
    if not returned.id_token:
        return Returned(problem=returned.problem)
    try:
        _, claims = await proven_id_token(ctx, config, returned.id_token)
    except (BadToken, Unavailable) as error:
        return Returned(problem=f"id_token failed verification: {error}")
    if claims.get("nonce") != begun.nonce:
        return Returned(problem="id_token failed verification: invalid nonce")
    return Returned(id_token=returned.id_token)


def accepted_page(mount_path: str, state: str) -> Response:
    """Return the page that tells the window that began the login, if it has the same origin, to finish it."""
    path = table_path_of(mount_path).removesuffix("/")
    message = {"source": "oidc-callback", "path": path, "code": POSTED_CODE, "state": state}
    script = b"window.opener?.postMessage(%b, window.origin);" % escape_html(msgspec.json.encode(message))
    content = b"<h1>Completing the login</h1><p>You can close this window.</p><script>%b</script>" % script
    return Response(raw=_PAGE % content, content_type="text/html")


def expired_page() -> Response:
    """Return the page for a `state` that is invalid, used or expired."""
    content = b"<h1>Conclave login failed.</h1><p>Expired or missing OAuth state.</p>"
    return Response(raw=_PAGE % content, content_type="text/html", status=int(HTTPStatus.BAD_REQUEST))
