"""The page of a record, which is an item of a collection or a setting, with its edit form and its deletion.

These pages are generated from the routes that an engine declares. `outline.py` defines their terms:

* An *endpoint* is one pattern of paths, with its calls to read, write and delete.
* A *collection* is a list and its items: `roles` and `roles/{name}`.
* A *setting* is read and written at a path without placeholders: `config/urls`.
* An *operation* is any other endpoint, such as `creds/{name}` for a role.

A `Place` is the page's path within its mount, with the request and the token's permissions (`places.py`).
"""

from collections.abc import Iterable
from typing import Any, NamedTuple

from starlette.responses import PlainTextResponse, Response

from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest, NotFound, RequestError
from conclave.sdk.fields.descriptions import Field
from conclave.ui.forms import Control, Form, check_confirmed
from conclave.ui.navigation import PERSON
from conclave.ui.pages import answers
from conclave.ui.pages.declared.outline import Collection, Endpoint
from conclave.ui.pages.declared.places import Place
from conclave.ui.pages.declared.values import rows_of


class Record(NamedTuple):
    """The record at an address. A setting has no collection and no name."""

    place: Place
    endpoint: Endpoint
    collection: Collection | None = None
    name: str = ""

    @property
    def title(self) -> str:
        return self.name or self.endpoint.title()

    @property
    def fields(self) -> tuple[Field, ...]:
        return self.endpoint.fields

    async def load(self) -> dict[str, Any]:
        """Return its values; a setting that does not exist yet has none."""
        if self.collection is None:
            return await self.place.read_if_set(self.endpoint, self.place.path)
        # `is_record` means that a page may read the item unasked. Not every `Record` has such an endpoint.
        if self.endpoint.is_record:
            return await self.place.read(self.endpoint, self.place.path)
        # A page must not read this item by itself: it has no read, or that has a side effect or returns a secret. So the page
        # shows what the collection's list says about the item.
        listed = await self.place.listed(self.collection, self.name)
        if listed is None:
            raise NotFound
        return listed


async def record_page(record: Record) -> Response:
    place, endpoint, collection, name = record
    values = await record.load()
    operation_paths = _operation_paths(record)
    list_paths = [f"{path}/" for path in operation_paths.values()]  # An operation may be a LIST.
    await place.load_permissions([place.path, *operation_paths.values(), *list_paths], collection)
    is_unset = collection is None and not values
    can_edit = _can_edit(record, is_unset=is_unset)
    deletion = endpoint.calls.get(Operation.DELETE)
    can_delete = not is_unset and place.allows(deletion, place.path)
    # An item that the page must not read by itself gets a link to its read instead.
    is_read_on_request = not endpoint.is_record and place.allows(endpoint.read, place.path)
    # `main_use` is empty if grants do not cover this kind of record, which then has no page of members.
    has_members_page = bool(name and answers.main_use(place.ctx))
    # The titles of an item's operations are relative to the start of its pattern, such as "roles/".
    pattern_start = endpoint.pattern.partition("{")[0] if collection else ""
    return place.render(
        "record",
        title=record.title,
        name=name,
        trail=place.trail(collection),
        rows=rows_of(values, record.fields),
        is_unset=is_unset,
        person_address=await _person_address(record),
        members_address=place.ctx.members_url(place.ctx.path) if has_members_page else "",
        summary=endpoint.update.declared.summary if endpoint.update else "",
        edit_address=place.url(place.path, view="edit") if can_edit else "",
        read_address=place.url(place.path, view="operation") if is_read_on_request else "",
        deletion=deletion if can_delete else None,
        operations=place.operation_links(operation_paths, within=pattern_start),
        command=_command(record),
    )


def _operation_paths(record: Record) -> dict[Endpoint, str]:
    """Return the operations on an item, each with its path for this item. A setting has none."""
    if record.collection is None:
        return {}
    return {
        operation: operation.path({placeholder: record.name})
        for operation, placeholder in record.collection.operations.items()
    }


def _can_edit(record: Record, *, is_unset: bool) -> bool:
    """Whether the page offers the edit form. The first write of a setting may also be a creation."""
    place = record.place
    # Without a named capability, `allows` accepts "create" or "update".
    if is_unset:
        return place.allows(record.endpoint.update, place.path)
    return record.endpoint.is_editable and place.allows(record.endpoint.update, place.path, "update")


def _command(record: Record) -> tuple[list[str], str, str]:
    """Return the command that shows a record, in the form of `Place.command`: its read, or else its list."""
    place, endpoint, collection, _ = record
    if endpoint.read:
        return place.command(endpoint.read, place.path)
    call = collection.listing if collection else endpoint.first
    return place.command(call, call.declared.pattern)


async def _person_address(record: Record) -> str:
    """Return the page with all access of an auth method's user or role; empty for other records."""
    ctx = record.place.ctx
    folder = record.place.path.partition("/")[0]
    if not (record.name and folder in ("certs", "role", "users") and ctx.subject and ctx.subject.is_auth):
        return ""
    return answers.person_address(ctx, await ctx.api.permissions([PERSON]), ctx.path)


async def edit_page(record: Record, fields: Iterable[Field] | None = None) -> Response:
    """Show the edit form, or save the submitted one. A page of an engine may choose its fields."""
    place, endpoint, collection, name = record
    try:
        saved = await record.load()
    except NotFound:
        if place.ctx.is_post:
            raise NotFound(f'"{name}" was deleted while you were editing it; your input is not saved') from None
        raise
    is_unset = collection is None and not saved
    if not endpoint.is_editable and not is_unset:
        raise NotFound("this record cannot be edited")
    offered = [field for field in fields or record.fields if field.name not in endpoint.placeholders]
    form = Form(offered, saved=saved)
    await form.load(place.ctx)
    values = form.take(place.ctx) if place.ctx.is_post else None
    if values is not None:
        response = await _save(record, form, values, is_new=not saved)
        if response is not None:
            return response
    await place.load_permissions([], collection)
    back = place.url(place.path)
    trail = [*place.trail(collection), (record.title, back)]
    title = f"Edit {name}" if name else record.title
    # `is_new` would make the template submit to the action that creates an item. Even an unset setting is saved here.
    return place.render("form", status=form.status, title=title, trail=trail, form=form, is_new=False, back=back)


async def _save(record: Record, form: Form, values: dict[str, Any], *, is_new: bool) -> Response | None:
    """Write the record; None if the form has errors."""
    place = record.place
    # A control is waived if the person has ticked its checkbox that accepts a loss, such as that of a stored secret.
    changed = [each for each in form.controls.values() if each.is_changed or each.is_waived]
    if not (changed or is_new):
        return place.ctx.redirect(place.url(place.path), "Nothing has changed.")
    reply = await form.send(place.ctx, place.whole(place.path), values)
    if reply is None:
        return None
    stuck = {
        each.name: f"{each.label} cannot be removed; it is still {each.saved_text}"
        for each in await _stuck(record, form)
    }
    if stuck and len(stuck) == len(changed):  # None of the changes has had an effect.
        for name, problem in stuck.items():
            form.reject(InvalidRequest(problem), name)
        return None
    notice = "Saved the other changes." if stuck else "Saved."
    return place.ctx.redirect(place.url(place.path), notice, [*stuck.values(), *reply.warnings])


async def _stuck(record: Record, form: Form) -> list[Control]:
    """Return the emptied controls whose values have survived the write: an engine may take empty for "unchanged"."""
    emptied = [each for each in form.controls.values() if each.is_emptied]
    try:
        reloaded = await record.load() if emptied else {}
        after_write = Form((each.field for each in form.controls.values()), saved=reloaded)
    except RequestError:  # the write has succeeded, and may have ended the token's rights
        return []
    return [each for each in emptied if after_write.controls[each.name].saved == each.saved]


async def delete(record: Record) -> Response:
    place, endpoint, collection, name = record
    deletion = endpoint.calls.get(Operation.DELETE)
    if deletion and deletion.hints.wipes:
        check_confirmed(place.ctx, place.ctx.path)
    reply = await place.ctx.api.delete(place.whole(place.path))
    await place.load_permissions([], collection)
    # Go to the nearest breadcrumb that has a link.
    address = next(address for _, address in reversed(place.trail(collection)) if address)
    return place.ctx.redirect(address, f"Deleted {name or 'the setting'}.", reply.warnings)


async def reveal(record: Record) -> Response:
    """Respond with one secret of the record."""
    for row in rows_of(await record.load(), record.fields):
        if row.is_secret and row.name == record.place.ctx.form.get("name"):
            return PlainTextResponse(row.shown)
    raise NotFound("the record no longer has this value")
