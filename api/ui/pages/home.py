"""The start page: the secrets engines that the token sees."""

from starlette.responses import Response

from conclave.api.ui import navigation
from conclave.api.ui.context import PageContext
from conclave.api.ui.routing import page


@page("")
async def home(ctx: PageContext) -> Response:
    ctx.follow()
    engines = [(mount, navigation.icon_of(mount)) for mount in navigation.secrets_engines(ctx.mounts)]
    permissions = await ctx.api.permissions(["sys/mounts", "sys/mounts/new"])
    can_list, can_enable = permissions.allows("sys/mounts", "read"), permissions.allows("sys/mounts/new", "update")
    return ctx.render("home.html", engines=engines, can_list=can_list, can_enable=can_enable)
