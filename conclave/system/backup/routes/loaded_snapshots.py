"""sys/storage/raft/snapshot-load and snapshot-auto/snapshot-load: snapshots to read and recover from.

A *loaded* snapshot is an older state that is opened beside the live one. It comes from an uploaded file, or from an
*archive*, a continuous backup that consists of *base* snapshots and the writes after each. A request only starts the
loading, and the client then reads the snapshot's status.

Only the active node has the loaded snapshots (`system/backup/recovery/`). So the reads here are declared with `writes=True`,
which sends them to that node.

Source: Vault's API page "sys/storage/raft/snapshot-load".
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import aclosing, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import IO, Annotated

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.node.vault import Vault
from conclave.formats.timestamps import parse_rfc3339
from conclave.sdk.engine import Context, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound, Unavailable
from conclave.sdk.listing import Page, list_details
from conclave.storage.errors import ObjectStoreError, StorageError
from conclave.system.backup.archiving.service import Archives
from conclave.system.backup.recovery.loaded import NOT_LOADED
from conclave.system.backup.recovery.service import Recovery
from conclave.system.backup.routes.snapshots import upload_to_leader
from conclave.system.backup.snapshots import Snapshots
lazy from conclave.storage.archive.bundle import fetch_or_advise
lazy from conclave.storage.archive.catalog import Archive
lazy from conclave.system.backup.opening import StateCopy, open_copy, receive

type _Download = Callable[[], AsyncGenerator[bytes]]


class ArchivedState(Struct):
    """A state in an archive; the newest by default."""

    time: Annotated[str | None, Meta(description="The time of the state, in RFC 3339; the newest by default.")] = None
    url: Annotated[
        str | None, Meta(description="Instead of `time`: a base snapshot of this archive, such as `last_snapshot_url`.")
    ] = None


@dataclass
class LoadedSnapshotOperations:
    """The part of `sys/` about loaded snapshots."""

    archives: Archives
    vault: Vault
    recovery: Recovery
    snapshots: Snapshots
    # The generated pages of the web interface do not offer the paths that start like this.
    unlisted = ("storage/raft/snapshot",)

    # With `is_local`, the core does not forward this request. `upload_to_leader` does: it runs `load` on the leader, and
    # passes the upload on from any other node. With `BY_REDIRECT`, a node on an external store redirects the client if it
    # has no connection to the leader.
    #
    # `REJECTING_HEADER`, on all routes here, rejects a request whose header names a namespace.
    @operation(
        "storage/raft/snapshot-load",
        update=True,
        sudo=True,
        is_local=True,
        works=Works.BY_REDIRECT | Works.REJECTING_HEADER,
    )
    async def load_snapshot(self, ctx: Context) -> Response:
        """Load a snapshot file of this cluster, to read or recover data from it. The live data stays."""
        vault = self.vault
        loaded = self.recovery.loaded

        async def load(upload: AsyncIterator[bytes]) -> Response:
            # `adding` reserves one of the few places for loaded snapshots, and frees it if the block raises. `start` then
            # opens the file in the background.
            with loaded.adding() as snapshot:
                file = await receive(vault, upload, self.snapshots.spool_directory)
                snapshot.resources.callback(vault.store.in_thread_later, file.close)  # in case it is never opened
                loaded.start(snapshot, partial(self._copy_of, file))
            return Response(snapshot.describe(ctx.to_wall))

        return await upload_to_leader(vault, ctx.request, load)

    @operation(
        "storage/raft/snapshot-auto/snapshot-load/{name}",
        update=ArchivedState,
        sudo=True,
        calls_outside=True,
        works=Works.REJECTING_HEADER,
    )
    async def load_archived_snapshot(self, ctx: RequestContext, name: str, body: ArchivedState) -> Response:
        """Load an earlier state from an archive, to read or recover data from it. The live data stays."""
        with self.recovery.loaded.adding() as snapshot, _archive_errors():
            download = await self._find(await self.archives.open(ctx.view, name), body)
            self.recovery.loaded.start(snapshot, partial(self._download, name, download))
        return Response(snapshot.describe(ctx.to_wall))

    @operation("storage/raft/snapshot-load", list=Page, sudo=True, writes=True, works=Works.REJECTING_HEADER)
    def list_loaded_snapshots(self, ctx: Context, body: Page) -> Response:
        """List the loaded snapshots."""
        return list_details({each.id: each.describe(ctx.to_wall) for each in self.recovery.loaded.all().values()}, body)

    @operation(
        "storage/raft/snapshot-load/{snapshot_id}", read=True, sudo=True, writes=True, works=Works.REJECTING_HEADER
    )
    def read_loaded_snapshot(self, ctx: Context, snapshot_id: str) -> Response:
        """Show the status of a loaded snapshot: `loading`, `ready` or `error`."""
        snapshot = self.recovery.loaded.all().get(snapshot_id)
        if snapshot is None:
            raise NotFound(NOT_LOADED)
        return Response(snapshot.describe(ctx.to_wall))

    @operation("storage/raft/snapshot-load/{snapshot_id}", delete=True, sudo=True, works=Works.REJECTING_HEADER)
    def unload_snapshot(self, ctx: Context, snapshot_id: str) -> Response:
        """Unload a snapshot, or stop loading it."""
        del ctx
        self.recovery.loaded.unload(snapshot_id)
        return Response()

    async def _find(self, archive: Archive, wanted: ArchivedState) -> _Download:
        """Return the function that downloads the wanted state of an archive as a stream."""
        if wanted.url is not None and wanted.time is not None:
            raise InvalidRequest("give either url or time")
        if wanted.url is not None:
            # The client's URL is never fetched. It only selects one of the archive's bases, so it cannot lead anywhere else.
            base = next((each for each in await archive.bases() if archive.store.url(each) == wanted.url), None)
            if base is None:
                raise InvalidRequest("url is not that of a base snapshot in this archive")
            return partial(archive.store.stream, base)
        try:
            date_ns = None if wanted.time is None else parse_rfc3339(wanted.time)
        except ValueError as error:
            raise InvalidRequest(f"invalid time: {error}") from None
        await self.archives.flush()  # so that the archive has the latest writes
        return partial(fetch_or_advise, archive, await archive.find(date_ns))

    async def _download(self, name: str, download: _Download) -> StateCopy:
        with self.archives.reading(name), _archive_errors():  # `reading` postpones the deletion of old objects.
            async with aclosing(download()) as pieces:
                file = await receive(self.vault, pieces, self.snapshots.spool_directory)
        return await self._copy_of(file)

    async def _copy_of(self, file: IO[bytes]) -> StateCopy:
        try:
            return await open_copy(self.vault, file, self.snapshots.spool_directory)
        finally:
            self.vault.store.in_thread_later(file.close)


@contextmanager
def _archive_errors() -> Iterator[None]:
    """Translate the errors of an archive, which say nothing about this node's own storage."""
    try:
        yield
    except ObjectStoreError as error:
        raise Unavailable(str(error)) from None
    except StorageError as error:
        raise InvalidRequest(str(error)) from None
