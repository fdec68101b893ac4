"""The routes of the declared pages, which are generated from an engine's declarations of its paths.

The engine's *outline* (`outline.py`) sorts those paths into kinds, and the kind of an address selects its page:

* A *collection*, such as `roles`, gets a list.
* An *item* of a collection, such as `roles/web`, and a *setting*, such as `config/urls`, are both shown as a *record*.
* Every other path is an *operation*, such as `tidy` or `creds/web`.

`@page` declares a GET, which the query's `view` selects, and `@action` a POST of a form (`ui/routing.py`). A `Place` is the
mount of the request, with its outline and the path below the mount. So most handlers ignore their argument `path`.
"""

from typing import Final

from starlette.responses import Response

from conclave.sdk.errors import NotFound
from conclave.ui.addresses import own_address
from conclave.ui.context import PageContext
from conclave.ui.pages.declared import lists, records
from conclave.ui.pages.declared.operations import operation_page
from conclave.ui.pages.declared.outline import Endpoint
from conclave.ui.pages.declared.overview import overview_page
from conclave.ui.pages.declared.places import Place
from conclave.ui.routing import ANY_ENGINE, action, page

_ANY_PATH: Final = "{path...}"


@page(_ANY_PATH, engine=ANY_ENGINE)
async def show(ctx: PageContext, path: str) -> Response:
    place = Place(ctx)
    if collection := place.outline.collection_at(path):
        return await lists.list_page(place, collection)
    if not path:
        return await overview_page(place)
    if record := _record(place):
        return await records.record_page(record)
    endpoint, arguments = _endpoint(place)
    return await operation_page(place, endpoint, arguments)


# An engine with pages of its own shows one of them at the mount's root. This view still leads to the generated overview.
@page("", view="api", engine=ANY_ENGINE)
async def show_overview(ctx: PageContext) -> Response:
    return await overview_page(Place(ctx))


@page(_ANY_PATH, view="open", engine=ANY_ENGINE)
async def open_chosen(ctx: PageContext, path: str) -> Response:
    """Redirect to the page that was chosen in a `<select>`; to `path` if the choice is not an address of this interface."""
    return ctx.redirect(own_address(ctx.query.get("page", ""), Place(ctx).url(path)))


@page(_ANY_PATH, view="new", engine=ANY_ENGINE)
@action(_ANY_PATH, "create-record", engine=ANY_ENGINE)
async def create(ctx: PageContext, path: str) -> Response:
    place = Place(ctx)
    collection = place.outline.collection_at(path)
    if collection is None:
        raise NotFound("this path is not a list")
    return await lists.new_page(place, collection)


@page(_ANY_PATH, view="edit", engine=ANY_ENGINE)
@action(_ANY_PATH, "save-record", engine=ANY_ENGINE)
async def edit(ctx: PageContext, **_: str) -> Response:
    return await records.edit_page(_known_record(ctx))


@action(_ANY_PATH, "delete-record", engine=ANY_ENGINE)
async def delete(ctx: PageContext, **_: str) -> Response:
    return await records.delete(_known_record(ctx))


@action(_ANY_PATH, "reveal-field", engine=ANY_ENGINE)
async def reveal(ctx: PageContext, **_: str) -> Response:
    return await records.reveal(_known_record(ctx))


@page(_ANY_PATH, view="operation", engine=ANY_ENGINE)
@action(_ANY_PATH, "run-operation", engine=ANY_ENGINE)
async def run(ctx: PageContext, **_: str) -> Response:
    place = Place(ctx)
    endpoint, arguments = _endpoint(place)
    return await operation_page(place, endpoint, arguments)


def _endpoint(place: Place) -> tuple[Endpoint, dict[str, str]]:
    # Return the declared pattern that matches the request's path, and the values of its placeholders.
    found = place.outline.endpoint_at(place.path)
    if found is None:
        raise NotFound("the mount's engine has no such path")
    return found


def _record(place: Place) -> records.Record | None:
    """Return the item or the setting at an address; None for an operation."""
    endpoint, arguments = _endpoint(place)
    # A collection owns its item (`roles/{name}`), but also the operations on an item (`creds/{name}`).
    collection = place.outline.owner_of(endpoint)
    if collection is not None and collection.item is endpoint:
        # The value of the path's placeholder becomes the record's name: "web" for `roles/web`.
        return records.Record(place, endpoint, collection, *arguments.values())
    if endpoint in place.outline.settings:
        return records.Record(place, endpoint)  # A setting has no collection and no name.
    return None


def _known_record(ctx: PageContext) -> records.Record:
    record = _record(Place(ctx))
    if record is None:
        raise NotFound("this path is not a record")
    return record
