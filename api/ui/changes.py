"""Lets an open page follow events (`static/changes.js`). The stream is the API's, with the session's token."""

from typing import Final

from starlette.requests import Request as HttpRequest
from starlette.responses import Response
from starlette.types import Receive, Scope, Send
from typing_extensions import override

from conclave.api.downloads import send_download
from conclave.api.ui.client import Permissions
from conclave.sdk.engine import Download

PATH: Final = "sys/internal/ui/changes"
ROUTES: Final = ("sys/events/subscribe/*", "sys/events/subscribe/kv*")
"""The first that the token may read applies."""
MOUNTS: Final = ("sys/mounts/*", "sys/auth/*")
"""The paths of the events that change the sidebar."""


def route_for(permissions: Permissions) -> str:
    """Return the path at which the token may subscribe; "" if none is known. Trying would fill the audit log with denials."""
    return next((path for path in ROUTES if permissions.is_known and permissions.allows(path, "read")), "")


class EventResponse(Response):
    """Server-sent events, until the browser leaves or the API ends them."""

    def __init__(self, events: Download) -> None:
        super().__init__(media_type="text/event-stream", headers={"x-accel-buffering": "no"})
        del self.headers["content-length"]
        self._events = events

    @override
    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await send_download(self._events, self.raw_headers, HttpRequest(scope, receive), send)
