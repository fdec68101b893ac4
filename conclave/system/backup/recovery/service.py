"""The handlers of all requests that name a loaded snapshot.

A *loaded* snapshot is a read-only copy of an earlier state, on the active node (`loaded.py`). A client can read a path in it,
or *recover* that path: copy it into the live state. The request's *source* is the context of its path in the snapshot
(`sources.py`), while `ctx` is that of the live state.

These handlers replace the engine's handler in the request's plan. So the leader authorizes and audits such a request like
any other, on the live state, and the snapshot's own tokens and policies are never read.

Source: Vault's page "Recover a secret".
"""

from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.core.context.plans import Plan
from conclave.core.context.request_context import RequestContext
from conclave.core.node.vault import Vault
from conclave.core.routing.mounts import is_auth_path
from conclave.core.scope import Scope
from conclave.formats.globs import matches_glob
from conclave.sdk.engine import Declaration, Engine, Operation, Request, Response
from conclave.sdk.engine.recovery import NOT_IN_SNAPSHOTS
from conclave.sdk.errors import InvalidRequest, permission_denied
from conclave.sdk.fields.bodies import convert_fields
from conclave.system.backup.recovery.loaded import LoadedSnapshots
from conclave.system.backup.recovery.mounts import METHODS, MOUNTS, MountRecovery
lazy from conclave.system.backup.recovery.records import recover_record, route_of
lazy from conclave.system.backup.recovery.rights import may_read
lazy from conclave.system.backup.recovery.sources import Source, find_source, live_target, read_at
lazy from conclave.system.backup.recovery.stored_secrets import recover_folder, recover_secret

WORK_SECONDS_MAX: Final = 25.0
"""How long one request works on a folder or a mount. Common clients give up after 30 seconds."""
_FILTERED_BY_POLICIES: Final = "sys/internal/ui/mounts"
"""Every valid token may read this path, because it shows only the mounts that the token's policies allow."""


class Continuation(Struct):
    """The query of a folder's recovery."""

    after: Annotated[int, Meta(ge=0, description="`next` of the previous response.")] = 0


class Recovery(Engine):
    """Reads and recovers from the loaded snapshots of one node. It is never mounted."""

    type = "recovery"

    def __init__(self, vault: Vault) -> None:
        self.loaded = LoadedSnapshots(vault)
        self._vault = vault
        self._mounts = MountRecovery(vault)

    def start(self, scope: Scope) -> None:
        """Keep loaded snapshots until the scope ends, and delete the mounts whose recovery was interrupted."""
        self.loaded.keep_within(scope)
        self._mounts.start(scope)

    def plan(self, plan: Plan, request: Request) -> Plan:
        """Return the plan with `read` or `recover` as its handler; this implements `Services.plan_for_snapshot`."""
        assert request.snapshot is not None, "the planner has checked that"
        handler = "recover" if request.operation is Operation.RECOVER else "read"
        # With `is_granted`, a token needs no rule for the path, but a `deny` still applies.
        is_granted = request.operation is Operation.READ and request.path == _FILTERED_BY_POLICIES
        # With `writes`, even a read goes to the leader, which alone has loaded snapshots. With `calls_outside`, a standby
        # waits for the leader's response until the request's deadline.
        declared = Declaration(
            "{snapshot}", request.operation, handler, writes=True, is_granted=is_granted, calls_outside=True
        )
        arguments = {"snapshot_id": request.snapshot.snapshot_id}
        return structs.replace(plan, engine=self, declaration=declared, arguments=arguments, rejection=None)

    async def read(self, ctx: RequestContext, snapshot_id: str) -> Response:
        """Run the engine's own handler of a read or list on a snapshot."""
        with self.loaded.using(snapshot_id) as (_, past):
            source = await find_source(ctx, past)
            # The client must be allowed to read the path both as it is today, and as it was in the snapshot.
            decisions = (may_read(each, ctx.request.operation, ctx.request.query) for each in (ctx, source))
            if ctx.request.path != _FILTERED_BY_POLICIES and not all(decisions):
                raise permission_denied()
            return await _read(source)

    async def recover(self, ctx: RequestContext, snapshot_id: str) -> Response:
        """Recover a secret, a folder, a policy, a role or a mount."""
        path = ctx.request.path
        now = self._vault.store.monotonic_seconds
        until = now() + min(WORK_SECONDS_MAX, ctx.request.seconds_max / 2)

        def has_time() -> bool:
            return now() < until

        with self.loaded.using(snapshot_id) as (snapshot, past):
            if ctx.location.mount is None:
                table = METHODS if is_auth_path(path) else MOUNTS
                raise InvalidRequest(f'nothing is mounted for "{path}"; enable a mount, or recover {table}PATH')
            await ctx.view.load_engines([ctx.location.mount])
            # `past` is the snapshot's state. The source has the request's own path, unless the client has named another one.
            source = await find_source(ctx, past)
            # The path tells what is recovered: a mount or an auth method, one record or secret, or with a slash, a folder.
            if path.startswith((MOUNTS, METHODS)):
                return await self._mounts.recover(ctx, source, snapshot, has_time)
            if path.endswith("/") != source.request.path.endswith("/"):
                raise InvalidRequest("either both paths are folders and end in a slash, or neither")
            if not path.endswith("/"):
                if route := route_of(live_target(ctx)):  # a record in `Engine.recoverable`, such as a policy or a role
                    return await recover_record(self._vault, ctx, source, route)
                # `recover_secret` returns the request's last step, and `conclude` runs it now, while the snapshot is in use.
                return await ctx.conclude(recover_secret(ctx, source))
            after = convert_fields(Continuation, ctx.request.query).after
            return await recover_folder(ctx, source, self._vault.execution, after, has_time)


async def _read(source: Source) -> Response:
    engine = source.engine
    request = source.request
    path = source.location.relative_path
    match = engine.match(path.rstrip("/") if request.operation.is_listing else path, request.operation)
    if match is None or not _only_shows_records(engine, match.declaration):
        raise InvalidRequest(NOT_IN_SNAPSHOTS)
    read = read_at(source, request.operation, request.query)
    response = await read.response()
    source.warnings.extend(read.warnings)
    return response


def _only_shows_records(engine: Engine, declared: Declaration) -> bool:
    """Tell whether a read or list may run on a snapshot."""
    if declared.writes or declared.calls_outside:
        return False
    # The engine must allow the route: it shows a record that can be recovered, or its pattern is in `snapshot_reads`.
    if any(each.is_shown_by(declared) for each in engine.recoverable):
        return True
    return any(matches_glob(each, declared.pattern) for each in engine.snapshot_reads)
