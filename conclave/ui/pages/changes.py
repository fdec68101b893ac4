"""The stream of events by which an open page learns that its data has changed (`static/changes.js`).

The handler subscribes to the API's events with the session's token, and passes that stream on to the browser.
"""

from typing import override

from starlette.requests import Request as HttpRequest
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from conclave.api.downloads import send_download
from conclave.sdk.engine import Download
from conclave.sdk.errors import InvalidRequest
from conclave.ui import navigation
from conclave.ui.context import PageContext
from conclave.ui.routing import page


class EventResponse(Response):
    """Server-sent events, until the browser leaves or the API ends them."""

    def __init__(self, events: Download) -> None:
        # The header keeps nginx from holding events back.
        super().__init__(media_type="text/event-stream", headers={"x-accel-buffering": "no"})
        del self.headers["content-length"]  # Starlette has set it to 0, for the empty body.
        self._events = events

    @override
    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await send_download(self._events, self.raw_headers, HttpRequest(scope, receive), send)


# Each request for an authenticated page extends the session. This one comes from a script, so it must not count.
@page(navigation.CHANGES_PATH, authenticated=False)
async def stream(ctx: PageContext) -> Response:
    """Send the events of the paths in the query. Without a session or the right, there is no content."""
    if ctx.request.method != "GET" or "text/event-stream" not in ctx.request.headers.get("accept", ""):
        raise InvalidRequest("this address is a stream for the scripts of other pages")
    route = ""  # the API's path at which the token may subscribe
    if ctx.session:
        route = navigation.events_route(await ctx.api.permissions(navigation.EVENT_ROUTES))
    if not route:
        return Response(status_code=204)
    return EventResponse(await ctx.api.subscribe(route, ctx.query.getlist("path")))
