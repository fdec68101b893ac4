"""The aliases of entities and of external groups: their names at auth methods.

The pages of entities and groups (`identities.py`) have a form that adds an alias, and an action that removes one. A *record*
is the entity or group of such a page, and its *kind* tells which of the two it is.
"""

from contextlib import suppress

from starlette.responses import Response

from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.descriptions import Field
from conclave.ui import filters
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.mounts import Mount, mounts_of
from conclave.ui.pages.access import identities
from conclave.ui.pages.access.identities import ENTITY, GROUP
from conclave.ui.pages.access.related import Details


class AliasForm(Form):
    """The form that adds an alias. People choose an auth method by its path; the API needs its accessor."""

    def __init__(self, methods: list[Mount]) -> None:
        accessors = {each.path: each.accessor for each in methods}
        method = Field("auth_method", is_required=True, choices=tuple(accessors))
        super().__init__([method, Field("alias", description="The name at that auth method.", is_required=True)])
        self.methods = methods
        self.accessors = accessors

    @classmethod
    async def fetch(cls, ctx: PageContext) -> AliasForm:
        """Return the form, with the auth methods that the token sees."""
        # Prefer the whole table of auth methods. A token that may not read it gets the mounts that the interface shows it.
        can_list = (await ctx.api.permissions(["sys/auth"])).allows("sys/auth", "read")
        table = await ctx.api.try_read("sys/auth") if can_list else None
        mounts = await ctx.mounts.all("auth") if table is None else mounts_of({"auth": table, "secret": {}})
        return cls([mount for mount in mounts if mount.is_auth and mount.accessor])

    async def add(self, ctx: PageContext, record: Details) -> Response | None:
        """Add the submitted alias to a record; None if it is rejected."""
        values = self.take(ctx)
        if values is None:
            return None
        name = values["alias"]
        accessor = self.accessors.get(values["auth_method"])
        if accessor is None:
            self.reject(InvalidRequest("there is no such auth method"), "auth_method")
        elif owner := await _owner(ctx, name, accessor):  # The API would take the alias away from its owner.
            self.reject(InvalidRequest(f"this alias belongs to {owner}"), "alias")
        else:
            body = {"name": name, "mount_accessor": accessor, "canonical_id": record["id"]}
            if reply := await self.send(ctx, identities.kind_of(ctx).alias_path, body):
                return ctx.redirect(ctx.url(ctx.path), "Added the alias.", reply.warnings)
        return None


@identities.record_action("remove-alias", ENTITY, GROUP)
async def remove_alias(ctx: PageContext, key: str) -> Response:
    alias_id = ctx.form.get("alias", "")
    if all(alias["id"] != alias_id for alias in identities.aliases_of(await identities.read(ctx, key))):
        raise NotFound("this alias has been removed or moved; reload the page")
    await ctx.api.delete(identities.alias_path(identities.kind_of(ctx), alias_id))
    return ctx.redirect(ctx.url(ctx.path), "Removed the alias.")


async def _owner(ctx: PageContext, name: str, accessor: str) -> str:
    """Return the name of the record with an alias; empty if there is none, or the token cannot find out."""
    kind = identities.kind_of(ctx)
    with suppress(PermissionDenied):
        body = {"alias_name": name, "alias_mount_accessor": accessor}
        record = (await ctx.api.write(f"identity/lookup/{kind.name}", body)).data
        return filters.known_as(record) if record else ""
    # The token may not use the lookup, so search the listing instead.
    with suppress(PermissionDenied):
        for _, summary in await identities.summaries_of(ctx, kind, search=name, is_whole=True):
            for alias in identities.aliases_of(summary):
                if (alias["mount_accessor"], alias["name"].lower()) == (accessor, name.lower()):
                    return filters.known_as(summary)
    return ""
