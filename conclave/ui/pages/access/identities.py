"""The common part of the pages of entities and groups: show, create, edit and delete. A *record* is one of either kind.

A record has two addresses, like its paths in the API: `identity/group/id/ID` and `identity/group/name/NAME`. Links use the
id, which survives a rename. The address by name redirects to the one by id, unless the token may only use names.

Some new members of a group need a *review*: a page that shows the effect of the change, and asks for a confirmation
(`membership.py`).
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied
from conclave.sdk.fields.descriptions import Field
from conclave.sdk.fields.marks import ENTITIES, GROUPS, Reference
from conclave.ui import filters
from conclave.ui.client import PAGE_NAMES, Permissions
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, references
from conclave.ui.forms.controls import Option
from conclave.ui.mounts import Mount
from conclave.ui.pages.access import membership, related
from conclave.ui.pages.access.related import Details, Link
from conclave.ui.routing import Handler, action, page

_MOUNT: Final = Mount("identity/", "identity")
_NAME: Final = Field("name", description="Unique in this namespace, regardless of case.", is_required=True)
_TYPE: Final = Field(
    "type",
    description="You choose the members of an `internal` group; an auth method reports those of an `external` one.",
    choices=("internal", "external"),
)


class Kind(NamedTuple):
    """Entities or groups."""

    name: str
    title: str
    icon: str
    reference: Reference

    @property
    def path(self) -> str:
        return f"identity/{self.name}"

    @property
    def list_path(self) -> str:
        return f"{self.path}/id/"

    @property
    def names_path(self) -> str:
        return f"{self.path}/name/"

    @property
    def alias_path(self) -> str:
        return f"{self.path}-alias"


ENTITY: Final = Kind("entity", "People", "person", ENTITIES)
GROUP: Final = Kind("group", "Groups", "people", GROUPS)


def _at[H: Handler](
    declare: Callable[[str], Callable[[H], H]], kinds: Iterable[Kind], *endings: str
) -> Callable[[H], H]:
    """Return a decorator that applies `declare` to a handler once for each kind and each ending of its path."""

    def declare_all(handler: H) -> H:
        for kind in kinds:
            for ending in endings:
                declare(f"{kind.path}/{ending}")(handler)
        return handler

    return declare_all


def record_page[H: Handler](*kinds: Kind, view: str = "") -> Callable[[H], H]:
    """Declare a page of records, by id and by name."""
    return _at(lambda pattern: page(pattern, view=view), kinds, "id/{key}", "name/{key...}")


def record_action[H: Handler](name: str, *kinds: Kind) -> Callable[[H], H]:
    """Declare an action on records, by id and by name."""
    return _at(lambda pattern: action(pattern, name), kinds, "id/{key}", "name/{key...}")


def kind_of(ctx: PageContext) -> Kind:
    return ENTITY if ctx.path.startswith(ENTITY.path) else GROUP


@page("identity/entity/id", view="options")
@page("identity/group/id", view="options")
async def search_options(ctx: PageContext) -> Response:
    """Respond with the records that match the text in a *picker*, a form's control that suggests entities or groups."""
    reference = kind_of(ctx).reference
    text = clean_value(ctx.query.get("find", ""))
    if reference == ENTITIES and ctx.query.get("of") == "anybody":  # This picker also offers users.
        reference = references.ANYBODY
    options = await references.options_of(ctx, ctx.path, reference, PAGE_NAMES, by_name="true", search=text)
    return ctx.render("access/options.html", options=references.worth_offering(reference, options or ()))


async def summaries_of(
    ctx: PageContext, kind: Kind, *, after: str = "", search: str = "", is_whole: bool = False
) -> list[tuple[str, Details]]:
    """Return the path and the summary of each record on one page, sorted by name, and of one more if there is a next page.

    If the token may not list the ids, the names are listed instead, and a summary has only `name`.

    Args:
        after: the name that the page follows.
        is_whole: whether `search` must be a whole name or alias.
    """
    has_ids = (await ctx.api.permissions([kind.list_path])).allows(kind.list_path, "list")
    path = kind.list_path if has_ids else kind.names_path
    query = {"after": after, "limit": str(PAGE_NAMES + 1), "search": search}
    if has_ids:
        query["by_name"] = "true"
        query["whole"] = "true" if is_whole else ""
        if kind is ENTITY:
            query["display_names"] = "true"
    try:
        data = (await ctx.api.call("LIST", path, query=query)).data
    except NotFound as error:
        if error.messages:  # an empty list has no message
            raise
        return []
    if has_ids:
        return [(path + key, data["key_info"][key]) for key in data["keys"]]
    return [(path + name, {"name": name}) for name in data["keys"]]


@page("identity/entity/id", view="new")
@page("identity/group/id", view="new")
@action("identity/entity/id", "create")
@action("identity/group/id", "create")
async def create(ctx: PageContext) -> Response:
    kind = kind_of(ctx)
    if kind is GROUP:
        form = await _form(ctx, [_NAME, _TYPE, membership.MEMBERS], {"type": "internal"})
    else:
        form = await _form(ctx, [_NAME], {})
    address = await list_address(ctx, kind)
    values = form.take(ctx) if ctx.is_post else None
    if values:
        redirect = await _create_record(ctx, form, values, address)
        if redirect is not None:
            return redirect
    return ctx.render(
        "access/identity_form.html", status=form.status, kind=kind, form=form, record=None, list_address=address
    )


async def _create_record(ctx: PageContext, form: Form, values: Details, list_url: str) -> Response | None:
    """Create an entity or a group, and redirect; None if the form has an error."""
    kind = kind_of(ctx)
    members = await _checked_members(ctx, form, values) if kind is GROUP else []
    if await _is_taken(ctx, kind, name=values["name"]):  # The API would not reject it, but change that record.
        form.reject(InvalidRequest("this name is taken"), "name")
        return None
    if members is None:  # `_checked_members` has put its error into the form.
        return None
    reply = await form.send(ctx, kind.path, values)
    if reply is None:
        return None
    warnings = await _add_members(ctx, values["name"], members) + reply.warnings
    is_created = bool(reply.data)  # The API returns no data if it has changed an existing record.
    path = kind.list_path + reply.data.get("id", "")
    can_read = is_created and (await ctx.api.permissions([path])).allows(path, "read")
    notice = f"{'Created' if is_created else 'Changed'} the {kind.name} {values['name']}."
    if can_read:
        return ctx.redirect(ctx.url(path), notice, warnings)
    return ctx.redirect(list_url or ctx.url(""), notice, warnings)


async def _checked_members(ctx: PageContext, form: Form, values: Details) -> list[membership.Member] | None:
    """Check a new group, and move its members out of `values`; None if the form has an error."""
    texts = values.pop("members", ())
    if not _has_valid_name(form, values):
        return None
    if texts and values.get("type") == "external":
        form.reject(InvalidRequest("an auth method reports the members of an external group"), "members")
        return None
    try:
        members = [await membership.member_in(ctx, text) for text in texts]
        for member in members:
            await membership.preview(ctx, values["name"], member, creates=True)
    except InvalidRequest as error:
        form.reject(error, "members")
        return None
    return members


def _has_valid_name(form: Form, group: Details) -> bool:
    try:
        membership.check_group_name(group.get("name", ""))
    except InvalidRequest as error:
        form.reject(error, "name")
        return False
    return True


async def _add_members(ctx: PageContext, group: str, members: list[membership.Member]) -> list[str]:
    """Add the members of a new group. Those who need a review are not added; return a warning that names them."""
    waiting = []
    for member in members:
        answer = await membership.preview(ctx, group, member)
        if membership.needs_review(answer):
            waiting.append(answer.data["name"])
        else:
            await ctx.api.write(membership.ADD, {"group": group, **member})
    return [f"These need a review, so add them on the group's page: {', '.join(waiting)}"] if waiting else []


@record_page(ENTITY, GROUP, view="edit")
@record_action("save", ENTITY, GROUP)
async def edit(ctx: PageContext, key: str) -> Response:
    kind = kind_of(ctx)
    record = await read(ctx, key)
    can_rename = ctx.path.startswith(kind.list_path)  # Only a write by id can change the name.
    form = await _form(ctx, [_NAME] if can_rename else [], record)
    values = form.take(ctx) if ctx.is_post else None
    if values is not None:
        changes = {name: value for name, value in values.items() if value != record.get(name)}
        is_valid = kind is ENTITY or _has_valid_name(form, changes)
        reply = await form.send(ctx, ctx.path, changes) if is_valid else None
        if reply is not None:
            return ctx.redirect(ctx.url(ctx.path), f"Saved the {kind.name}.", reply.warnings)
    address = await list_address(ctx, kind)
    return ctx.render(
        "access/identity_form.html", status=form.status, kind=kind, form=form, record=record, list_address=address
    )


async def _form(ctx: PageContext, extra: list[Field], saved: Details) -> Form:
    """Return the form of a record: the API's fields, except for `without`, and the `extra` ones.

    `saved` has the present values, with an id if the record exists. The members of an existing group are not in the form:
    they are changed on the group's page, each with a review.
    """
    without = ["id", "name", "type", "scim_client_id", "disabled", "member_entity_ids"]
    if "id" in saved:
        without.append("member_group_ids")
    first = ("name", "type", "policies", "members", "member_group_ids", "metadata")
    form = Form.of(_MOUNT, kind_of(ctx).name, extra=extra, without=without, first=first, saved=saved)
    await form.load(ctx)
    return form


@record_action("delete", ENTITY, GROUP)
async def delete(ctx: PageContext, key: str) -> Response:
    kind = kind_of(ctx)
    record = await read(ctx, key)
    address = await list_address(ctx, kind)  # Ask first, because the token may have its rights through this record.
    await ctx.api.delete(ctx.path)
    return ctx.redirect(address or ctx.url(""), f"Deleted the {kind.name} {filters.known_as(record)}.")


async def read(ctx: PageContext, key: str) -> Details:
    """Return the record of this page.

    Raises:
        RequestError: it does not exist, or the token may not read it.
    """
    try:
        return await ctx.api.read(ctx.path)
    except NotFound:
        raise NotFound(f"there is no {kind_of(ctx).name} {key}") from None


async def find(ctx: PageContext, kind: Kind, name: str) -> Details:
    """Return the record with a name; empty if there is none.

    Raises:
        PermissionDenied: the token may neither look it up, nor read it by its name.
    """
    lookup = f"identity/lookup/{kind.name}"
    if (await ctx.api.permissions([lookup])).allows(lookup, "update"):
        return (await ctx.api.write(lookup, {"name": name})).data
    try:
        return await ctx.api.read(kind.names_path + name)
    except NotFound:
        return {}


async def find_option(ctx: PageContext, kind: Kind, text: str) -> Option | None:
    """Return the record with a name, id or alias.

    Raises:
        RequestError: several records have this alias, or the token may not look for any.
    """
    options = await references.options_for(ctx, ctx.path, kind.reference, [text])
    if options is not None:
        return references.Index(options).find(text)
    record = await find(ctx, kind, text)
    return Option(record["name"], record["id"]) if record else None


async def _is_taken(ctx: PageContext, kind: Kind, name: str) -> bool:
    """Tell whether a record has this name, by a lookup or else by a listing; False if the token may do neither."""
    with suppress(PermissionDenied):
        return bool(await find(ctx, kind, name))
    with suppress(PermissionDenied):
        found = await summaries_of(ctx, kind, search=name, is_whole=True)
        return any(summary["name"].lower() == name.lower() for _, summary in found)
    return False


async def list_address(ctx: PageContext, kind: Kind) -> str:
    """Return the address of the list of all records of a kind; empty if the token may not list them."""
    return _list_address(ctx, kind, await ctx.api.permissions([kind.list_path, kind.names_path]))


def _list_address(ctx: PageContext, kind: Kind, permissions: Permissions) -> str:
    can_list = permissions.allows(kind.list_path, "list") or permissions.allows(kind.names_path, "list")
    return ctx.url(kind.list_path) if can_list else ""


async def links(ctx: PageContext, permissions: Permissions, paths: list[str]) -> dict[str, Link]:
    """Return the records at some paths, sorted by name. One that the token may not read has its id instead."""
    found = await related.read_all(ctx, permissions, paths)
    named = {path: Link(path.rpartition("/")[2]) for path in paths}
    for path, record in found.items():
        named[path] = Link(filters.known_as(record), ctx.url(path), is_disabled=bool(record.get("disabled")))
    return dict(sorted(named.items(), key=lambda item: item[1].text.casefold()))


async def render(ctx: PageContext, record: Details, permissions: Permissions, **values: Any) -> Response:
    """Return the page of a record; `permissions` include those at `paths_of`."""
    kind = kind_of(ctx)
    by_id = kind.list_path + record["id"]
    is_opened_by_name = not ctx.is_post and not ctx.path.startswith(by_id)
    if is_opened_by_name and permissions.is_known and permissions.allows(by_id, "read"):
        return ctx.redirect(ctx.url(by_id))
    return ctx.render(
        f"access/{kind.name}.html",
        kind=kind,
        record=record,
        policies=await related.policy_links(ctx, permissions, record["policies"] or []),
        # Each alias comes with whether the token may delete it.
        aliases=[(each, permissions.allows(alias_path(kind, each["id"]), "delete")) for each in aliases_of(record)],
        list_address=_list_address(ctx, kind, permissions),
        can_edit=permissions.allows(ctx.path, "update"),
        can_delete=permissions.allows(ctx.path, "delete"),
        can_add_alias=permissions.allows(kind.alias_path, "update"),
        **values,
    )


def paths_of(ctx: PageContext, record: Details) -> list[str]:
    """Return the paths that `render` needs permissions for."""
    kind = kind_of(ctx)
    aliases = [alias_path(kind, alias["id"]) for alias in aliases_of(record)]
    record_paths = [ctx.path, kind.list_path, kind.names_path, kind.list_path + record["id"], kind.alias_path]
    return record_paths + aliases + related.policy_paths(record["policies"] or [])


def aliases_of(record: Details) -> list[Details]:
    """Return the aliases of an entity, or the one of an external group."""
    return [record["alias"]] if record.get("alias") else record.get("aliases") or []


def alias_path(kind: Kind, alias_id: str) -> str:
    return f"{kind.alias_path}/id/{alias_id}"
