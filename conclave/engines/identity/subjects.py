"""The state of entities, groups and aliases that must stay the same while a request waits for its approval.

A control group can hold a request, such as the deletion of a group. The request must not run if the group has changed since
the approvers saw it. So each `Subject` has a function that returns the relevant state, and only the equality of its results
matters. The functions blank out times and what logins change, such as the members of an external group; otherwise a login
could invalidate an approval.
"""

from functools import partial
from typing import Final

from msgspec import structs

from conclave.core.context.request_context import RequestContext
from conclave.core.identity.groups import EXTERNAL, Group, Groups
from conclave.core.request.approvals.watches import watch
from conclave.engines.identity.entities import Ids, Merge
from conclave.engines.identity.group_aliases import WriteGroupAlias
from conclave.engines.identity.members import MEMBERS_AT_ONCE, few_members
from conclave.engines.identity.mfa_methods import WriteTotp, method_named
from conclave.engines.identity.other_names import ALIASES, other_names
from conclave.engines.identity.records import group_aliases, identities
from conclave.sdk import Operation
from conclave.sdk.engine.previews import Subject
from conclave.sdk.fields.bodies import decode_fields


def _state(kind: str, by: str, ctx: RequestContext, value: str = "") -> object:
    """Return the state of the record of a kind whose field `by` (its id or its name) has this value.

    `value` is empty for a route without a placeholder, such as "entity". The request's body then names the record.
    """
    # `other_names` finds the record that the request means, and yields its id first. Without such a record, the id is "".
    record_id = next((each.get("id", "") for each in other_names(ctx, kind, {by: value})), "")
    store = identities(ctx)
    is_deletion = ctx.request.operation is Operation.DELETE  # A deletion also removes aliases, so they count for it.
    if kind == "entity":
        entity = store.entity(record_id)
        if entity:
            return structs.replace(entity, updated_ns=0, alias_ids=entity.alias_ids if is_deletion else [])
    if kind == "group":
        group = store.groups.find(record_id)
        if group:
            return _group_state(ctx, store.groups, group, is_deletion=is_deletion)
    # The rest is for aliases. A missing entity or group also gets here, and its state is an empty list.
    if kind == "group-alias":
        aliases = [group_aliases(ctx).find(record_id)]
        if not is_deletion:  # The written alias replaces the one that its group has.
            body, _ = decode_fields(WriteGroupAlias, ctx.request)
            group = store.groups.find(body.canonical_id)
            if group:
                aliases.append(group_aliases(ctx).of(group.id))
    else:
        aliases = [store.alias(record_id)]
    return [structs.replace(each, updated_ns=0, metadata=None) for each in aliases if each]


def _group_state(ctx: RequestContext, groups: Groups, group: Group, *, is_deletion: bool) -> object:
    settings = structs.replace(group, updated_ns=0, modify_index=0, member_entity_ids=[])
    if group.type == EXTERNAL:  # Logins change its members, so they do not count.
        if not is_deletion:
            return settings, False
        alias = group_aliases(ctx).of(group.id)
        return settings, alias.id if alias else None
    members = few_members(groups, group)
    if members is None:  # One step cannot read them, so each write of the group counts as a change.
        return settings, group.modify_index
    return settings, sorted(members)


def _entities(fields: type[Ids | Merge], ctx: RequestContext) -> object:
    """Return the state of all entities that a merge or a batch deletion names; None stands for a missing one."""
    body, _ = decode_fields(fields, ctx.request)
    ids = [body.to_entity_id, *body.from_entity_ids] if isinstance(body, Merge) else body.entity_ids
    if len(ids) > MEMBERS_AT_ONCE:  # One step cannot read them, so each write to `identity/` counts as a change.
        return watch(ctx, ctx.mount.uuid)
    return [each and structs.replace(each, updated_ns=0) for each in map(identities(ctx).entity, ids)]


SUBJECTS: Final = (
    Subject("oidc/token/{name}", role="oidc/role/"),  # Its state is the role of that name.
    Subject("entity/merge", partial(_entities, Merge)),
    Subject("entity/batch-delete", partial(_entities, Ids)),
    Subject("mfa/method/totp", lambda ctx: method_named(ctx, decode_fields(WriteTotp, ctx.request)[0].name)),
    # Each kind gets three patterns, such as "group", "group/id/{id}" and "group/name/{name...}". `ALIASES` has the three
    # names under which the API offers the aliases of entities.
    *(
        Subject(kind + end, partial(_state, kind, by))
        for kind in ("entity", "group", "group-alias", *ALIASES)
        for by, end in (("id", ""), ("id", "/id/{id}"), ("name", "/name/{name...}"))
    ),
)
