"""The records that a page shows beside its own: the details of a table's rows, and links to policies."""

from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.descriptions import Field, fields_of
from conclave.tasks import together
from conclave.ui import filters
from conclave.ui.client import Permissions
from conclave.ui.context import PageContext
from conclave.ui.forms import Form
from conclave.ui.forms.wording import worded

ROWS_MAX: Final = 50
"""Rows on a page that needs a call for each of them."""

Details = dict[str, Any]


class Link(NamedTuple):
    """A name, with the address of its page if the token can open that."""

    text: str
    address: str = ""
    is_missing: bool = False
    is_disabled: bool = False


async def details_of(names: Iterable[str], fetch: Callable[[str], Awaitable[Details]]) -> dict[str, Details]:
    """Fetch records concurrently. Those that are gone, or that the token may not read, are left out."""

    async def fetch_if_visible(name: str) -> Details | None:
        try:
            return await fetch(name)
        except InvalidRequest, NotFound, PermissionDenied:
            return None

    wanted = list(names)
    records = await together(map(fetch_if_visible, wanted))
    return {name: record for name, record in zip(wanted, records, strict=True) if record is not None}


async def read_all(ctx: PageContext, permissions: Permissions, paths: Iterable[str]) -> dict[str, Details]:
    """Read the paths that the token may read, so that the audit log has no denials."""
    return await details_of((path for path in paths if permissions.allows(path, "read")), ctx.api.read)


async def look_up_all(ctx: PageContext, path: str, field: str, names: Iterable[str]) -> dict[str, Details]:
    """Send each name to a path that looks it up by a POST."""

    async def look_up(name: str) -> Details:
        return (await ctx.api.write(path, {field: name})).data

    return await details_of(names, look_up)


def page_of(ctx: PageContext, names: Iterable[str], size: int = ROWS_MAX) -> tuple[list[str], str]:
    """Return the requested page of a list that the API does not page, and the `after` of the next page; "" if there is none.

    A page starts after the name in the query parameter `after`.
    """
    ordered = sorted(names)
    start = bisect_right(ordered, ctx.query.get("after", ""))
    end = start + size
    next_after = ordered[end - 1] if len(ordered) > end else ""
    return ordered[start:end], next_after


def policy_paths(names: Sequence[str]) -> list[str]:
    """Return the paths that `policy_links` needs permissions for."""
    return [_policy_path(name) for name in names[:ROWS_MAX]]


async def policy_links(ctx: PageContext, permissions: Permissions, names: Sequence[str]) -> list[Link]:
    """Return policies with links. A record can name a policy that does not exist, so each one is read."""
    readable = {path for path in policy_paths(names) if permissions.allows(path, "read")}
    found = await details_of(readable, ctx.api.read)
    # If the token may not query its capabilities, all paths count as readable. A failed read may then be a denial.
    missing = readable - found.keys() if permissions.is_known else set()
    links = []
    for name in dict.fromkeys(names):
        path = _policy_path(name)
        address = ctx.url(path) if path in found else ""
        links.append(Link(name, address, is_missing=path in missing))
    return links


def _policy_path(name: str) -> str:
    return f"sys/policies/acl/{name}"


def token_settings(record: Mapping[str, Any]) -> list[tuple[str, Any]]:
    """Return the labelled settings of a user's or role's tokens that differ from the defaults, except the policies."""
    settings = []
    for field in fields_of(TokenFields):
        if field.is_hidden or field.name == "token_policies":
            continue
        value = record.get(field.name)
        if not value or value == "default":  # An unset token type is read as "default".
            continue
        shown = filters.duration(value) if field.is_seconds else value
        settings.append((worded(field).label, shown))
    return settings


def renewal_form() -> Form:
    """Return the form that renews a token or a lease."""
    description = "The requested lifetime from now on; by default, the usual one."
    return Form([Field("increment", "integer", description=description, is_seconds=True)])
