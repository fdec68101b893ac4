"""sys/storage/raft/snapshot-load and snapshot-auto/snapshot-load: snapshots to read and recover from.

Only the active node has them (`system/backup/recovery/`), so it also serves the reads here.
Source: Vault's API page "sys/storage/raft/snapshot-load".
"""

from collections.abc import AsyncIterator
from functools import partial
from typing import IO

from conclave.sdk.engine import Context, Engine, Feature, Response, operation
from conclave.sdk.errors import NotFound
from conclave.sdk.listing import Page, list_details
from conclave.system.backup.opening import StateCopy, open_copy, receive
from conclave.system.backup.recovery.loaded import NOT_LOADED
from conclave.system.backup.recovery.service import Recovery
from conclave.system.backup.snapshots import Snapshots
from conclave.system.lifecycle import Lifecycle
from conclave.system.routes.snapshots import upload_to_leader


class LoadedSnapshotOperations(Engine):
    """The part of `sys/` about loaded snapshots; mixed into `System`."""

    type = "system-loaded-snapshots"
    lifecycle: Lifecycle
    recovery: Recovery
    snapshots: Snapshots

    @operation("storage/raft/snapshot-load", update=True, sudo=True, is_local=True)
    async def load_snapshot(self, ctx: Context) -> Response:
        """Load a snapshot file of this cluster beside the live state."""
        ctx.require(Feature.LOADED_SNAPSHOTS)
        vault, loaded = self.lifecycle.vault, self.recovery.loaded

        async def load(upload: AsyncIterator[bytes]) -> Response:
            with loaded.adding() as snapshot:
                file = await receive(vault, upload, self.snapshots.spool_directory)
                snapshot.resources.callback(vault.store.in_thread_later, file.close)  # in case it is never opened
                loaded.start(snapshot, partial(self._copy_of, file))
            return Response(snapshot.describe(ctx.to_wall))

        return await upload_to_leader(vault, ctx.request, load)

    @operation("storage/raft/snapshot-load", list=Page, sudo=True, writes=True)
    def list_loaded_snapshots(self, ctx: Context, body: Page) -> Response:
        """List the loaded snapshots."""
        return list_details({each.id: each.describe(ctx.to_wall) for each in self.recovery.loaded.all().values()}, body)

    @operation("storage/raft/snapshot-load/{snapshot_id}", read=True, sudo=True, writes=True)
    def read_loaded_snapshot(self, ctx: Context, snapshot_id: str) -> Response:
        """Show the status of a loaded snapshot: `loading`, `ready` or `error`."""
        snapshot = self.recovery.loaded.all().get(snapshot_id)
        if snapshot is None:
            raise NotFound(NOT_LOADED)
        return Response(snapshot.describe(ctx.to_wall))

    @operation("storage/raft/snapshot-load/{snapshot_id}", delete=True, sudo=True)
    def unload_snapshot(self, ctx: Context, snapshot_id: str) -> Response:
        """Unload a snapshot, or stop loading it."""
        del ctx
        self.recovery.loaded.unload(snapshot_id)
        return Response()

    async def _copy_of(self, file: IO[bytes]) -> StateCopy:
        try:
            return await open_copy(self.lifecycle.vault, file, self.snapshots.spool_directory)
        finally:
            self.lifecycle.vault.store.in_thread_later(file.close)
