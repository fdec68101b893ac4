"""Recovers a policy or a role: the route's own write gets what its read shows in the snapshot.

It is an inner write, so validation, events, indexes, policies and audit apply as if the client had sent it. It is
committed only if the record then reads as it did in the snapshot. Engines declare these routes in `Engine.recoverable`.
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

_CAS: Final = "cas"
_ROLE_ID: Final = "role_id"
_BY_HAND: Final = "read it in the snapshot, and write it yourself"
_OLD_ROLE_ID: Final = "The role id of the snapshot works again. If it was replaced later, replace it again."
_OTHER_METHOD: Final = (
    "This is another auth method than in the snapshot. Its logins do not get the old method's entities or second factors, "
    "so a user who was disabled there is not disabled here. Neither does it get that method's revocation lists."
)


class Route(NamedTuple):
    """A record's route, its name, and the declared fields of its write."""

    kind: Recoverable
    name: str
    fields: type[Struct]


def route_of(ctx: RequestContext) -> Route | None:
    """Return the route of a context's path; None unless its engine declares it."""
    match = match_of(ctx.engine, ctx.location.relative_path, Operation.UPDATE)
    if match is None or match.declaration.fields is None:
        return None
    kind = next((each for each in ctx.engine.recoverable if each.pattern == match.declaration.pattern), None)
    return None if kind is None else Route(kind, next(iter(match.arguments.values())), match.declaration.fields)


async def recover_record(node: LocalNode, ctx: RequestContext, source: Source, route: Route) -> Response:
    """Write the source to the request's path."""
    write = _planned(ctx, source, route)
    target = write.authorized(ctx)
    if target.engine.calls_outside:
        ctx.runtime.leader_services.require_unpaused()
    checked = RequestContext(ctx.plan, ctx.request, ctx.view, ctx.token_record, ctx.runtime, ctx.attempt)
    has_approvals = False

    def run(step: Step, at: MountContext) -> Response:
        nonlocal has_approvals
        response = write.run(step, at)
        live = live_target(core_context(at))
        if write.present is None and live.view.transaction.has_changes and not is_copy(ctx):
            has_approvals = restore_approvals(_recovered(source), _recovered(live))
            _restore_alias(source, live, write.role_id or write.fields.get(_ROLE_ID, ""))
        return response

    # Each step of the inner write passes through `run`, so the checks and the write share one transaction.
    checked.run_step = lambda step: ctx.atomically(partial(run, step))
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
    """Let a recovered role id lead to its entity again, whose groups may restrict it. The deletion has parted them."""
    today = Identities.of(live.view)
    alias = Identities.of(source.view).alias_named(live.mount.accessor, role_id) if role_id else None
    entity = today.entity(alias.entity_id) if alias else None
    if alias is None or entity is None or today.alias_named(alias.mount_accessor, role_id):
        return
    if all(each.mount_accessor != alias.mount_accessor for each in today.aliases_of(entity)):
        today.save_alias(alias)


def _recovered(at: RequestContext) -> Recovered:
    assert at.location.mount is not None, "a source and its target have a mount"
    return Recovered(at.view, at.location.mount, at.location.relative_path)


class _Write(Struct, frozen=True):
    """The write that recovers a record.

    Attributes:
        past, present: the record in the snapshot and before the write, from `_shown`.
        role_id: the id that a deleted role gets back, if the write has no field for it; otherwise empty.
    """

    route: Route
    fields: dict[str, Any]
    past: dict[str, Any]
    present: dict[str, Any] | None
    role_id: str

    def authorized(self, ctx: RequestContext) -> RequestContext:
        """Return the context of the live record, if the client may send the write."""
        # An id leads to an entity and its policies, which a new role would not get.
        check_write(ctx, ctx.request.typed_path or ctx.request.path, self.fields, sudo=bool(self.role_id))
        return live_target(ctx)

    def run(self, step: Step, ctx: MountContext) -> Response:
        """Run a step of the inner write, and check the record if that has written it."""
        target = self.authorized(core_context(ctx))
        if _shown(target, self.route) != self.present:
            raise Unavailable("another request has changed it; try again")
        response = step(ctx)
        if target.view.transaction.has_changes:
            self._finish(target)
        return response

    def _finish(self, target: RequestContext) -> None:
        """Reject the write unless the record now reads as in the snapshot. Then give a deleted role its id back."""
        kind, name, declared = self.route
        written = _shown(target, self.route)
        if written is None:
            return
        ignored = {_CAS, *(field.encode_name for field, _ in marked_fields(declared, OLDER_NAME_OF))}
        names = sorted({*written, *self.past} - ignored)
        differing = [each for each in names if _normal(written.get(each)) != _normal(self.past.get(each))]
        if differing:
            is_merged = self.present is not None and set(differing).isdisjoint(kind.pinned)
            advice = "delete it first" if is_merged else _BY_HAND
            raise InvalidRequest(
                f"it cannot be recovered, because {', '.join(differing)} would differ from the snapshot; {advice}"
            )
        place = kind.role_id
        if self.role_id and place:
            role: Any = target.storage.get(place.path(name), place.record_type)
            target.storage.put(place.path(name), structs.replace(role, **{place.attribute: self.role_id}))


def _planned(ctx: RequestContext, source: Source, route: Route) -> _Write:
    origin = route_of(source)
    target = live_target(ctx)
    if origin is None or (origin.kind, origin.fields) != (route.kind, route.fields):
        raise InvalidRequest("the snapshot has another kind of record at the source's path")
    if is_copy(ctx) and not may_read(source, Operation.READ, {}):
        raise permission_denied()
    if route.kind.obstacle:
        raise InvalidRequest(f"it cannot be recovered, because {route.kind.obstacle}; {_BY_HAND}")
    past = _shown(source, origin)
    present = _shown(target, route)
    if past is None:
        raise NotFound("the snapshot has nothing at this path")
    fields = _fields(route, past, present or {})
    role_id = ""
    place = route.kind.role_id
    # Only a deleted role gets its id back. If the role exists, an id that was replaced meanwhile stays invalid.
    if place and present is None and not is_copy(ctx):
        role_id = getattr(source.storage.get(place.path(origin.name), place.record_type), place.attribute)
        if _ROLE_ID in route.fields.__struct_encode_fields__:
            fields[_ROLE_ID] = role_id
            role_id = ""
    return _Write(route, fields, past, present, role_id)


def _fields(route: Route, past: Mapping[str, Any], present: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of the write. Most writes keep omitted fields, so those that were set later get empty values."""
    emptied = {name: type(value)() for name, value in present.items() if value}
    values = emptied | dict(past)
    fields: dict[str, Any] = {}
    for each in structs.fields(route.fields):
        name = each.encode_name
        was_set = each.default != values.get(name, each.default)
        is_set_today = each.default != present.get(name, each.default)
        if was_set or is_set_today:
            fields[name] = values[name]
    # A field with two names is sent by one of them. Reads show the older name only if it was written.
    for older, current_name in marked_fields(route.fields, OLDER_NAME_OF):
        unused_name = current_name if fields.get(older.encode_name) else older.encode_name
        fields.pop(unused_name, None)
    for field, convert in marked_fields(route.fields, FORM + "written_form"):
        if field.encode_name in fields:
            fields[field.encode_name] = convert(fields[field.encode_name])
    fields.pop(_CAS, None)
    if fields.get("cas_required"):
        fields[_CAS] = present.get(_CAS, -1)
    return fields


def _shown(ctx: RequestContext, route: Route) -> dict[str, Any] | None:
    """Return the settings of a record as plain values; None if it does not exist."""
    try:
        shown = plain_data(read_at(ctx, Operation.READ).response_now())
    except NotFound:
        return None
    if not shown:  # As in Vault, some routes have no 404.
        return None
    if route.kind.fields is not None:
        shown = route.kind.fields(ctx, route.name, shown)
    names = (*route.fields.__struct_encode_fields__, *route.kind.pinned)
    return {name: shown[name] for name in names if shown.get(name) is not None}


def _normal(value: Any) -> Any:
    """Return a value without its order, which an import may have kept and a write may not."""
    if not value:  # An empty value equals a missing one.
        return None
    return sorted(value, key=repr) if isinstance(value, list) else value
