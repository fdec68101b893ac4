"""The entities behind users and AppRoles, which say whether these are disabled.

A user or an AppRole has no such flag itself. Its *owner* has: the entity with an alias for it at its mount. `PEOPLE` is the
API path that lists entities.

Only calls that the token is known to allow are made. A login whose entity the token cannot find counts as having none.
"""

from collections.abc import Iterable
from typing import Final

from conclave.sdk.errors import NotFound
from conclave.ui.context import PageContext
from conclave.ui.forms.users import User
from conclave.ui.navigation import PEOPLE
from conclave.ui.pages.access import related
from conclave.ui.pages.access.related import Details

_LOOKUP: Final = "identity/lookup/entity"


async def of_users(ctx: PageContext, users: Iterable[User]) -> dict[str, Details]:
    """Return the entities of those users that have one, by the users' paths. Each user needs a call."""
    by_path = {user.path: user for user in users}
    permissions = await ctx.api.permissions([PEOPLE, _LOOKUP] if by_path else [])
    if not by_path or not permissions.is_known:
        return {}

    async def owner_of(path: str) -> Details:
        """Return a user's entity by a call that the token may make; empty if none is found."""
        name = by_path[path].name
        accessor = by_path[path].mount.accessor
        if permissions.allows(PEOPLE, "list"):
            entities = await _search(ctx, search=name, whole="true")
            return next((each for each in entities if name in _aliases_at(each, accessor)), {})
        if permissions.allows(_LOOKUP, "update"):
            return (await ctx.api.write(_LOOKUP, {"alias_name": name, "alias_mount_accessor": accessor})).data
        return {}

    found = await related.details_of(by_path, owner_of)
    return {path: entity for path, entity in found.items() if entity}


async def disabled_users(ctx: PageContext, users: Iterable[User]) -> set[str]:
    """Return the names of those users whose entities are disabled."""
    by_path = {user.path: user for user in users}
    entities = await of_users(ctx, by_path.values())
    return {by_path[path].name for path, entity in entities.items() if entity["disabled"]}


async def is_role_disabled(ctx: PageContext, name: str) -> bool:
    """Tell whether the entity of an AppRole of the page's mount is disabled."""
    id_path = f"{ctx.mount.path}role/{name}/role-id"
    permissions = await ctx.api.permissions([PEOPLE, id_path])
    may_check = permissions.is_known and permissions.allows(PEOPLE, "list") and permissions.allows(id_path, "read")
    if not may_check:
        return False
    blocked_ids: set[str] = set()  # The alias of an AppRole is named after its role id.
    for entity in await _search(ctx, search=name, limit=str(related.ROWS_MAX)):
        if entity["disabled"]:
            blocked_ids.update(_aliases_at(entity, ctx.mount.accessor))
    if not blocked_ids:
        return False
    # A role with a new role id is no longer blocked. A role id can be a whole credential, so it is read only now that
    # the result depends on it.
    current = await ctx.api.masked().try_read(id_path)
    return current is not None and current["role_id"] in blocked_ids


async def _search(ctx: PageContext, **query: str) -> list[Details]:
    """List the entities that match a query. `display_names` makes the response include the field `disabled`."""
    try:
        data = (await ctx.api.call("LIST", PEOPLE, query={"display_names": "true", **query})).data
    except NotFound:
        return []
    return list(data["key_info"].values())


def _aliases_at(entity: Details, accessor: str) -> list[str]:
    return [alias["name"] for alias in entity.get("aliases") or () if alias["mount_accessor"] == accessor]
