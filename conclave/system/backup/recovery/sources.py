"""Finds a path in a loaded snapshot, and decides whether the client may use what was there.

An operator can *load* a snapshot beside the live state. A request can then read a path in it, or *recover* that path: write
its old content to the live state. The *source* is the path in the snapshot, and the *target* is the request's own path. A
recovery is a *copy* if the two differ.

Today's policies decide, but they name paths, and a path may have had another owner. For example, `secret/` may have been the
payroll's mount then, and be another team's now. So beyond the pipeline's check:

* A token only reaches the past of its own namespace and those below; not that of an earlier namespace with the same name.
* A path needs `sudo` if it was in another namespace, or its mount has moved, or the paths in that mount have changed.
  It also does if its mount is disabled today, and had grants that demanded an approval (`approvals.py`).
* A namespace that is locked or sealed today is so in the snapshot, too.
"""

from collections.abc import Mapping
from typing import Final, override

from msgspec import structs

from conclave.core.context.equivalents import permits
from conclave.core.context.permissions import acl_of, acl_within
from conclave.core.context.plans import Plan
from conclave.core.context.request_context import RequestContext
from conclave.core.policy.acl import Acl
from conclave.core.request import namespace_routing
from conclave.core.request.inner_reads import InnerRead
from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import Mount
from conclave.core.state.mount_index import view_of_mount
from conclave.core.state.view import NamespaceView, StateView
from conclave.sdk.engine import Operation
from conclave.sdk.engine.reports import Stored
from conclave.sdk.errors import NotFound, PermissionDenied, permission_denied
lazy from conclave.system.backup.recovery.approvals import has_lost_approvals

NEEDS_SUDO: Final = (
    "permission denied: the mount or namespace of this path has changed since the snapshot, so it needs sudo"
)


class Source(RequestContext):
    """The context of an engine in a snapshot: the records of that time, and the client of today."""

    def __init__(self, live: RequestContext, plan: Plan, view: StateView, acl: Acl) -> None:
        super().__init__(
            plan, structs.replace(live.request, path=plan.location.path), view, live.token_record, live.runtime
        )
        self.warnings = live.warnings
        self._acl = acl

    @property
    @override
    def acl(self) -> Acl | None:
        return self._acl

    @override
    def note_use(self, stored: Stored, name: str) -> None:
        """Note nothing: the live secret was not read."""


def source_path_of(ctx: RequestContext) -> str:
    """Return the path that a request reads in its snapshot, from the root namespace."""
    access = ctx.request.snapshot
    assert access is not None, "only such requests are planned for this package"
    # Both parts are empty unless a recovery names its source. By default, the source is the request's own path.
    named_source = access.source_namespace + access.source_path
    return named_source or ctx.view.namespace.path + ctx.request.path


def is_copy(ctx: RequestContext) -> bool:
    """Tell whether a request recovers to another path."""
    return source_path_of(ctx) != ctx.view.namespace.path + ctx.request.path


async def find_source(ctx: RequestContext, past: StateView) -> Source:
    """Return the context of a request's source. `past` is the view of the snapshot's root namespace.

    Raises:
        RequestError: nothing was mounted there, or the client may not use it.
    """
    assert ctx.token_record is not None, "snapshots need a token"
    # Policies are relative to the token's namespace, `home`. `whole` starts at the root namespace, and `path` at `home`.
    home = ctx.view.above(ctx.token_record.namespace_id)
    whole = source_path_of(ctx)
    acl = acl_of(home, ctx.token_record)
    path = whole.removeprefix(home.namespace.path)
    plain = structs.replace(ctx.request, wrap_ttl_seconds=0)  # A copy is not wrapped, even if the response is.
    at_home = RequestContext(ctx.plan, plain, home, ctx.token_record, ctx.runtime)
    if not whole.startswith(home.namespace.path):
        raise permission_denied()
    # The pipeline has authorized the request's own path, so only the source of a copy needs a further check.
    if is_copy(ctx) and not permits(at_home, path, Operation.READ):
        raise permission_denied()

    # Find the path's namespace twice: `today` is its view in the live state, and `namespace` its record in the snapshot.
    today, _ = namespace_routing.descend(home, path)  # This raises if that namespace is locked or sealed.
    past_home = past.namespaces.get(home.namespace.id)
    if past_home is None or past_home.uuid != home.namespace.uuid:
        raise NotFound("the namespace of this token is newer than the snapshot")
    namespace, within = past.namespaces.descend(past_home, path)
    # If a namespace's own seal protects the records, their key comes from the live node.
    cipher = today.within(namespace).cipher
    # The id of the root namespace is empty, and `past` is already its view.
    view = NamespaceView(past, namespace, cipher.require_key() if cipher else None) if namespace.id else past
    location = view.router.locate(within, namespace)
    mount = location.mount

    # The rules for `sudo` are in the module's docstring. They come before the error for a missing mount, so that a client
    # without `sudo` learns nothing about the mounts of another namespace.
    needs_sudo = namespace.uuid != today.namespace.uuid
    if mount and not needs_sudo:
        needs_sudo = has_changed(mount, today) or has_lost_approvals(view, mount, today)
    if needs_sudo:
        path_in_policies = path.rstrip("/") + "/" if ctx.request.operation.is_listing else path
        if {"root", "sudo"}.isdisjoint(acl.capabilities(path_in_policies)):
            raise PermissionDenied(NEEDS_SUDO)
    if location.mount is None:
        raise NotFound(f'the snapshot has no mount for "{path}"')
    await view.load_engines([location.mount])
    return Source(ctx, plan_at(location, view), view, acl_within(acl, past_home, namespace))


def has_changed(mount: Mount, today: StateView) -> bool:
    """Tell whether today's policies know the secrets of an earlier mount by other paths.

    Raises:
        RequestError: it has moved into a namespace that is not open.
    """
    # This is the namespace that has the mount now; the root namespace if the mount is unknown.
    owner = view_of_mount(today, mount.uuid)
    namespace_routing.check_open(owner)
    live_mount = owner.router.by_uuid.get(mount.uuid)
    if live_mount is not None:
        is_in_other_namespace = owner.namespace.id != today.namespace.id
        return is_in_other_namespace or _has_other_paths(live_mount, mount)
    # The mount no longer exists. Today's policies for its path are about the mounts that have taken its place.
    successors = [each for each in today.router.mounts if each.overlaps(mount.path)]
    return any(_has_other_paths(each, mount) for each in successors)


def _has_other_paths(current: Mount, earlier: Mount) -> bool:
    # Another engine has other paths within the mount: version 2 of kv has `data/a` where version 1 has `a`.
    return current.path != earlier.path or current.engine_key != earlier.engine_key


def live_target(ctx: RequestContext) -> RequestContext:
    """Return the context of the live engine at a request's path."""
    target = RequestContext(plan_at(ctx.location, ctx.view), ctx.request, ctx.view, ctx.token_record, ctx.runtime)
    target.warnings = ctx.warnings
    return target


def read_at(at: RequestContext, operation: Operation, query: Mapping[str, str] = frozendict()) -> InnerRead:
    """Return the client's read of a source, or of a live target."""
    location = at.location
    assert location.mount is not None, "both have a mount"
    return InnerRead(at.view, at.runtime, location.mount, location.relative_path, operation, fields=query, client=at)


def plan_at(location: Location, view: StateView) -> Plan:
    """Return a plan with the engine of a location's mount, and without a handler."""
    mount = location.mount
    limits = view.limits
    assert mount is not None, "the caller has checked that"
    info = mount.info(limits.default_lease_ttl_seconds, limits.max_lease_ttl_seconds)
    return Plan(view.engines_of(mount).require(mount.engine_key), None, {}, location, info)
