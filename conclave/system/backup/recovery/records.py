"""Recovers one record, such as a policy or a role, from a snapshot that is loaded beside the live state.

The *source* is the record's path in the snapshot, and the *target* is the request's own path in the live state. A recovery
is a *copy* if the two differ (`sources.py`). Engines declare the routes of these records in `Engine.recoverable`.

The stored bytes are not copied. Instead, a recovery does what a client would do by hand:

1. It reads the source through the record's route, and turns the response into the fields of a write (`_planned`).
2. It sends these fields to the target as an inner write. So validation, events, indexes, policies and audit apply as if the
   client had sent the write.
3. In the write's transaction, it reads the target again. The write is committed only if the record now reads as it did in
   the snapshot (`_Write.run`).

If the record was deleted and returns to its own path, it also gets back the approvals of its grants (`approvals.py`). If
it is a role with a *role id*, it gets that back, too. A role id names the alias that links the role's logins to an entity.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec import Struct, structs

from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.context.targets import match_of
from conclave.core.grants.inherited import RESTORED
from conclave.core.identity.entities import Identities
from conclave.core.local_node import LocalNode
from conclave.core.request.inner import writes as inner_writes
from conclave.core.request.inner.writes import Write, fixed
from conclave.core.request.inner_reads import plain_data
from conclave.core.routing.mounts import is_auth_path
from conclave.sdk.engine import MountContext, Operation, Response, Step
from conclave.sdk.engine.mark_keys import OLDER_NAME_OF
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.errors import InvalidRequest, NotFound, Unavailable, permission_denied
from conclave.sdk.fields.marks import FORM, marked_fields
from conclave.system.backup.recovery.sources import Source, is_copy, live_target, read_at
lazy from conclave.system.backup.recovery.approvals import Recovered, restore_approvals
lazy from conclave.system.backup.recovery.rights import check_write, may_read

_CAS: Final = "cas"  # check-and-set: the field with the version that a write expects to replace
_CAS_MUST_NOT_EXIST: Final = -1
_ROLE_ID: Final = "role_id"
_BY_HAND: Final = "read it in the snapshot, and write it yourself"
_OLD_ROLE_ID: Final = "The role id of the snapshot works again. If it was replaced later, replace it again."
_OTHER_METHOD: Final = (
    "This is another auth method than in the snapshot. Its logins do not get the old method's entities or second factors, "
    "so a user who was disabled there is not disabled here. Neither does it get that method's revocation lists."
)


class Route(NamedTuple):
    """The route of one recoverable record.

    Attributes:
        kind: the route's entry in `Engine.recoverable`.
        name: the record's name, such as "web" for the path "role/web".
        fields: the type that declares the fields of the route's write.
    """

    kind: Recoverable
    name: str
    fields: type[Struct]


def route_of(ctx: RequestContext) -> Route | None:
    """Return the route of a context's path; None unless its engine declares that route as recoverable."""
    match = match_of(ctx.engine, ctx.location.relative_path, Operation.UPDATE)
    if match is None or match.declaration.fields is None:
        return None
    kind = next((each for each in ctx.engine.recoverable if each.pattern == match.declaration.pattern), None)
    if kind is None:
        return None
    name = next(iter(match.arguments.values()))  # A recoverable route has one placeholder.
    return Route(kind, name, match.declaration.fields)


async def recover_record(node: LocalNode, ctx: RequestContext, source: Source, route: Route) -> Response:
    """Write the source to the request's path."""
    write = _planned(ctx, source, route)
    target = write.authorized(ctx)
    if target.engine.calls_outside:  # The write may call an external system, which a paused node must leave alone.
        ctx.runtime.leader_services.require_unpaused()
    has_approvals = False

    def run_checked(step: Step, at: MountContext) -> Response:
        nonlocal has_approvals
        response = write.run(step, at)
        live = live_target(core_context(at))
        was_deleted = write.present is None
        # Of the write's steps, only one with changes can have stored the record.
        if was_deleted and live.view.transaction.has_changes and not is_copy(ctx):
            has_approvals = restore_approvals(old=_recovered(source), new=_recovered(live))
            _restore_alias(source, live, role_id=write.role_id or write.fields.get(_ROLE_ID, ""))
        return response

    # An inner write runs each of its atomic steps through the context that it is given. This second context of the request
    # wraps each step in `run_checked`, so the checks and the write share one transaction.
    checked = RequestContext(ctx.plan, ctx.request, ctx.view, ctx.token_record, ctx.runtime, ctx.attempt)
    checked.run_step = lambda step: ctx.atomically(partial(run_checked, step))
    # `typed_path` is the client's own spelling of the path. It is empty unless the route has several spellings.
    path = ctx.request.typed_path or ctx.request.path
    result = await inner_writes.write(node, checked, fixed(Write(path, write.fields)))
    if has_approvals:
        ctx.warn(RESTORED)
    if route.kind.role_id and _ROLE_ID in write.fields:
        ctx.warn(_OLD_ROLE_ID)
    if is_auth_path(ctx.location.path) and source.mount.accessor != target.mount.accessor:
        ctx.warn(_OTHER_METHOD)
    return Response(warnings=result.warnings, has_only_advice=result.has_only_advice)


def _restore_alias(source: Source, live: RequestContext, role_id: str) -> None:
    # Deleting a role can remove the alias that links its role id to an entity. Without that alias, the recovered role's
    # logins would get a new entity, and escape the restrictions of the old entity's groups. So the snapshot's alias returns,
    # if its entity still exists and no alias has its name today. `role_id` is empty for a record that has none.
    today = Identities.of(live.view)
    alias = Identities.of(source.view).alias_named(live.mount.accessor, role_id) if role_id else None
    entity = today.entity(alias.entity_id) if alias else None
    if alias is None or entity is None or today.alias_named(alias.mount_accessor, role_id):
        return
    # An entity can have only one alias at each auth method.
    if all(each.mount_accessor != alias.mount_accessor for each in today.aliases_of(entity)):
        today.save_alias(alias)


def _recovered(at: RequestContext) -> Recovered:
    assert at.location.mount is not None, "a source and its target have a mount"
    return Recovered(at.view, at.location.mount, at.location.relative_path)


class _Write(Struct, frozen=True):
    """The write that recovers a record.

    Attributes:
        fields: the body of the inner write.
        past: the source's settings, from `_shown`.
        present: the target's settings when the write was planned; None if the target did not exist.
        role_id: the id that a deleted role gets back, if the write has no field for it, as in the aws auth method.
            `_finish` then stores it. Otherwise it is empty: AppRole's write takes the id among its `fields`.
    """

    route: Route
    fields: dict[str, Any]
    past: dict[str, Any]
    present: dict[str, Any] | None
    role_id: str

    def authorized(self, ctx: RequestContext) -> RequestContext:
        """Return the context of the live record, if the client may send the write."""
        # The old role id links the role to its old entity, and so to that entity's policies. A role that the client wrote
        # itself would not get these, so storing `role_id` needs `sudo`.
        check_write(ctx, ctx.request.typed_path or ctx.request.path, self.fields, sudo=bool(self.role_id))
        return live_target(ctx)

    def run(self, step: Step, ctx: MountContext) -> Response:
        """Run a step of the inner write, and check the record if the step has changed anything."""
        # Other requests can run before each step. They may have changed the client's policies, or the target, on which
        # `fields` depend.
        target = self.authorized(core_context(ctx))
        if _shown(target, self.route) != self.present:
            raise Unavailable("another request has changed it; try again")
        response = step(ctx)
        if target.view.transaction.has_changes:
            self._finish(target)
        return response

    def _finish(self, target: RequestContext) -> None:
        """Reject the write unless the record now reads as in the snapshot. Then give a deleted role its id back."""
        kind = self.route.kind
        written = _shown(target, self.route)
        if written is None:  # The step has changed something else, and has not created the record.
            return
        # `cas` is the record's version, which may differ. A field with two names is compared under its current name.
        older_names = (field.encode_name for field, _ in marked_fields(self.route.fields, OLDER_NAME_OF))
        ignored = {_CAS, *older_names}
        names = sorted({*written, *self.past} - ignored)
        differing = [each for each in names if _comparable(written.get(each)) != _comparable(self.past.get(each))]
        if differing:
            # A write to an existing record may keep some of its settings, and then deleting the record helps. That does not
            # help with `pinned` fields, whose values the write looks up elsewhere.
            may_deletion_help = self.present is not None and set(differing).isdisjoint(kind.pinned)
            advice = "delete it first" if may_deletion_help else _BY_HAND
            raise InvalidRequest(
                f"it cannot be recovered, because {', '.join(differing)} would differ from the snapshot; {advice}"
            )
        id_field = kind.role_id
        if self.role_id and id_field:
            role_path = id_field.path(self.route.name)
            role: Any = target.storage.get(role_path, id_field.record_type)
            target.storage.put(role_path, structs.replace(role, **{id_field.attribute: self.role_id}))


def _planned(ctx: RequestContext, source: Source, route: Route) -> _Write:
    """Return the write that recovers the source to the request's path, whose route is `route`. This changes nothing."""
    source_route = route_of(source)
    target = live_target(ctx)
    if source_route is None or (source_route.kind, source_route.fields) != (route.kind, route.fields):
        raise InvalidRequest("the snapshot has another kind of record at the source's path")
    # A copy shows the source's settings at another path, so the client needs the right to read the source.
    if is_copy(ctx) and not may_read(source, Operation.READ, query={}):
        raise permission_denied()
    if route.kind.obstacle:
        raise InvalidRequest(f"it cannot be recovered, because {route.kind.obstacle}; {_BY_HAND}")
    past = _shown(source, source_route)
    present = _shown(target, route)
    if past is None:
        raise NotFound("the snapshot has nothing at this path")
    fields = _fields(route, past, present or {})
    role_id = ""
    id_field = route.kind.role_id  # where the stored role has its id; None if the engine declares no role id
    # Only a deleted role gets its id back. If the role exists, an id that was replaced meanwhile stays invalid.
    if id_field and present is None and not is_copy(ctx):
        past_role = source.storage.get(id_field.path(source_route.name), id_field.record_type)
        past_id = getattr(past_role, id_field.attribute)
        if _ROLE_ID in route.fields.__struct_encode_fields__:
            fields[_ROLE_ID] = past_id
        else:
            role_id = past_id
    return _Write(route, fields=fields, past=past, present=present, role_id=role_id)


def _fields(route: Route, past: Mapping[str, Any], present: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a write that turns the settings `present` into `past`."""
    # Most writes keep the stored value of an omitted field. So a setting that was added after the snapshot must be sent with
    # the empty value of its type. For example, `past` {"a": 1} and `present` {"a": 2, "b": ["x"]} give {"a": 1, "b": []}.
    emptied = {name: type(value)() for name, value in present.items() if value}
    values = emptied | dict(past)
    fields: dict[str, Any] = {}
    for each in structs.fields(route.fields):
        name = each.encode_name
        if name not in values:
            # The snapshot lacks the field, and today it is missing or already empty, like a policy's `ttl` of 0.
            continue
        # A field is omitted if both its present value and its recovered value are the default.
        will_be_set = each.default != values[name]
        is_set_today = each.default != present.get(name, each.default)
        if will_be_set or is_set_today:
            fields[name] = values[name]
    # A field with two names is sent by one of them. Reads show the older name only if it was written.
    for older, current_name in marked_fields(route.fields, OLDER_NAME_OF):
        unused_name = current_name if fields.get(older.encode_name) else older.encode_name
        fields.pop(unused_name, None)
    # Reads show some fields as a map, although the write takes a string or a list (`read_as_map` in `sdk/fields/marks.py`).
    for field, convert in marked_fields(route.fields, FORM + "written_form"):
        if field.encode_name in fields:
            fields[field.encode_name] = convert(fields[field.encode_name])
    # So far, `cas` is the version in the snapshot. If the write needs a `cas`, it must name today's version instead.
    fields.pop(_CAS, None)
    if fields.get("cas_required"):
        fields[_CAS] = present.get(_CAS, _CAS_MUST_NOT_EXIST)
    return fields


def _shown(ctx: RequestContext, route: Route) -> dict[str, Any] | None:
    """Return the *settings* of the record at a context's path, as plain values; None if the record does not exist.

    These are the values in its read that are fields of its write, or are `Recoverable.pinned`. Null values are left out.
    """
    try:
        shown = plain_data(read_at(ctx, Operation.READ).response_now())
    except NotFound:
        return None
    if not shown:  # As in Vault, some routes respond to a missing record with no data, instead of a 404.
        return None
    if route.kind.fields is not None:  # The engine converts the data of its read to the fields of its write.
        shown = route.kind.fields(ctx, route.name, shown)
    names = (*route.fields.__struct_encode_fields__, *route.kind.pinned)
    return {name: shown[name] for name in names if shown.get(name) is not None}


def _comparable(value: Any) -> Any:
    # The order of a list does not count: an imported record may have kept an order that a write does not keep.
    if not value:  # An empty value equals a missing one.
        return None
    return sorted(value, key=repr) if isinstance(value, list) else value
