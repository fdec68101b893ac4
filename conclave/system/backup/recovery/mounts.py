"""Recovers a whole mount from a snapshot that an operator has loaded beside the live state (`sources.py`).

A mount can be too large for one atomic step. So its records and tasks are copied in *pieces*, one in each step, under a new
uuid. Leases are left out. A last step enables the *copy*.

Until that step, no request reaches the copy, and its uuid is in the core's directory `unfinished-mounts`. The active node
deletes the copies there that it is not working on. So an interrupted recovery leaves nothing, whatever has interrupted it.

A request copies for a limited time. If that is not enough, it responds with 202, and the client repeats it to continue.

An auth method keeps its accessor, and also gets back its *aliases*: the names that map its users and groups to identities.
`auth_methods.py` has the rules for that.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple

from msgspec import Struct, msgpack, structs

from conclave.cluster.errors import ClusterError
from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.events.emitting import emit_mount
from conclave.core.grants.endings import clear_path
from conclave.core.identity.disabled_methods import NO_ALIASES, checksum_with
from conclave.core.identity.entities import Identities
from conclave.core.leases.jobs import AREA_JOBS, Job, JobKind, Jobs
from conclave.core.leases.revocation import delete_aliases_later, delete_later
from conclave.core.local_node import LocalNode
from conclave.core.routing.mounts import (
    FIXED_PATHS,
    IDENTITY_PATH,
    Mount,
    MountTable,
    check_path,
    is_auth_path,
    new_mount,
    normalize,
)
from conclave.core.scope import ENDED, Scope
from conclave.core.state.mount_index import index_mount, view_of_mount
from conclave.core.state.view import AREA_MOUNTS, AREA_PENDING_DELETIONS, AREA_UNFINISHED_MOUNTS, StateView
from conclave.sdk.engine import Engine, MountContext, Operation, Response
from conclave.sdk.engine.reports import USE_TIMES
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, RequestError
from conclave.sdk.listing import all_paths
from conclave.storage.errors import StorageError
from conclave.system.backup.recovery.loaded import NOT_LOADED, LoadedSnapshot
from conclave.system.lifecycle.external_keys.records import KeyTable
lazy from conclave.core.grants.inherited import RESTORED
lazy from conclave.sdk.root_credentials.schedule import ROOT_SCHEDULES
lazy from conclave.system.backup.recovery.approvals import Recovered, restore_approvals
lazy from conclave.system.backup.recovery.auth_methods import (
    METHOD_SET_BACK,
    PastAlias,
    aliases_at,
    check_aliases,
    check_method,
    disabled_method,
    store_alias,
)
lazy from conclave.system.backup.recovery.sources import Source, has_changed, is_copy

log = logging.getLogger(__name__)

MOUNTS: Final = "sys/mounts/"
METHODS: Final = "sys/auth/"
STEP_BYTES: Final = 256 << 10
"""The largest size of a piece, unless it has a single record."""
RECORD_BYTES: Final = 512
"""Added for each record and each directory above it, so that a step of small records takes a few milliseconds."""
UNFINISHED_MAX: Final = 4
"""The most copies that wait for their next request; a further one replaces the oldest."""
RETRY_SECONDS: Final = 5.0
POLL_SECONDS: Final = 0.05
ALIAS_BYTES: Final = 8 << 10
"""Added for each alias, which changes its entity and indexes, and is judged by policies."""
SET_BACK: Final = (
    "The mount is as it was in the snapshot, without its leases. Later changes, such as new key versions and revocations "
    "of certificates, are missing."
)


class _Record(NamedTuple):
    path: str
    value: bytes


class _Checksum(NamedTuple):
    """The checksum of an auth method's aliases in the snapshot. They must be the aliases that the method had last."""

    value: bytes


type _Item = _Record | Job | PastAlias | _Checksum
type _Piece = list[_Item]


class _Key(NamedTuple):
    """Identifies a recovery, so that a repeated request finds its copy."""

    snapshot_id: str
    old_mount_uuid: str
    target_namespace_uuid: str
    target_path: str


class _Sized(NamedTuple):
    """An item, and its share of `STEP_BYTES`. A record that is read but not copied takes time, too; its item is None."""

    item: _Item | None
    size_bytes: int


class _Copy(Struct):
    """An unfinished recovery. It is only in memory, so a new leader starts again."""

    mount: Mount  # the new one
    pieces: Iterator[_Piece]  # those that remain; a repeated request continues this iterator
    record_count: int = 0


class MountRecovery:
    """Recovers the mounts of one node, one request at a time."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._copies: dict[_Key, _Copy] = {}
        self._lock = asyncio.Lock()
        self._scope = ENDED

    def start(self, scope: Scope) -> None:
        """Delete the unfinished mounts of earlier leaders, and later those of requests that fail."""
        self._scope = scope
        scope.defer(self._copies.clear)
        scope.spawn(self._clean_up(scope))

    async def recover(
        self, ctx: RequestContext, source: Source, snapshot: LoadedSnapshot, has_time: Callable[[], bool]
    ) -> Response:
        """Begin or continue the recovery that a request names."""
        path = _mount_path(ctx)
        old, engine = await _recoverable(ctx, source)
        key = _Key(snapshot.id, old.uuid, ctx.view.namespace.uuid, path)
        async with self._lock:
            # The copy is kept only if the client has to repeat the request. After a success or an error, it is forgotten.
            awaits_repetition = False
            try:
                copy = self._copies.get(key)
                if copy is None:
                    if old.is_auth and not await self._free_accessor(ctx, old, has_time):
                        return _unfinished(ctx, record_count=0)
                    copy = self._add(key, _Copy(_new_mount_like(ctx, old, path), _pieces(source.view, old, engine)))
                    await ctx.atomically(partial(_begin, copy.mount))
                    snapshot.resources.callback(self._forget, key)  # Unloading the snapshot abandons the copy.
                for piece in copy.pieces:
                    await ctx.atomically(partial(_store, copy.mount, piece))
                    copy.record_count += sum(not isinstance(each, _Checksum) for each in piece)
                    if not has_time():
                        awaits_repetition = True
                        return _unfinished(ctx, copy.record_count)
                return await ctx.conclude(partial(_enable, copy, engine, source.view, old))
            finally:
                if not awaits_repetition:
                    self._forget(key)

    async def _free_accessor(self, ctx: RequestContext, mount: Mount, has_time: Callable[[], bool]) -> bool:
        """Abandon the other copies of an auth method, and wait until no alias has its accessor; False if time is up."""
        # The aliases of a disabled method or an abandoned copy are deleted in the background, by their accessor. The new copy
        # has the same accessor, so a deletion that is still running would remove its aliases, too.
        for key in [key for key, each in self._copies.items() if each.mount.accessor == mount.accessor]:
            self._forget(key)

        def clean_up(step: MountContext) -> bool:
            """Start to delete the forgotten copies; return whether aliases with the accessor remain."""
            view = core_context(step).view
            self._delete_abandoned(view.root)
            return view.area(AREA_PENDING_DELETIONS).exists(mount.accessor)

        while await ctx.atomically(clean_up):
            if not has_time():
                return False
            await asyncio.sleep(POLL_SECONDS)
        return True

    def _add(self, key: _Key, copy: _Copy) -> _Copy:
        if len(self._copies) >= UNFINISHED_MAX:
            self._forget(next(iter(self._copies)))
        self._copies[key] = copy
        return copy

    def _forget(self, key: _Key) -> None:
        """Stop working on a copy. Unless it was enabled, it is then abandoned, and its records are deleted."""
        if self._copies.pop(key, None) is not None:
            self._scope.spawn(self._clean_up(self._scope))

    async def _clean_up(self, scope: Scope) -> None:
        while scope.is_open:
            try:
                if await self._node.commit(scope, self._delete_abandoned):
                    return
            except (ClusterError, RequestError, StorageError) as error:
                log.info("cannot delete unfinished mounts yet", extra={"reason": str(error)})
            await asyncio.sleep(RETRY_SECONDS)

    def _delete_abandoned(self, view: StateView) -> None:
        unfinished = view.area(AREA_UNFINISHED_MOUNTS)
        abandoned = set(unfinished.list()) - {each.mount.uuid for each in self._copies.values()}
        for mount_uuid in abandoned:
            # `_begin` has stored "<namespace id>/<accessor>" for an auth method, and an empty value for a secrets engine.
            namespace_id, _, accessor = (unfinished.get(mount_uuid) or b"").decode().partition("/")
            if accessor and (owner := view.of(namespace_id)):
                delete_aliases_later(owner, accessor)
            unfinished.delete(mount_uuid)
            delete_later(view, mount_uuid)


def _unfinished(ctx: RequestContext, record_count: int) -> Response:
    ctx.warn("The mount is not recovered yet; repeat this request to continue.")
    return Response({"records": record_count, "status": "copying"}, status=HTTPStatus.ACCEPTED)


# -- the source --


def _mount_path(ctx: RequestContext) -> str:
    """Return the mount that a request names: "secret/" for `sys/mounts/secret`, and "auth/ldap/" for `sys/auth/ldap`."""
    route = ctx.request.path
    is_auth = route.startswith(METHODS)
    name = route.removeprefix(METHODS if is_auth else MOUNTS)
    path = normalize(name, is_auth=is_auth)
    names_no_mount = name == route or not name.strip("/")
    is_other_kind = is_auth_path(path) != is_auth
    if names_no_mount or is_other_kind or path in FIXED_PATHS:
        kind = "an auth method" if is_auth else "a secrets engine"
        raise InvalidRequest(f'"{route}" is not the mount of {kind} that can be disabled')
    return path


async def _recoverable(ctx: RequestContext, source: Source) -> tuple[Mount, Engine]:
    """Return the mount in the snapshot and its engine; raise unless the client may have it at the request's path."""
    # `source` is the request's context within the snapshot. So `path` is where the mount was there, and `_mount_path(ctx)`
    # is where the client wants it now.
    path = _mount_path(source)
    namespace = source.view.namespace
    mount = MountTable(source.view.area(AREA_MOUNTS)).at(path)
    if mount is None:
        raise NotFound(f'the snapshot has no mount at "{path}"')
    if mount.is_auth != is_auth_path(_mount_path(ctx)):
        raise InvalidRequest("either both paths are auth methods, or neither")
    _check_free(ctx.view, _mount_path(ctx))
    # If the secrets get other paths than those by which today's policies know them, other policies will apply to them. So the
    # client must be allowed to move the mount, both from its path in the snapshot and from any path that it has today.
    # `is_copy` means that the request names another path than the snapshot's; it is not about a `_Copy`. `has_changed` means
    # that today's policies know these secrets by other paths, for example because the mount has moved since.
    is_move = is_copy(ctx) or has_changed(mount, ctx.view)
    if is_move:
        origins = {namespace.path + path}
        if current_path := _current_path(ctx, mount):
            origins.add(current_path)
        if not all(_may_move(ctx, each) for each in origins):
            raise PermissionDenied("permission denied: recovering a mount to another path needs sys/remount")
    if namespace.seal_ids and namespace.seal_ids != ctx.view.namespace.seal_ids:
        raise InvalidRequest("a mount cannot move between namespaces with different keys")
    await ctx.view.load_engines([mount])
    engine = ctx.view.engines_of(mount).require(mount.engine_key)
    if mount.is_auth:
        # Each alias will be authorized as a write to `identity/`, which needs that engine.
        await ctx.view.load_engines(filter(None, [ctx.view.router.locate(IDENTITY_PATH).mount]))
        check_method(ctx, source.view, mount, engine, _mount_path(ctx))
    elif engine.calls_outside:
        raise InvalidRequest(f"a mount of type {mount.type} manages external accounts, and cannot be recovered")
    return mount, engine


def _may_move(ctx: RequestContext, whole_path: str) -> bool:
    """Tell whether the client may move the mount at a path from the root namespace to the request's path."""
    here = ctx.view.namespace.path
    fields = {"from": whole_path.removeprefix(here), "to": _mount_path(ctx)}
    return whole_path.startswith(here) and permits(ctx, "sys/remount", Operation.UPDATE, fields)


def _current_path(ctx: RequestContext, mount: Mount) -> str:
    """Return where a mount of the snapshot is today, from the root namespace; empty if it was disabled."""
    owner = view_of_mount(ctx.view, mount.uuid)
    same = owner.router.by_uuid.get(mount.uuid)
    return "" if same is None else owner.namespace.path + same.path


def _new_mount_like(ctx: RequestContext, old: Mount, path: str) -> Mount:
    new = new_mount(path, old.type, ctx.random, ctx.now_ns)
    accessor = old.accessor if old.is_auth else new.accessor
    return structs.replace(
        old, path=path, uuid=new.uuid, accessor=accessor, created_ns=new.created_ns, is_recovered=True
    )


def _pieces(past: StateView, mount: Mount, engine: Engine) -> Iterator[_Piece]:
    piece: _Piece = []
    piece_bytes = 0
    for item, size_bytes in _contents(past, mount, engine):
        if piece_bytes and piece_bytes + size_bytes > STEP_BYTES:
            yield piece
            piece = []
            piece_bytes = 0
        if item is not None:
            piece.append(item)
        piece_bytes += size_bytes
    yield piece


def _contents(past: StateView, mount: Mount, engine: Engine) -> Iterator[_Sized]:
    """Yield the aliases, records and tasks of a mount."""
    if mount.is_auth:
        yield from _aliases(past, mount)
    storage = past.mount_storage(mount.uuid)
    jobs = past.root.area(AREA_JOBS)
    for path in all_paths(storage, ""):
        # The times of last use are left out, and so are the records of leases and revocable credentials.
        value = None if path.startswith((USE_TIMES, *engine.leased)) else storage.get(path)
        size_bytes = len(path.encode()) + len(value or b"") + RECORD_BYTES * (1 + path.count("/"))
        yield _Sized(None if value is None else _Record(path, value), size_bytes)
    for name in all_paths(jobs, mount.uuid):
        job = jobs.get(f"{mount.uuid}/{name}", Job)
        # A scheduled rotation of the root credential is left out, because the original mount may still log in with that
        # account. The schedule starts again when the copy's configuration is written.
        is_copied = job and job.kind is JobKind.TASK and not job.name.startswith(ROOT_SCHEDULES)
        yield _Sized(job if is_copied else None, 4 * RECORD_BYTES)


def _aliases(past: StateView, mount: Mount) -> Iterator[_Sized]:
    """Yield the checksum of the aliases, and then the aliases, so that `_store` checks it before it stores any of them."""
    checksum = NO_ALIASES
    for each in aliases_at(past, mount):
        checksum = checksum_with(checksum, [each.alias])
        yield _Sized(None, 4 * RECORD_BYTES)
    yield _Sized(_Checksum(checksum), 0)
    for each in aliases_at(past, mount):
        entity = Identities.of(past).entity(each.alias.entity_id)
        yield _Sized(each, ALIAS_BYTES + len(msgpack.encode((each.alias, entity))))


# -- the steps --


def _begin(mount: Mount, step: MountContext) -> None:
    view = core_context(step).view
    _check_free(view, mount.path)
    if mount.is_auth:
        # This raises if another request has recovered the method meanwhile. Abandoning this copy would delete its aliases.
        disabled_method(view, mount)
    # The value tells `_delete_abandoned` whose aliases to delete if this recovery does not finish.
    aliases = f"{view.namespace.id}/{mount.accessor}" if mount.is_auth else ""
    view.root.area(AREA_UNFINISHED_MOUNTS).put(mount.uuid, aliases.encode())


def _store(mount: Mount, piece: _Piece, step: MountContext) -> None:
    view = _view_unless_abandoned(mount, step)
    storage = view.mount_storage(mount.uuid)
    for item in piece:
        if isinstance(item, Job):
            Jobs(view).plan(structs.replace(item, mount_uuid=mount.uuid))
        elif isinstance(item, _Checksum):
            check_aliases(view, mount, item.value)
        elif isinstance(item, PastAlias):
            store_alias(core_context(step), item)
        else:
            storage.put(item.path, item.value)


def _enable(copy: _Copy, engine: Engine, past: StateView, old: Mount, step: MountContext) -> Response:
    mount = copy.mount
    view = _view_unless_abandoned(copy.mount, step)
    # The checks are repeated, because other requests have run since the recovery began.
    _check_free(view, mount.path)
    if mount.is_auth:
        check_method(core_context(step), past, old, engine, mount.path)
        Identities.of(view).disabled_methods.put(mount.accessor, None)  # It no longer counts as disabled.
    view.root.area(AREA_UNFINISHED_MOUNTS).delete(mount.uuid)
    MountTable(view.area(AREA_MOUNTS)).put(mount)
    index_mount(view, mount)
    # The mount may use the external keys that wait for a mount at this path.
    KeyTable(view).bind_grants(mount.path, mount.uuid)
    clear_path(view, mount.path)  # This ends grants that name only the path, and were meant for an earlier mount.
    warnings = [METHOD_SET_BACK if mount.is_auth else SET_BACK]
    if restore_approvals(Recovered(past, old), Recovered(view, mount)):
        warnings.append(RESTORED)
    engine.after_recovery(core_context(step).for_mount(mount))
    # As after a restore, the engine's task for a changed clock repairs its stored dates.
    if engine.clock_task:
        Jobs(view).plan(Job(JobKind.TASK, engine.clock_task, mount.uuid, view.now_ns))
    emit_mount(view, "auth/enable" if mount.is_auth else "mount/enable", mount)
    return Response({"records": copy.record_count, "status": "recovered"}, warnings=warnings)


def _view_unless_abandoned(mount: Mount, step: MountContext) -> StateView:
    view = core_context(step).view
    if not view.root.area(AREA_UNFINISHED_MOUNTS).exists(mount.uuid):
        raise InvalidRequest(NOT_LOADED)
    return view


def _check_free(view: StateView, path: str) -> None:
    check_path(path)
    child = view.namespaces.child(view.namespace, path.partition("/")[0])
    taken_path = f"{child.name}/" if child else view.router.in_the_way(path)
    if taken_path:
        raise InvalidRequest(f"path is already in use at {taken_path}")
