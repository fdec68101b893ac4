"""Recovers a mount: copies its records and tasks under a new uuid, and enables it in a last step. Leases are left out.

Until that step, no request reaches the copy, and its uuid is in the area `unfinished-mounts`. The active node deletes the
copies there that it is not working on. So an interrupted recovery leaves nothing, whatever has interrupted it.

A request copies for a limited time. If that is not enough, it responds with 202, and its repetition continues.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple, TypeAlias

from msgspec import Struct, structs

from conclave.cluster.errors import ClusterError
from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.events.emitting import emit_mount
from conclave.core.leases.jobs import AREA_JOBS, Job, JobKind, Jobs
from conclave.core.leases.revocation import delete_later
from conclave.core.node.vault import Vault
from conclave.core.routing.mounts import FIXED_PATHS, Mount, MountTable, check_path, is_auth_path, new_mount, normalize
from conclave.core.scope import ENDED, Scope
from conclave.core.state.mount_index import index_mount, view_of_mount
from conclave.core.state.view import AREA_MOUNTS, AREA_UNFINISHED_MOUNTS, StateView
from conclave.sdk.engine import Engine, MountContext, Operation, Response
from conclave.sdk.engine.reports import USE_TIMES
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, RequestError
from conclave.sdk.listing import all_paths
from conclave.storage.errors import StorageError
from conclave.system.backup.recovery.loaded import NOT_LOADED, LoadedSnapshot
from conclave.system.backup.recovery.sources import Source, has_changed, is_copy

log = logging.getLogger(__name__)

MOUNTS: Final = "sys/mounts/"
STEP_BYTES: Final = 256 << 10
"""The size of a step, unless it has a single record."""
RECORD_BYTES: Final = 512
"""Added for each record and each directory above it, so that a step of small records takes a few milliseconds."""
UNFINISHED_MAX: Final = 4
"""Copies that wait for their next request; a further one replaces the oldest."""
RETRY_SECONDS: Final = 5.0
SET_BACK: Final = (
    "The mount is as it was in the snapshot, without its leases. Later changes, such as new key versions and revocations "
    "of certificates, are missing."
)


class _Record(NamedTuple):
    path: str
    value: bytes


_Piece: TypeAlias = list[_Record | Job]
_Key: TypeAlias = tuple[str, str, str, str]
"""The ids of the snapshot, of its mount and of the target's namespace, and the target's path."""


class _Copy(Struct):
    mount: Mount
    pieces: Iterator[_Piece]
    record_count: int = 0


class MountRecovery:
    """Recovers the mounts of one node, one request at a time."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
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
        key = snapshot.id, old.uuid, ctx.view.namespace.uuid, path
        async with self._lock:
            is_paused = False
            try:
                copy = self._copies.get(key)
                if copy is None:
                    copy = self._add(key, _Copy(_renewed(ctx, old, path), _pieces(source.view, old, engine)))
                    await ctx.atomically(partial(_begin, copy.mount))
                    snapshot.resources.callback(self._forget, key)
                for piece in copy.pieces:
                    await ctx.atomically(partial(_store, copy.mount, piece))
                    copy.record_count += len(piece)
                    if is_paused := not has_time():
                        ctx.warn("The mount is not recovered yet; repeat this request to continue.")
                        return Response({"records": copy.record_count, "status": "copying"}, status=HTTPStatus.ACCEPTED)
                return await ctx.conclude(partial(_enable, copy, engine))
            finally:
                if not is_paused:
                    self._forget(key)

    def _add(self, key: _Key, copy: _Copy) -> _Copy:
        if len(self._copies) >= UNFINISHED_MAX:
            self._forget(next(iter(self._copies)))
        self._copies[key] = copy
        return copy

    def _forget(self, key: _Key) -> None:
        if self._copies.pop(key, None) is not None:
            self._scope.spawn(self._clean_up(self._scope))

    async def _clean_up(self, scope: Scope) -> None:
        while scope.is_open:
            try:
                if await self._vault.commit(scope, self._delete_abandoned):
                    return
            except (ClusterError, RequestError, StorageError) as error:
                log.info("cannot delete unfinished mounts yet", extra={"reason": str(error)})
            await asyncio.sleep(RETRY_SECONDS)

    def _delete_abandoned(self, view: StateView) -> None:
        unfinished = view.area(AREA_UNFINISHED_MOUNTS)
        abandoned = set(unfinished.list()) - {each.mount.uuid for each in self._copies.values()}
        for mount_uuid in abandoned:
            unfinished.delete(mount_uuid)
            delete_later(view, mount_uuid)


# -- the source --


def _mount_path(ctx: RequestContext) -> str:
    path = normalize(ctx.request.path.removeprefix(MOUNTS), is_auth=False)
    if not path or not ctx.request.path.startswith(MOUNTS) or is_auth_path(path) or path in FIXED_PATHS:
        raise InvalidRequest(f'"{ctx.request.path}" is not the mount of a secrets engine that can be disabled')
    return path


async def _recoverable(ctx: RequestContext, source: Source) -> tuple[Mount, Engine]:
    """Return the mount in the snapshot, if the client may have it at the request's path."""
    path, namespace = _mount_path(source), source.view.namespace
    mount = MountTable(source.view.area(AREA_MOUNTS)).at(path)
    if mount is None:
        raise NotFound(f'the snapshot has no mount at "{path}"')
    _check_free(ctx.view, _mount_path(ctx))
    is_move = is_copy(ctx) or has_changed(mount, ctx.view)  # Other policies will apply to its secrets.
    if is_move and not all(_may_move(ctx, each) for each in {namespace.path + path, _current_path(ctx, mount)} - {""}):
        raise PermissionDenied("permission denied: recovering a mount to another path needs sys/remount")
    if namespace.seal_ids and namespace.seal_ids != ctx.view.namespace.seal_ids:
        raise InvalidRequest("a mount cannot move between namespaces with different keys")
    await ctx.view.load_engines([mount])
    engine = ctx.view.engines.require(mount.engine_key)
    if engine.calls_outside:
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


def _renewed(ctx: RequestContext, old: Mount, path: str) -> Mount:
    new = new_mount(path, old.type, ctx.random, ctx.now_ns)
    return structs.replace(
        old, path=path, uuid=new.uuid, accessor=new.accessor, created_ns=new.created_ns, is_recovered=True
    )


def _pieces(past: StateView, mount: Mount, engine: Engine) -> Iterator[_Piece]:
    piece: _Piece = []
    piece_bytes = 0
    for item, size_bytes in _contents(past, mount, engine):
        if piece_bytes and piece_bytes + size_bytes > STEP_BYTES:
            yield piece
            piece, piece_bytes = [], 0
        piece += [] if item is None else [item]
        piece_bytes += size_bytes
    yield piece


def _contents(past: StateView, mount: Mount, engine: Engine) -> Iterator[tuple[_Record | Job | None, int]]:
    """Yield the records and tasks of a mount with their sizes; None for what is left out, because that takes time, too."""
    storage, jobs = past.mount_storage(mount.uuid), past.root.area(AREA_JOBS)
    for path in all_paths(storage, ""):
        value = None if path.startswith((USE_TIMES, *engine.leased)) else storage.get(path)
        size_bytes = len(path.encode()) + len(value or b"") + RECORD_BYTES * (1 + path.count("/"))
        yield None if value is None else _Record(path, value), size_bytes
    for name in all_paths(jobs, mount.uuid):
        job = jobs.get(f"{mount.uuid}/{name}", Job)
        yield job if job and job.kind is JobKind.TASK else None, 4 * RECORD_BYTES


# -- the steps --


def _begin(mount: Mount, step: MountContext) -> None:
    view = core_context(step).view
    _check_free(view, mount.path)
    view.root.area(AREA_UNFINISHED_MOUNTS).put(mount.uuid, b"")


def _store(mount: Mount, piece: _Piece, step: MountContext) -> None:
    view = _unless_abandoned(mount, step)
    storage = view.mount_storage(mount.uuid)
    for item in piece:
        if isinstance(item, Job):
            Jobs(view).plan(structs.replace(item, mount_uuid=mount.uuid))
        else:
            storage.put(item.path, item.value)


def _enable(copy: _Copy, engine: Engine, step: MountContext) -> Response:
    mount, view = copy.mount, _unless_abandoned(copy.mount, step)
    _check_free(view, mount.path)
    view.root.area(AREA_UNFINISHED_MOUNTS).delete(mount.uuid)
    MountTable(view.area(AREA_MOUNTS)).put(mount)
    index_mount(view, mount)
    if engine.clock_task:  # as after a restore
        Jobs(view).plan(Job(JobKind.TASK, engine.clock_task, mount.uuid, view.now_ns))
    emit_mount(view, "mount/enable", mount)
    return Response({"records": copy.record_count, "status": "recovered"}, warnings=[SET_BACK])


def _unless_abandoned(mount: Mount, step: MountContext) -> StateView:
    view = core_context(step).view
    if not view.root.area(AREA_UNFINISHED_MOUNTS).exists(mount.uuid):
        raise InvalidRequest(NOT_LOADED)
    return view


def _check_free(view: StateView, path: str) -> None:
    check_path(path)
    child = view.namespaces.child(view.namespace, path.partition("/")[0])
    if other := f"{child.name}/" if child else view.router.in_the_way(path):
        raise InvalidRequest(f"path is already in use at {other}")
