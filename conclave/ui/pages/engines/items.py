"""Gathers the data for the pages of a secrets engine: which items a mount has, and what the user's token may do with each.

An *item* is a role, a key or a connection, and a *collection* is a directory of items, such as `roles/`. A *use* is an
operation with an item at another path: `creds/shop` is a use of `roles/shop`. Each engine's pages declare their collections.

Many tokens may use an item, but may not list its collection. The page then shows the items that the rules of the token's own
policies name. A rule with a wildcard names no item, so the page also lets the user type a name.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.core.policy.rule_index import is_pattern
from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.ui.client import Denied, Listing
from conclave.ui.context import PageContext
from conclave.ui.pages.engines.rights import Rights
from conclave.ui.routing import page
from conclave.ui.rules import granted_below

ITEMS_MAX: Final = 25
"""Items of one collection on a page; each costs a read."""
ANY_NAME: Final = "*"
"""Only rules with a wildcard match this name, so it stands for one that is not chosen yet."""


class Use(NamedTuple):
    """An operation with an item, at the path DIRECTORY/NAME."""

    directory: str
    label: str
    capabilities: tuple[str, ...] = ("update",)
    suits: Callable[[Mapping[str, Any]], bool] = lambda _: True  # gets the record, which is empty if it is unreadable


class Collection(NamedTuple):
    """The records in one directory of a mount."""

    directory: str
    noun: str
    uses: tuple[Use, ...] = ()

    def paths_of(self, name: str) -> list[str]:
        """Return the paths of an item's record and uses."""
        return [f"{directory}/{name}" for directory in (self.directory, *(use.directory for use in self.uses))]


class Item(NamedTuple):
    """A role, key or connection. Its record and the address of its page are empty if the token may not read it."""

    name: str
    record: dict[str, Any]
    address: str
    links: dict[str, str]  # the addresses of its permitted uses, by label


class Section(NamedTuple):
    """One page of a collection. Addresses that the token may not use are empty."""

    collection: Collection
    members: list[Item]
    next_after: str
    list_address: str
    new_address: str
    typed_uses: tuple[Use, ...]  # the uses for which the page offers a field to type an item's name

    @property
    def is_shown(self) -> bool:
        """Whether the token has any use for the collection."""
        return bool(self.members or self.list_address or self.new_address or self.typed_uses)

    @property
    def is_empty(self) -> bool:
        """Whether the collection is known to have no items."""
        return bool(self.list_address) and not self.members


class Overview(NamedTuple):
    """The content of a mount's start page."""

    sections: list[Section]
    rights: Rights


async def overview_of(
    ctx: PageContext, *collections: Collection, paths: Sequence[str] = (), after: str = "", limit: int = ITEMS_MAX
) -> Overview:
    """Return one page of each collection. The result's `rights` also cover `paths`, for the caller's own links."""
    rights = await Rights.of(ctx, [*paths, *_general_paths(collections)])
    listings = {each: await _listing(ctx, rights, each, after, limit) for each in collections}  # None: may not list
    may_list_all = all(listing is not None for listing in listings.values())
    rules = {} if may_list_all else await granted_below(ctx, ctx.mount.path)
    shown = {each: listed or _named_by_rules(each, rules, after, limit) for each, listed in listings.items()}
    item_rights = await Rights.of(ctx, _item_paths(shown))
    sections = []
    for each, listing in shown.items():
        members = [await _item(ctx, item_rights, each, name, listing.info.get(name, {})) for name in listing.names]
        directory = f"{ctx.mount.path}{each.directory}/"
        may_add = rights.allows(f"{each.directory}/{ANY_NAME}", "create", "update")
        new_address = ctx.url(directory, view="new") if may_add else ""
        if listings[each] is None:  # The token may not list, so the names are those in its rules.
            members = [member for member in members if member.address or member.links]
            list_address = ""
            typed_uses = _uses_by_wildcard(each, rights, rules)
        else:
            list_address = ctx.url(directory)
            typed_uses = each.uses
        sections.append(Section(each, members, listing.next_after, list_address, new_address, typed_uses))
    return Overview(_with_something_shown(sections), rights)


def _general_paths(collections: Iterable[Collection]) -> list[str]:
    """Return the paths of each collection's list, and of any of its items."""
    return [path for each in collections for path in (f"{each.directory}/", *each.paths_of(ANY_NAME))]


def _item_paths(listings: Mapping[Collection, Listing]) -> list[str]:
    paths = []
    for collection, listing in listings.items():
        for name in listing.names:
            paths += collection.paths_of(name)
    return paths


def _with_something_shown(sections: list[Section]) -> list[Section]:
    """Offer all uses by a typed name if no section would be shown: the token may be unable to read its own rules."""
    if any(each.is_shown for each in sections):
        return sections
    return [each._replace(typed_uses=each.collection.uses) for each in sections]


async def item_for(
    ctx: PageContext, collection: Collection, name: str, use: Use | None, paths: Iterable[str] = ()
) -> tuple[Item, Rights]:
    """Return the item for a page about it, and rights that also cover `paths`.

    The page is that of a use, such as `creds/shop`. If `use` is None, it is the page that shows the item's record.

    Raises:
        PermissionDenied: the token may not do that.
        NotFound: the token may read the record, and there is none.
    """
    rights = await Rights.of(ctx, [*collection.paths_of(name), *paths])
    if use:
        rights.require(f"{use.directory}/{name}", *use.capabilities)
    else:
        rights.require(f"{collection.directory}/{name}", "read")
    try:
        record = await _record(ctx, rights, f"{collection.directory}/{name}")
    except NotFound, InvalidRequest:  # the API has both for a missing record
        raise NotFound(f'there is no {collection.noun} "{name}" in {ctx.mount.path}') from None
    if use is None and not record:  # The read was denied after all; see `_record`.
        raise Denied("read", ctx.path, ctx.namespace)
    return _with_links(rights, collection, name, record), rights


def checked_name(typed: str) -> str:
    """Return a typed name.

    Raises:
        InvalidRequest: it is not one segment of a path.
    """
    name = clean_value(typed)
    if name in ("", ".", "..") or "/" in name:
        raise InvalidRequest('a name cannot be empty, "." or "..", or contain a slash')
    return name


@page("", view="use", engine="database")
@page("", view="use", engine="pki")
@page("", view="use", engine="ssh")
@page("", view="use", engine="totp")
@page("", view="use", engine="transit")
async def open_typed_name(ctx: PageContext) -> Response:
    use, name = (checked_name(ctx.query.get(each, "")) for each in ("use", "name"))
    return ctx.redirect(ctx.url(f"{ctx.mount.path}{use}/{name}"))


async def _listing(ctx: PageContext, rights: Rights, collection: Collection, after: str, limit: int) -> Listing | None:
    if rights.allows(f"{collection.directory}/", "list"):
        with suppress(PermissionDenied):  # See `_record`.
            return await ctx.api.listing(f"{ctx.mount.path}{collection.directory}/", after, limit)
    return None


def _uses_by_wildcard(collection: Collection, rights: Rights, rules: Iterable[str]) -> tuple[Use, ...]:
    """Return the uses that have a rule for all names, or for a pattern of names such as `creds/shop-*`."""
    patterns = [rule for rule in rules if is_pattern(rule)]
    uses = []
    for use in collection.uses:
        allows_any_name = rights.allows(f"{use.directory}/{ANY_NAME}", *use.capabilities)
        if allows_any_name or any(pattern.startswith(f"{use.directory}/") for pattern in patterns):
            uses.append(use)
    return tuple(uses)


def _named_by_rules(collection: Collection, rules: Iterable[str], after: str, limit: int) -> Listing:
    """Return a page of the items whose record or use a rule names exactly, as `creds/shop` names "shop"."""
    found = set()
    for rule in rules:
        name = rule.partition("/")[2]
        if name <= after or rule not in collection.paths_of(name):
            continue
        is_one_segment = "/" not in name and name not in (".", "..")
        if is_one_segment and not is_pattern(name):
            found.add(name)
    names = sorted(found)
    next_after = names[limit - 1] if len(names) > limit else ""
    return Listing(names[:limit], {}, next_after)


async def _item(ctx: PageContext, rights: Rights, collection: Collection, name: str, info: dict[str, Any]) -> Item:
    try:
        record = await _record(ctx, rights, f"{collection.directory}/{name}")
    except NotFound, InvalidRequest:  # a policy names it, or it has just been deleted
        return Item(name, record={}, address="", links={})
    item = _with_links(rights, collection, name, info | record)
    return item if record else item._replace(address="")


async def _record(ctx: PageContext, rights: Rights, path: str) -> dict[str, Any]:
    # The result is empty if the token may not read the record. `allows` can be wrong: for a token that may not query its
    # capabilities, it allows everything.
    if rights.allows(path, "read"):
        with suppress(PermissionDenied):
            return await ctx.api.read(ctx.mount.path + path)
    return {}


def _with_links(rights: Rights, collection: Collection, name: str, record: dict[str, Any]) -> Item:
    links = {}
    for use in collection.uses:
        if not use.suits(record):
            continue
        if use_address := rights.link(f"{use.directory}/{name}", *use.capabilities):
            links[use.label] = use_address
    address = rights.link(f"{collection.directory}/{name}", "read") if record else ""
    return Item(name, record, address, links)
