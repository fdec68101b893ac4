"""The list of a collection, and the form that adds an item.

These pages are built from an engine's declared routes. A `Collection` (`outline.py`) is a listing such as `roles/`, with the
endpoint of one *item*, such as `roles/{name}`. Its *creator* is the write that adds an item: either the item's own endpoint,
for which the user chooses a name, or another one, which generates an id. If names may have slashes, a page lists one
*folder*.

A `Place` (`places.py`) is the mount of the request. Its `allows` methods know only the paths of its last `load_permissions`.
Its `trail` is the breadcrumbs, as pairs of a text and an address; the address is empty if the token may not open that page.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.descriptions import Field
from conclave.ui.client import Listing
from conclave.ui.forms import Form
from conclave.ui.pages.declared.operations import Result
from conclave.ui.pages.declared.outline import Collection
from conclave.ui.pages.declared.places import Place, listed_path
from conclave.ui.pages.declared.values import Row, row_of

COLUMNS_MAX: Final = 3
CELL_CHARACTERS_MAX: Final = 80
_NAME: Final = Field("item-name", label="Name", is_required=True, is_confidential=False)
"""The form's field for the name of a new item. No declared field has a dash in its name, so this one collides with none."""
_SAMPLE_NAME: Final = "new"
"""Stands for the name of a new item, in the check whether the token may create one."""


class Entry(NamedTuple):
    """One name of a list."""

    name: str
    address: str  # of its page; empty if the token may not open that
    cells: dict[str, Row]  # by column, from the listing's `key_info`


async def list_page(place: Place, collection: Collection) -> Response:
    folder = _folder(place, collection)
    listing = await place.listing(collection, folder, place.ctx.query.get("after", ""))
    await place.load_permissions([*needed_paths(collection, listing, folder)], collection)
    entries = entries_of(place, collection, listing, folder)
    return place.render(
        "list",
        title=folder or collection.title,
        trail=place.trail(collection if folder else None),
        entries=entries,
        noun=collection.noun,
        columns=_columns(entries),
        next_after=listing.next_after,
        new_address=new_address(place, collection, folder),
        settings_address="" if collection.path else place.url("", view="api"),
        command=place.command(collection.listing, listed_path(collection, folder)),
    )


def _columns(entries: Iterable[Entry]) -> list[str]:
    """Return the first distinct names of the entries' cells."""
    names = dict.fromkeys(name for entry in entries for name in entry.cells)
    return list(names)[:COLUMNS_MAX]


def needed_paths(collection: Collection, listing: Listing, folder: str = "") -> Iterator[str]:
    """Yield the paths whose permissions `entries_of` and `new_address` need."""
    if collection.item is not None:
        yield from (collection.item_path(folder + name) for name in listing.names)
    if collection.creator is not None:
        yield _creation_path(collection, folder + _SAMPLE_NAME)


def entries_of(place: Place, collection: Collection, listing: Listing, folder: str = "") -> list[Entry]:
    """Return the names of a list, with links where the token may follow them, and the short values of `key_info`."""
    entries = []
    for name in listing.names:
        if collection.has_folders and name.endswith("/"):
            can_open = place.allows_list(collection, folder + name)
        else:
            can_open = place.allows_item(collection, folder + name)
        address = place.url(collection.item_path(folder + name)) if can_open else ""
        entries.append(Entry(name, address, _cells(collection, name, listing.info.get(name))))
    return entries


def _cells(collection: Collection, name: str, info: Any) -> dict[str, Row]:
    """Return the values of an item's `key_info` that suit a table, by the names of their fields."""
    if not isinstance(info, dict):
        return {}
    fields = collection.item.fields if collection.item else ()
    declared = {field.name: field for field in fields}
    cells = {}
    for key, value in sorted(info.items(), key=_names_then_texts):
        is_empty = value in (None, "", [], {})
        repeats_name = value in (name, f"{name}/")
        if is_empty or repeats_name or len(str(value)) > CELL_CHARACTERS_MAX:
            continue
        row = row_of(declared.get(key, Field(key)), value)
        if not row.is_secret:
            cells[row.name] = row
    return cells


def _names_then_texts(entry: tuple[str, Any]) -> tuple[bool, bool]:
    """Order the columns: fields whose keys end in "name" come first, and texts come before other values."""
    key, value = entry
    return not key.endswith("name"), not isinstance(value, str)  # False sorts first.


def new_address(place: Place, collection: Collection, folder: str = "") -> str:
    """Return the address of the form that adds an item; empty if the token may not."""
    creator = collection.creator
    is_allowed = creator is not None and place.allows(creator.update, _creation_path(collection, folder + _SAMPLE_NAME))
    return place.url(collection.list_path + folder, view="new") if is_allowed else ""


async def new_page(
    place: Place,
    collection: Collection,
    fields: Iterable[Field] | None = None,
    proposed: Mapping[str, Any] | None = None,
    template: str = "declared/form.html",
    **shown: Any,
) -> Response:
    """Show the form for a new item. For a POST, create the item, or show the form again with its errors.

    An engine's own page may pass other `fields`, `proposed` values for them, a `template`, and values to be `shown` in it.
    """
    if collection.creator is None:
        raise NotFound("this list has no form for new items")
    is_named = collection.creator is collection.item
    if fields is None:
        fields = collection.creator.fields
    if is_named:
        fields = [_NAME, *fields]
    form = Form(fields, proposed=proposed)
    await form.load(place.ctx)
    if is_named:
        name_control = form.controls[_NAME.name]
        name_control.text = _folder(place, collection) + name_control.text
    values = form.take(place.ctx) if place.ctx.is_post else None
    if values is not None and (created := await _create(place, collection, form, values)):
        return created
    await place.load_permissions([], collection)
    trail = place.trail(collection)
    _, list_address = trail[-1]
    if collection.path and list_address and not (await place.listing(collection, limit=1)).names:
        list_address = ""  # An empty list would only lead back to this form, so it gets no link.
        trail[-1] = (collection.title, list_address)
    back = list_address or place.url("")
    shown = {"title": f"New {collection.noun}", "trail": trail, "form": form, "is_new": True, "back": back} | shown
    return place.ctx.render(template, status=form.status, **shown)


async def _create(place: Place, collection: Collection, form: Form, values: dict[str, Any]) -> Response | None:
    """Write a new item; None if the form has errors."""
    name = values.pop(_NAME.name, "")
    if name and not await _is_free(place, collection, form, name):
        return None
    reply = await form.send(place.ctx, place.whole(_creation_path(collection, name)), values)
    if reply is None:
        return None
    return await _created(place, collection, name or _generated_id(reply.data), Result.of(reply))


def _generated_id(data: Mapping[str, Any]) -> str:
    """Return the id that the engine has chosen for a new item; empty if its response has none."""
    for key, value in data.items():
        if key.endswith("id") and isinstance(value, str):
            return value
    return ""


async def _is_free(place: Place, collection: Collection, form: Form, name: str) -> bool:
    """Check that a write with this name would create an item; if not, the form says why."""
    found = place.outline.endpoint_at(collection.item_path(name))
    if found is None or found.endpoint is not collection.item or name.endswith("/"):
        problem = "would address another path; choose one without a slash" if "/" in name else "is reserved"
        form.reject(InvalidRequest(f"this name {problem}"), _NAME.name)
        return False
    return form.is_unused(_NAME.name, collection.noun, exists=await _exists(place, collection, name))


async def _exists(place: Place, collection: Collection, name: str) -> bool | None:
    """Tell whether an item exists; None if the token may neither read nor list it."""
    item = collection.item
    if item is not None and item.is_record:
        try:
            return bool(await place.read_if_set(item, collection.item_path(name)))
        except PermissionDenied:
            pass
    try:
        return await place.listed(collection, name) is not None
    except PermissionDenied:
        return None


async def _created(place: Place, collection: Collection, name: str, result: Result) -> Response:
    """Lead to the new item. A response with secrets is shown first, because no read may return them again."""
    await place.load_permissions([collection.item_path(name)] if name else [], collection)
    trail = place.trail(collection, name)
    # This is the deepest page that the token may open: the item's, the list's or the mount's.
    address = next(address for _, address in reversed(trail) if address)
    if any(row.is_secret for row in result.rows):
        return place.render("created", title=f"Created {name}", trail=trail[:-1], result=result, address=address)
    return place.ctx.redirect(address, f"Created {name}." if name else "Created.", result.warnings)


def _creation_path(collection: Collection, name: str) -> str:
    assert collection.creator is not None
    return collection.item_path(name) if collection.creator is collection.item else collection.creator.pattern


def _folder(place: Place, collection: Collection) -> str:
    """Return the folder of the requested page: "team/" for `roles/team/`, and "" for `roles/`."""
    return place.path[len(collection.list_path) :]
