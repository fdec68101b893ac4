"""What the pages that set up a team (`team.py`) and an application (`application.py`) share.

Both give access to a folder of a key/value engine. They use the steps in `client/applications/`, as the command line does.
"""

from contextlib import suppress
from typing import Any, Final, NamedTuple

from conclave.client.applications.api import Refused
from conclave.client.applications.steps import notes_in, remark_on
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.descriptions import Field
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.mounts import Mount
from conclave.ui.pages.engines.rights import Rights

FOLDER: Final = Field(
    "folder", description="In that engine; the name by default. A team and its applications can share one."
)


class PageApi(NamedTuple):
    """Sends the requests of those steps for a page. `Api` in `client/applications/api.py` documents each method."""

    ctx: PageContext
    warnings: list[str]  # `write` adds each response's warnings, and its notes about a grant, to this list

    async def read(self, path: str, /, **query: str) -> dict[str, Any]:
        try:
            return (await self.ctx.api.call("GET", path, query=query)).data
        except NotFound:
            return {}

    async def names(self, path: str) -> list[str] | None:
        try:
            return list((await self.ctx.api.call("LIST", path)).data.get("keys") or ())
        except NotFound:
            return []
        except PermissionDenied:
            return None

    async def is_empty(self, path: str) -> bool | None:
        try:
            return not (await self.ctx.api.listing(path, limit=1)).names
        except PermissionDenied:
            return None

    async def write(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        reply = await self.ctx.api.write(path, body)
        self.warnings.extend([*reply.warnings, *notes_in(reply.data)])
        return reply.data

    async def attempt(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        try:
            return await self.write(path, body)
        except InvalidRequest as error:
            raise Refused(" ".join(error.messages)) from None

    async def take_back(self, path: str) -> None:
        with suppress(PermissionDenied):
            await self.ctx.api.delete(path)

    async def require(self, *paths: str) -> None:
        # For `Rights`, a leading slash means that the path is not below the page's mount.
        rights = await Rights.of(self.ctx, (f"/{path}" for path in paths))
        for path in paths:
            rights.require(f"/{path}", "update", "create")


def stores_of(mounts: list[Mount]) -> tuple[str, ...]:
    """Return the paths of the key/value engines, those with versions first."""
    return tuple(each.path for kind in ("kv-v2", "kv") for each in mounts if each.kind == kind)


async def check_folder(api: PageApi, form: Form, folder: str, engine: str) -> None:
    """Reject a folder that may have secrets, until the person has accepted that."""
    if remark := await remark_on(api, folder, engine):
        control = form.controls[FOLDER.name]
        # A *waiver* is a checkbox with this label. The form is shown again with it, and passes once it is ticked.
        control.waiver = f"Give access to everything in {folder}"
        if not control.is_waived:
            raise InvalidRequest(remark)
