"""The stream of events for an open page."""

from starlette.responses import Response

from conclave.api.ui import changes
from conclave.api.ui.context import PageContext
from conclave.api.ui.routing import page
from conclave.sdk.errors import InvalidRequest


@page(changes.PATH, authenticated=False)  # resuming the session would extend it
async def stream(ctx: PageContext) -> Response:
    """Send the events of the paths in the query. Without a session or the right, there is no content."""
    if ctx.request.method != "GET" or "text/event-stream" not in ctx.request.headers.get("accept", ""):
        raise InvalidRequest("this address is a stream for the scripts of other pages")
    route = changes.route_for(await ctx.api.permissions(changes.ROUTES)) if ctx.session else ""
    if not route:
        return Response(status_code=204)
    return changes.EventResponse(await ctx.api.subscribe(route, ctx.query.getlist("path")))
