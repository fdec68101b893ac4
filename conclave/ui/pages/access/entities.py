"""The page of an entity with its aliases and groups: add an alias, disable the entity, or merge another one into it.

`identities.py` has what this page shares with that of a group. Its decorators register each handler both at
`identity/entity/id/{key}` and at `identity/entity/name/{key}`. So `key` is an id or a name, and `ctx.path` is the entity's
path in the API.
"""

from typing import Final

from starlette.responses import Response

from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import ENTITIES
from conclave.ui import filters
from conclave.ui.context import PageContext
from conclave.ui.forms import references
from conclave.ui.navigation import PERSON
from conclave.ui.pages import answers
from conclave.ui.pages.access import identities, related
from conclave.ui.pages.access.aliases import AliasForm
from conclave.ui.pages.access.identities import ENTITY, GROUP

_MERGE: Final = "identity/entity/merge"


@identities.record_page(ENTITY)
@identities.record_action("add-alias", ENTITY)
async def show_entity(ctx: PageContext, key: str) -> Response:
    entity = await identities.read(ctx, key)
    alias_form = await AliasForm.fetch(ctx)
    if ctx.is_post and (added := await alias_form.add(ctx, entity)):
        return added
    group_paths, next_after = related.page_of(ctx, (GROUP.list_path + each for each in entity["group_ids"]))
    # `PERSON` is the path of the page that shows all access of one person, to which this page links.
    permissions = await ctx.api.permissions([_MERGE, PERSON, *group_paths, *identities.paths_of(ctx, entity)])
    return await identities.render(
        ctx,
        entity,
        permissions,
        status=alias_form.status,
        alias_form=alias_form,
        groups=await identities.links(ctx, permissions, group_paths),
        inherited={GROUP.list_path + each for each in entity["inherited_group_ids"]},
        next_after=next_after,
        person_address=answers.person_address(ctx, permissions, entity["id"]),
        can_merge=permissions.allows(_MERGE, "update"),
    )


@identities.record_action("disable", ENTITY)
@identities.record_action("enable", ENTITY)
async def switch(ctx: PageContext, key: str) -> Response:
    # The read raises for an unknown name, for which the write would create an entity.
    entity = await identities.read(ctx, key)
    is_disabled = ctx.form["action"] == "disable"
    await ctx.api.write(ctx.path, {"disabled": is_disabled})
    return ctx.redirect(ctx.url(ctx.path), f"{'Disabled' if is_disabled else 'Enabled'} {filters.known_as(entity)}.")


@identities.record_page(ENTITY, view="merge")
async def preview_merge(ctx: PageContext, key: str) -> Response:
    """Show what a merge with the entity in the query's `other` would move and lose."""
    entity = await identities.read(ctx, key)
    name = clean_value(ctx.query.get("other", ""))
    other: related.Details = {}
    error = ""
    if name:
        try:
            other = await _find_entity(ctx, name)
        except InvalidRequest as rejection:
            error = filters.message(rejection)
        if not other and not error:
            error = "No entity has this name."
    if other.get("id") == entity["id"]:
        other = {}
        error = "Choose another entity than this one."
    # The options are the entities that the input field suggests. One more than the limit is fetched, so that `search_address`
    # can tell whether the list is incomplete, and the field needs a search.
    options = await references.options_of(ctx, ctx.path, ENTITIES, references.OPTIONS_MAX + 1) or []
    return ctx.render(
        "access/merge.html",
        status=400 if error else 200,
        entity=entity,
        name=name,
        other=other,
        options=[each for each in options if each.id != entity["id"]],
        search_address=references.search_address(ctx, ENTITIES, options),
        error=error,
        conflicts=_conflicting_aliases(entity, other),
        lost_policies=sorted(set(other.get("policies") or ()) - set(entity["policies"] or ())),
        list_address=await identities.list_address(ctx, ENTITY),
    )


def _conflicting_aliases(
    entity: related.Details, other: related.Details
) -> list[tuple[related.Details, related.Details]]:
    """Return the pairs of aliases that both entities have at the same auth method, the alias of `entity` first."""
    by_accessor = {alias["mount_accessor"]: alias for alias in entity["aliases"]}
    return [
        (by_accessor[alias["mount_accessor"]], alias)
        for alias in other.get("aliases", ())
        if alias["mount_accessor"] in by_accessor
    ]


async def _find_entity(ctx: PageContext, text: str) -> related.Details:
    # The typed text may be an entity's id, its name, or one of its aliases. The result is empty if there is no such entity.
    options = await references.options_for(ctx, ctx.path, ENTITIES, [text])
    found = references.Index(options or ()).find(text)
    return await identities.find(ctx, ENTITY, found.name if found else text)


@identities.record_action("merge", ENTITY)
async def merge(ctx: PageContext, key: str) -> Response:
    entity = await identities.read(ctx, key)
    body = {
        "to_entity_id": entity["id"],
        "from_entity_ids": [ctx.form.get("other", "")],
        # For each conflict, the form has a field `keep.<mount accessor>` with the id of the chosen alias.
        "conflicting_alias_ids_to_keep": [value for name, value in ctx.form.items() if name.startswith("keep.")],
        "force": "force" in ctx.form,
    }
    reply = await ctx.api.write(_MERGE, body)
    return ctx.redirect(ctx.url(ctx.path), f"Merged the other entity into {filters.known_as(entity)}.", reply.warnings)
