"""The overview of a mount, generated from its engine's declarations. It shows only what the token may use.

`outline.py` sorts the engine's paths into *collections* (`roles`), *settings* (`config/urls`) and *operations* (`tidy`). The
page has a preview of each collection, with its first few names, and links to the settings and operations. A `Place` is the
mount of the request, with that outline and the token's permissions (`places.py`).
"""

from typing import Final, NamedTuple

from starlette.responses import Response

from conclave.sdk.errors import RequestError
from conclave.ui.client import Listing
from conclave.ui.pages.declared import lists
from conclave.ui.pages.declared.outline import Collection, Endpoint
from conclave.ui.pages.declared.places import Link, Place, listed_path

NAMES_SHOWN_MAX: Final = 5
_PURPOSES: Final = {
    "audit": "Record each request. Declare them in the configuration of each node.",
    "config/auditing/request-headers": "The HTTP headers that audit records include.",
    "config/ui/headers": "Further HTTP headers for these pages.",
    "events/webhooks": "Tell other systems about changes.",
    "external-keys/configs": "Keys that stay in an HSM or a key service.",
    "policies/password": "Rules for generated passwords.",
    "quotas/lease-count": "Limit the number of leases and tokens.",
    "quotas/rate-limit": "Limit the rate of requests.",
}
"""What the lists of `sys/` are for. The others show the summary of their route."""


class Preview(NamedTuple):
    """The first few items of a collection."""

    title: str
    noun: str
    entries: list[lists.Entry] | None  # None if the token may not list it, or the listing has failed
    address: str  # of the whole list; empty if `entries` is None
    new_address: str  # of the form that adds an item; empty if the token may not
    has_more: bool


async def overview_page(place: Place) -> Response:
    outline = place.outline
    collections = [each for each in outline.collections if each.is_offered]
    settings = [each for each in outline.settings if each.pattern in outline.offered]
    operations = {each: each.path({}) for each in outline.operations}  # their paths, without values for placeholders
    paths = [*map(listed_path, collections), *(each.pattern for each in settings), *operations.values()]
    # An operation may be a listing, which policies name with a last slash.
    paths += [f"{path}/" for path in operations.values()]
    await place.load_permissions(paths)
    # sys/ has many lists, and most stay empty. So each gets a description instead of a preview.
    described = []
    if place.ctx.mount.path == "sys/":
        described = [each for each in collections if place.allows_list(each)]
    listings = {each: await _first_names(place, each) for each in collections if each not in described}
    # The previews also need the permissions of the listed items. `load_permissions` forgets those of its earlier call, so
    # it gets all paths again.
    for each, listing in listings.items():
        paths += lists.needed_paths(each, listing or Listing([], {}, next_after=""))
    await place.load_permissions(paths)
    return place.render(
        "overview",
        title=place.title,
        trail=place.trail()[:-1],  # the breadcrumbs, without the link to this page itself
        previews=_previews(place, listings),
        described=sorted(_described_link(place, each) for each in described),
        settings=_setting_links(place, settings),
        operations=sorted(place.operation_links(operations)),
    )


async def _first_names(place: Place, collection: Collection) -> Listing | None:
    if not place.allows_list(collection):
        return None
    try:
        return await place.listing(collection, limit=NAMES_SHOWN_MAX)
    except RequestError:  # one list that fails must not hide the rest of the mount
        return None


def _previews(place: Place, listings: dict[Collection, Listing | None]) -> list[Preview]:
    """Return the previews of the collections that the token may list or add to."""
    previews = [_preview(place, collection, listing) for collection, listing in listings.items()]
    return sorted((each for each in previews if each.address or each.new_address), key=_rank)


def _preview(place: Place, collection: Collection, listing: Listing | None) -> Preview:
    entries = None
    address = ""
    has_more = False
    if listing is not None:
        entries = lists.entries_of(place, collection, listing)
        address = place.url(collection.list_path)
        has_more = bool(listing.next_after)
    return Preview(collection.title, collection.noun, entries, address, lists.new_address(place, collection), has_more)


def _rank(preview: Preview) -> tuple[bool, bool, str]:
    """Put the lists that people add to first, and of those the ones with items."""
    return not preview.new_address, not preview.entries, preview.title


def _described_link(place: Place, collection: Collection) -> Link:
    purpose = _PURPOSES.get(collection.path, collection.listing.declared.summary)
    return Link(collection.title, place.url(collection.list_path), purpose)


def _setting_links(place: Place, settings: list[Endpoint]) -> list[Link]:
    readable = [each for each in settings if place.allows(each.read, each.pattern)]
    return sorted(Link(each.title(), place.url(each.pattern), each.pattern) for each in readable)
