"""sys/storage/raft/snapshot: saving the whole state to a file, and restoring it.

The bodies are streams of any length: `api/app.py` passes an upload to the handler, and sends a download piece by piece.
`system/backup/snapshots.py` does the work; this module applies permissions, audit records and rejections, as for any
other operation.

* Every node can save its own state, once that includes every acknowledged write.
* Only the leader restores. Other nodes forward the upload to it, piece by piece. They do not redirect, because clients that
  stream their body mistake a redirect for success (observed with `bao`).
* `snapshot-force` also accepts a state with other keys, if the node is the only member, or the automatic seal of each member
  opens it. The nodes are sealed before the response is sent; afterwards, the seal of the restored state unseals them.
* A restore responds with an empty 204, which programs test for. With `?report=true`, it lists the changes that it has
  undone, its *setbacks*. Scripts expect a silent command, so only `?differences=true` adds the warnings about changed secrets
  and records.
* The dry run has a path of its own, because a server that ignored a parameter would restore.
* A node that is not initialised takes a snapshot at both paths without a token, as it takes `sys/init`.

A cluster that has started on old disks has a *loss*: an archive has writes that its state lacks. It is then *stopped*, and
serves no secrets or logins, or after `raft recover` only its jobs in external systems wait (`core/state/loss.py`). A restore
can end that; if it does not, its report says so.

Source: Vault's API page "sys/storage/raft"; recorded from a real server, which rejects invalid files with 500 instead of 400.
"""

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.core.context.request_context import core_context
from conclave.core.node.forwarding import NO_LEADER
from conclave.core.node.vault import Vault
from conclave.core.standing import State
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Context, Request, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, RequestError, Unavailable
from conclave.sdk.fields.bodies import convert_fields
from conclave.system.backup.archiving.service import Archives
from conclave.system.backup.snapshots import Snapshots
from conclave.system.lifecycle.node import Lifecycle
lazy from conclave.storage.archive.origin import origin_of

NO_UPLOAD: Final = "the request's body must be a snapshot"
LOST_SINCE: Final = (
    "This is the state of {date}. Later revocations and rotations are lost, and accounts that were created later have no "
    "lease. Repeat each later change of key shares, `operator rotate -all` and `operator rotate -revoke-batch-tokens`. "
    "If the original cluster still runs, set pause_jobs before this node is unsealed."
)
SEAL_OF: Final = "Unsealing needs the key shares or the seal that {} had at that time."
STILL_STOPPED: Final = (
    "After this restore, the cluster still serves no secrets or logins, because an archive has writes that it lacks. "
    "Restore that archive's newest state, or go on with this one: run `conclave operator take-over`."
)
STILL_WAITING: Final = "After this restore, expiry in external systems still waits: run `conclave operator take-over`."
LEFT_OUT: Final = "Damaged records left out: {}. Each may be a secret, a token or a mount, so test the restored file."
NOT_WRAPPED: Final = "the report of a restore cannot be wrapped; it contains no secrets"


class SaveParameters(Struct):
    """How to save a snapshot."""

    salvage: Annotated[bool, Meta(description="Leave out damaged records instead of failing; their data is lost.")] = (
        False
    )


class RestoreQuery(Struct):
    """The parameters of a restore, whose body is the file."""

    report: bool = False
    differences: bool = False  # also as warnings; a dry run always has them
    force: bool = False  # only for a dry run


@dataclass
class SnapshotOperations:
    """The part of `sys/` about snapshot files."""

    lifecycle: Lifecycle
    snapshots: Snapshots
    archives: Archives
    unlisted = ("storage/raft/snapshot",)  # The generated pages of the web interface do not offer these paths.

    # The options of the routes below:
    #
    #   is_local             the addressed node runs the handler, which itself passes an upload on to the leader
    #   before_init          names the handler for a node that is not initialised
    #   ON_UNCHECKED_STATE   it also works while the state is being checked, or is corrupt
    #   BY_REDIRECT          on an external store, a node without a connection to the leader redirects the client after all
    #   REJECTING_HEADER     a request whose header names a namespace is rejected

    @operation(
        "storage/raft/snapshot",
        read=SaveParameters,
        is_local=True,
        works=Works.ON_UNCHECKED_STATE | Works.BY_REDIRECT | Works.REJECTING_HEADER,
    )
    async def save_snapshot(self, ctx: Context, body: SaveParameters) -> Response:
        """Save the whole state, encrypted, to a file."""
        del ctx
        file = await self.snapshots.download(is_salvage=body.salvage)
        count = file.salvage.left_out_count if file.salvage else 0
        return Response(download=file, warnings=[LEFT_OUT.format(count)] if count else [])

    @operation(
        "storage/raft/snapshot",
        update=True,
        is_local=True,
        before_init="initialize_from_snapshot",
        works=Works.ON_UNCHECKED_STATE | Works.BY_REDIRECT | Works.REJECTING_HEADER,
    )
    async def restore_snapshot(self, ctx: Context) -> Response:
        """Restore the whole state from a snapshot of this cluster; `?report=true` lists the changes that this undoes."""
        return await self._restore(ctx, is_forced=False)

    @operation(
        "storage/raft/snapshot-force",
        update=True,
        is_local=True,
        before_init="initialize_from_snapshot",
        works=Works.ON_UNCHECKED_STATE | Works.BY_REDIRECT | Works.REJECTING_HEADER,
    )
    async def force_snapshot(self, ctx: Context) -> Response:
        """Restore the whole state from a file, even of a cluster with other keys."""
        return await self._restore(ctx, is_forced=True)

    @operation(
        "storage/raft/snapshot-dry-run",
        update=True,
        is_local=True,
        sudo=True,
        works=Works.ON_UNCHECKED_STATE | Works.BY_REDIRECT | Works.REJECTING_HEADER,
    )
    async def try_snapshot(self, ctx: Context) -> Response:
        """List the changes that restoring a snapshot would undo; `?force=true` accepts one of a cluster with other keys."""
        return await self._restore(ctx, is_forced=_query(ctx).force, is_dry=True)

    async def initialize_from_snapshot(self, ctx: Context) -> Response:
        """Found a cluster with the state of a file."""
        if ctx.request.upload is None:
            raise InvalidRequest(NO_UPLOAD)
        is_reported = _query(ctx).report
        replayed = await self.snapshots.found(ctx.request.upload, self.lifecycle)
        warnings = [LOST_SINCE.format(date=rfc3339(replayed.date_ns)), SEAL_OF.format(origin_of(replayed.meta))]
        return Response(warnings=warnings) if is_reported else Response()

    async def _restore(self, ctx: Context, *, is_forced: bool, is_dry: bool = False) -> Response:
        query = _query(ctx)
        has_differences = is_dry or query.differences
        is_reported = has_differences or query.report
        if is_reported and ctx.request.wrap_ttl_seconds:  # Wrapping could fail after the restore has succeeded.
            raise InvalidRequest(NOT_WRAPPED)

        async def permit(time_ns: int) -> None:
            """Reject a restore that the lost writes would forbid. `time_ns` is the cluster's time of the uploaded state.

            The lost writes may have revoked the client's token. An uploaded state that includes them needs no further check.
            Any other state could revive a token, whose holder could then discard the lost writes with `operator take-over`.
            So the client must have the right to this request after the lost writes, too.
            """
            loss = self.lifecycle.vault.role_gate.loss
            # `lacks` names the archives with lost writes, and is empty without a loss. `ends_at` is true if the uploaded
            # state is the very end of one of them.
            if not loss.ends_at(time_ns):
                for name in loss.lacks:
                    await self.archives.require_lasting_rights(core_context(ctx), name)

        async def restore(upload: AsyncIterator[bytes]) -> Response:
            vault = self.lifecycle.vault
            loss = vault.role_gate.loss  # as it is before the restore
            setbacks = await self.snapshots.restore(
                upload, is_forced=is_forced, is_dry=is_dry, token=ctx.request.token, permit=permit
            )
            warnings = setbacks.warnings(has_differences=has_differences)
            # `loss.state` is None without a loss, STOPPED for a stopped cluster, and RECOVERED if only its jobs wait.
            if loss.state and not is_dry and not vault.is_sealed:
                _, restored_time_ns = vault.store.last_swap
                restored_archives = loss.restored_by(restored_time_ns)
                remaining_loss = loss.without(*restored_archives) if restored_archives else loss
                if remaining_loss.state is State.STOPPED:
                    warnings = [*warnings, STILL_STOPPED]
                elif remaining_loss.state:
                    warnings = [*warnings, STILL_WAITING]
            return Response(setbacks.describe(), warnings=warnings) if is_reported else Response()

        return await upload_to_leader(self.lifecycle.vault, ctx.request, restore)


def _query(ctx: Context) -> RestoreQuery:
    return convert_fields(RestoreQuery, ctx.request.query)


async def upload_to_leader(
    vault: Vault, request: Request, receive: Callable[[AsyncIterator[bytes]], Awaitable[Response]]
) -> Response:
    """Pass a request's streamed body to a function if this node leads, and else forward the request."""
    if request.upload is None:
        raise InvalidRequest(NO_UPLOAD)
    if vault.leads:
        return await receive(request.upload)
    if request.forwarded_by:
        raise Unavailable(NO_LEADER)  # the client has to find the leader again
    if request.is_forwarding_rejected:
        raise vault.writes.redirect(request)
    outcome = await vault.uploads.send(request)
    if isinstance(outcome, RequestError):
        raise outcome
    return outcome
