"""The pages People and Groups. People has the entities, and between them the users that have no entity yet.

A *user* is an account of a userpass method, which usually gets its entity at its first login. Entities and users come from
different lists of the API, so this module merges them in the order of their *sort keys* (`_SORT_KEY`).

A page has up to `PAGE_NAMES` rows. The query's `after` is the sort key of the previous page's last row, and `find` is a
search.
"""

import heapq
import re
from itertools import islice, takewhile
from typing import Final, NamedTuple

from starlette.responses import Response

from conclave.formats.text import clean_value
from conclave.sdk.names import GRANT_GROUPS
from conclave.ui.client import PAGE_NAMES, Permissions
from conclave.ui.context import PageContext
from conclave.ui.forms import users
from conclave.ui.forms.users import User
from conclave.ui.navigation import PERSON
from conclave.ui.pages import answers
from conclave.ui.pages.access import identities, owners
from conclave.ui.pages.access.identities import ENTITY, GROUP, Kind
from conclave.ui.pages.access.related import Details, Link
from conclave.ui.routing import page

_NEW_METHOD: Final = "sys/auth/userpass"
_SORT_KEY: Final = re.compile(r"(.*) (~|[0-9a-f]{8}-[\w.-]+)", re.DOTALL)
"""A display name, a space, and an entity's id. A user has "~" in place of the id, which sorts after every id."""


class Row(NamedTuple):
    """An entity, a group or a user."""

    path: str
    summary: Details  # as in a list of entities or groups
    user: User | None = None

    @property
    def key(self) -> str:
        """The `after` of the page that follows it."""
        return str(self.summary.get("sort_key", self.summary["name"]))


@page("identity/entity/id")
@page("identity/entity/name")
@page("identity/entity/name/")
async def list_people(ctx: PageContext) -> Response:
    wanted = clean_value(ctx.query.get("find", ""))
    after = ctx.query.get("after", "")
    # `PERSON` is the path that shows one person's access, in the API and as a page.
    permissions = await ctx.api.permissions([PERSON])
    if permissions.allows(PERSON, "read") and not await identities.list_address(ctx, ENTITY):
        # The token may not list entities, but it may look up one person.
        return ctx.redirect(ctx.url(PERSON))
    entities = await _rows(ctx, ENTITY, after, wanted)
    listed = await users.search(ctx, wanted)
    shown, next_after = _page_of(_with_users(entities, listed.found, after))
    # A user's entity may be on another page. Finding out takes a call for each user, so only those of this page are checked.
    with_entities = await owners.of_users(ctx, [row.user for row in shown if row.user])
    return await _render(
        ctx,
        ENTITY,
        [row for row in shown if row.path not in with_entities],
        next_after,
        # A link to the access of the name in the search, because some people are listed only after their first login.
        typed_address=answers.person_address(ctx, permissions, wanted),
        new_users=await _new_user_links(ctx),
        # The methods whose users may be missing, because `users.search` reads a limited number of methods and names.
        incomplete=[Link(mount.path, ctx.url(users.folder_of(mount))) for mount in listed.incomplete],
    )


@page("identity/group/id")
@page("identity/group/name")
@page("identity/group/name/")
async def list_groups(ctx: PageContext) -> Response:
    wanted = clean_value(ctx.query.get("find", ""))
    found = await _rows(ctx, GROUP, ctx.query.get("after", ""), wanted)
    before_grants = list(takewhile(lambda row: not row.summary["name"].lower().startswith(GRANT_GROUPS), found))
    # `access grant` creates groups with the prefix `GRANT_GROUPS`. They can fill many pages, so only a search shows them.
    skips_grants = not wanted and before_grants != found
    if skips_grants:  # "~" sorts last, so the list resumes after these groups.
        found = before_grants + await _rows(ctx, GROUP, after=f"{GRANT_GROUPS}~", search="")
    shown, next_after = _page_of(found)
    return await _render(ctx, GROUP, shown, next_after, skips_grants=skips_grants)


async def _rows(ctx: PageContext, kind: Kind, after: str, search: str) -> list[Row]:
    return [Row(*each) for each in await identities.summaries_of(ctx, kind, after=after, search=search)]


def _with_users(entities: list[Row], found: list[User], after: str) -> list[Row]:
    """Return a page of entities and users, and one more row, which shows that another page follows.

    A user that is an alias of one of these entities is left out. Other users may still have entities on other pages.
    """
    aliases = {
        (alias["mount_accessor"], alias["name"]) for row in entities for alias in identities.aliases_of(row.summary)
    }
    user_rows = (_row_of(user) for user in found if (user.mount.accessor, user.name) not in aliases)
    later_user_rows = (row for row in user_rows if _place_of(row.key) > _place_of(after))
    merged = heapq.merge(entities, later_user_rows, key=lambda row: _place_of(row.key))
    return list(islice(merged, PAGE_NAMES + 1))


def _place_of(key: str) -> tuple[str, str]:
    """Return the name and the id in a sort key, which compare in the API's order.

    A key has no id if the token may list only names, or if there are very many entities.
    """
    parts = _SORT_KEY.fullmatch(key)
    return (parts[1].casefold(), parts[2]) if parts else (key.casefold(), "")


def _row_of(user: User) -> Row:
    alias = {"name": user.name, "mount_path": user.mount.path, "mount_type": "userpass"}
    return Row(user.path, {"name": user.label, "aliases": [alias], "sort_key": f"{user.label.casefold()} ~"}, user)


def _page_of(rows: list[Row]) -> tuple[list[Row], str]:
    """Return the rows to show, and the `after` of the next page; empty if this page is the last."""
    shown = rows[:PAGE_NAMES]
    next_after = shown[-1].key if len(rows) > len(shown) else ""
    return shown, next_after


async def _new_user_links(ctx: PageContext) -> list[Link]:
    """Return where the token can create a user: at each userpass method, or else at a new one."""
    folders = {mount.path: users.folder_of(mount) for mount in await users.methods_of(ctx)}
    # "new" stands for the name of any new user.
    permissions = await ctx.api.permissions([_NEW_METHOD, *(f"{each}new" for each in folders.values())])
    if not folders and permissions.allows_with_sudo(_NEW_METHOD, "update"):
        return [Link("", ctx.url("sys/guides/userpass"))]
    return [
        Link(path, ctx.url(folder, view="new"))
        for path, folder in folders.items()
        if permissions.allows(f"{folder}new", "create")
    ]


async def _render(ctx: PageContext, kind: Kind, rows: list[Row], next_after: str, **values: object) -> Response:
    permissions = await ctx.api.permissions([kind.path, PERSON, *(row.path for row in rows)])
    is_narrowed = bool(clean_value(ctx.query.get("find", "")) or ctx.query.get("after"))
    defaults = {"typed_address": "", "new_users": [], "incomplete": [], "skips_grants": False}
    return ctx.render(
        "access/identities.html",
        status=200,
        kind=kind,
        rows=[(row.summary, identities.aliases_of(row.summary), _address(ctx, permissions, row)) for row in rows],
        next_after=next_after,
        has_records=bool(rows or next_after or is_narrowed),
        has_overview=await ctx.mounts.at("identity/") is not None,
        can_create=permissions.allows(kind.path, "update"),
        **defaults | values,
    )


# A row's link is empty if the token may not read its record. A user or an entity links to the page `PERSON` if the token
# may open that. Any other row links to its own record.
def _address(ctx: PageContext, permissions: Permissions, row: Row) -> str:
    if row.user and permissions.allows(row.path, "read"):
        return answers.person_address(ctx, permissions, row.path) or ctx.url(row.path)
    return answers.identity_address(ctx, permissions, row.path)
