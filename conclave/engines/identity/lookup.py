"""lookup: finds an entity or a group by its id, name or alias. Without a match, the response is empty, not an error.

A lookup shows what a read of the entity or group would show. So `check_guards` rejects it if a rule of the client restricts
that read, for example with a `deny` or an approval (`core/context/equivalents.py`).
"""

from typing import Annotated

from msgspec import Meta

from conclave.core.context.equivalents import check_guards
from conclave.core.context.request_context import RequestContext
from conclave.core.identity.entities import Entity
from conclave.core.identity.groups import Group
from conclave.core.login.accounts import known_spelling
from conclave.engines.identity.aliases import with_case_warning
from conclave.engines.identity.entities import Entities
from conclave.engines.identity.groups import Groups
from conclave.engines.identity.records import TrimmedIds
from conclave.sdk import (
    AUTH_ACCESSORS,
    Engine,
    InvalidRequest,
    Later,
    Operation,
    Response,
    hints,
    normalized,
    operation,
)


class Lookup(TrimmedIds):
    """The search criterion, exactly one."""

    id: Annotated[str, Meta(description="The id to find.")] = ""
    name: Annotated[str, Meta(description="The name to find."), normalized(str.lower)] = ""
    alias_id: Annotated[str, Meta(description="An alias's id.")] = ""
    alias_name: Annotated[str, Meta(description="An alias's name.")] = ""
    alias_mount_accessor: Annotated[
        str, Meta(description="Required with `alias_name`. The accessor of the alias's mount."), AUTH_ACCESSORS
    ] = ""


class LookupOperations(Engine):
    """The operations that find an entity or a group."""

    @operation("lookup/entity", update=Lookup, writes=False)
    @hints(title="Look up an entity")
    def look_up_entity(self, ctx: RequestContext, body: Lookup) -> Response:
        """Find an entity by its id, name or alias."""
        if not (body.id or body.name or body.alias_id or body.alias_name):
            raise InvalidRequest("query parameter not supplied")
        if body.alias_name and not body.alias_mount_accessor:
            raise InvalidRequest("'alias_mount_accessor' must be supplied with 'alias_name'")
        entities = Entities(ctx)
        entity = _found_entity(entities, body)
        if entity is None:
            return Response()
        check_guards(ctx, f"identity/entity/id/{entity.id}", Operation.READ)
        return with_case_warning(ctx, entities.described(entity), body.alias_mount_accessor, body.alias_name)

    @operation("lookup/group", update=Lookup, writes=False)
    @hints(title="Look up a group")
    def look_up_group(self, ctx: RequestContext, body: Lookup) -> Response | Later:
        """Find a group by its id, name or alias."""
        if not (body.id or body.name or body.alias_id or body.alias_name):
            raise InvalidRequest("query parameter not supplied")
        if body.alias_name and not body.alias_mount_accessor:
            raise InvalidRequest("both 'alias_name' and 'alias_mount_accessor' needs to be set")
        groups = Groups(ctx)
        group = _found_group(groups, body)
        if group is None:
            return Response()
        check_guards(ctx, f"identity/group/id/{group.id}", Operation.READ)
        return groups.described(group)


def _found_group(groups: Groups, body: Lookup) -> Group | None:
    if body.id:
        return groups.find(body.id)
    if body.name:
        return groups.find_named(body.name)
    aliases = groups.aliases
    alias = aliases.find(body.alias_id) if body.alias_id else aliases.named(body.alias_mount_accessor, body.alias_name)
    # In the alias of a group, `entity_id` is the group's id.
    return None if alias is None else groups.find(alias.entity_id)


def _found_entity(entities: Entities, body: Lookup) -> Entity | None:
    if body.id:
        return entities.find(body.id)
    if body.name:
        return entities.find_named(body.name)
    store = entities.store
    accessor = body.alias_mount_accessor
    name = body.alias_name
    # An alias with exactly this name wins. Without one, the mount may know the user in another case: "kate" for "Kate".
    has_exact_alias = any(each.name == name for each in store.names.spellings(accessor, name))
    if not has_exact_alias:
        name = known_spelling(entities.ctx.view, accessor, name, is_id=False)
    alias = store.alias(body.alias_id) if body.alias_id else store.alias_named(accessor, name)
    return None if alias is None else entities.find(alias.entity_id)
