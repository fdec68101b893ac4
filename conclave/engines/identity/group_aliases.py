"""group-alias: the names of external groups at auth mounts.

Logins set the members of an *external* group. If an auth mount reports that a user is in a group with the alias's name, the
user's entity joins the group. Otherwise it leaves. An `Alias` has the id of its group in the field `entity_id`.
"""

from collections.abc import Coroutine
from typing import Annotated, Any

import msgspec
from msgspec import Meta

from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.identity.attributes import Alias
from conclave.core.identity.groups import EXTERNAL, Group
from conclave.engines.identity.aliases import check_accessor, ids_response, list_aliases_in, read_response
from conclave.engines.identity.members import MEMBERS_AT_ONCE, few_members, replace_members
from conclave.engines.identity.records import TrimmedIds, group_aliases, identities, new_group
from conclave.sdk import (
    AUTH_ACCESSORS,
    GROUP_IDS,
    HIDDEN,
    Context,
    Engine,
    InvalidRequest,
    Later,
    Page,
    Response,
    Step,
    common,
    hints,
    normalized,
    operation,
    or_not_found,
)

type Saved = Response | Coroutine[Any, Any, Step]
"""A response, or for a large group the work in several steps, which returns its last step."""


@common("name", "mount_accessor", "canonical_id")
class WriteGroupAlias(TrimmedIds):
    id: Annotated[str, Meta(description="The id of the alias to change; a new id by default."), HIDDEN] = ""
    name: Annotated[
        str, Meta(description="Required. The group's name at the auth mount."), normalized(str.lower, only_denies=True)
    ] = ""
    mount_accessor: Annotated[str, Meta(description="Required. The auth mount's accessor."), AUTH_ACCESSORS] = ""
    canonical_id: Annotated[
        str, Meta(description="The id of an `external` group; a new group by default."), GROUP_IDS
    ] = ""


class GroupAliasOperations(Engine):
    @operation("group-alias", update=WriteGroupAlias)
    def write_group_alias(self, ctx: RequestContext, body: WriteGroupAlias) -> Saved:
        """Create a group alias, or change the one with this id."""
        return _save(ctx, body, body.id)

    @operation("group-alias/id", list=Page)
    @operation("group-alias/id/", list=Page)
    @hints(title="Group aliases")
    def list_group_aliases(self, ctx: RequestContext, body: Page) -> Later:
        """List the ids of all group aliases, with their details."""
        return list_aliases_in(ctx, "group_alias", body)

    @operation("group-alias/id/{alias_id}", read=True)
    def read_group_alias(self, ctx: RequestContext, alias_id: str) -> Response:
        """Show a group alias."""
        alias = or_not_found(group_aliases(ctx).find(alias_id))
        return read_response(ctx, alias)

    @operation("group-alias/id/{alias_id}", update=WriteGroupAlias)
    @hints(creates=False)
    def change_group_alias(self, ctx: RequestContext, alias_id: str, body: WriteGroupAlias) -> Saved:
        """Change a group alias."""
        return _save(ctx, body, alias_id)

    @operation("group-alias/id/{alias_id}", delete=True)
    def delete_group_alias(self, ctx: RequestContext, alias_id: str) -> Response:
        """Remove a group alias, but not its group."""
        alias = group_aliases(ctx).find(alias_id)
        if alias is not None:
            group_aliases(ctx).delete(alias)
        return Response()


def _save(ctx: RequestContext, body: WriteGroupAlias, alias_id: str) -> Saved:
    """Store an alias; a new one if `alias_id` is empty.

    If the group had no alias at this mount before, it loses its members, because no login would remove them.
    """
    alias, group = _checked(ctx, body, alias_id)
    former = group_aliases(ctx).of(group.id)
    is_new_group = not (alias_id or body.canonical_id)
    keeps_mount = former is not None and former.mount_accessor == alias.mount_accessor
    if is_new_group or keeps_mount:
        return ids_response(group_aliases(ctx).save(alias, group))
    # This is None if the group has too many members even to read them in one step.
    members = few_members(identities(ctx).groups, group)
    fits_one_step = members is not None and len(members) <= MEMBERS_AT_ONCE
    if fits_one_step:
        return _empty_and_save(ctx, alias, group)

    async def in_steps() -> Step:
        # The members leave first and the alias changes last, so that repeating an interrupted request finishes the work.
        # The client's own rights may come from this group, so its entity stays until the last step.
        client_entity_id = "" if ctx.token is None else ctx.token.entity_id
        kept = []
        if client_entity_id and group.id in identities(ctx).direct_group_ids(client_entity_id):
            kept.append(client_entity_id)
        # Remove all other members. `changed` could also change the group's other fields, but leaves them as they are.
        await replace_members(ctx, group, kept, changed=lambda same: same)
        return finish

    def finish(step: Context) -> Response:
        # Other requests have run between the steps, so the checks are repeated.
        current_alias, current_group = _checked(core_context(step), body, alias_id)
        return _empty_and_save(core_context(step), current_alias, current_group)

    return in_steps()


def _empty_and_save(ctx: RequestContext, alias: Alias, group: Group) -> Response:
    groups = identities(ctx).groups
    groups.remove_entities(group.id, [each for piece in groups.members(group) for each in piece])
    return ids_response(group_aliases(ctx).save(alias, group))


def _checked(ctx: RequestContext, body: WriteGroupAlias, alias_id: str) -> tuple[Alias, Group]:
    """Return the valid alias, not stored yet, and its group. A new group is already stored."""
    before = group_aliases(ctx).find(alias_id)
    if alias_id and before is None:
        raise InvalidRequest("invalid group alias ID")
    if not body.name:
        raise InvalidRequest("missing alias name")
    if not body.mount_accessor:
        raise InvalidRequest("missing mount_accessor")
    check_accessor(ctx, body.mount_accessor)
    group = _group_of(ctx, body, before)
    alias = before or identities(ctx).new_alias(name="", mount_accessor="", entity_id=group.id)
    changed = msgspec.structs.replace(alias, name=body.name, mount_accessor=body.mount_accessor)
    group_aliases(ctx).check(changed, group)
    return changed, group


def _group_of(ctx: RequestContext, body: WriteGroupAlias, before: Alias | None) -> Group:
    """Return the group that the request names, or else the alias's present one. Without either, store a new group."""
    groups = identities(ctx).groups
    group_id = body.canonical_id or (before.entity_id if before is not None else "")
    if not group_id:
        return groups.save(msgspec.structs.replace(new_group(ctx), type=EXTERNAL))
    group = groups.find(group_id)
    if group is None:
        raise InvalidRequest("invalid group ID given in 'canonical_id'")
    return group
