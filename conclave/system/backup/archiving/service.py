"""The archives of one node, for the routes and the server. The other modules are imported only once an archive exists.

An *archive* is a continuous backup of the log, in a bucket or a directory. This module watches the settings in the state, and
creates the `Archiver`, which does the work.

An archive also shows whether this cluster is still the newest one (`core/standing.py`). It may have a *claim*, by which a
promoted cluster has taken it over. Or it may have *lost writes*, which this cluster lacks because it has started from old
disks. The cluster is then *stopped*, until an operator decides about those writes.
"""

import asyncio
import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from msgspec import structs

from conclave.cluster.replica import ArchiveStatus
from conclave.core.context.request_context import RequestContext
from conclave.core.local_node import LocalNode
from conclave.core.node.vault import Vault
from conclave.core.scope import Scope
from conclave.core.standing import State
from conclave.core.state.local_records import ARCHIVES_KEY
from conclave.core.state.role import ROLE_KEY
from conclave.core.state.view import StateView
from conclave.core.tokens.operation_tokens import OPERATION_TOKEN
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.errors import ObjectStoreError, StorageError
from conclave.storage.state.overlay import PREFIX_BYTES
from conclave.system.backup.archive_settings import PAIRINGS_KEY, read_archives
from conclave.system.backup.snapshots import Snapshots
lazy from conclave.storage.archive.catalog import Archive
lazy from conclave.system.backup.archiving.archiver import Archiver
lazy from conclave.system.backup.archiving.locations import open_archive
lazy from conclave.system.backup.archiving.lost_rights import check_rights

UNKNOWN_NAME: Final = "there is no snapshot-auto configuration with this name"
TRIAL_PREFIX: Final = b"archive trial 1:"
"""Starts the message that asks a member to try the place of an archive."""
CHECK_SECONDS_MAX: Final = 20.0
NEEDS_SHARES: Final = (
    "this token cannot be checked against the lost writes, which may have revoked it: {}. "
    "Use a token from `conclave operator generate-root -dr-token`"
)
_FOLLOWED_KEYS: Final = (ARCHIVES_KEY, ROLE_KEY, PAIRINGS_KEY, KEYRING_KEY)


class Archives:
    """Follows the settings in a node's state.

    Attributes:
        allowed_paths: for local archives, from this node's configuration.
        archiver: None until the state has had an archive.
    """

    def __init__(self, vault: Vault, snapshots: Snapshots, allowed_paths: Sequence[Path] = ()) -> None:
        self.allowed_paths = allowed_paths
        self.archiver: Archiver | None = None
        self._vault = vault
        self._snapshots = snapshots

    def follow_settings(self, scope: Scope) -> None:
        """React to each change of the settings, until `scope` ends with the node's present state.

        This begins before the log is replayed, because the archiver buffers the applied entries, and this node needs them if
        it becomes the leader.
        """
        overlay = self._vault.store.overlay

        def on_change(_: object, key: bytes) -> None:
            if key in _FOLLOWED_KEYS:  # Other keys can have the same prefix.
                self._follow()

        def on_state_dropped() -> None:
            if self.archiver is not None:
                self.archiver.state_dropped()

        for prefix in {key[:PREFIX_BYTES] for key in _FOLLOWED_KEYS}:
            scope.defer(overlay.subscribe(prefix, on_change))
        scope.defer(on_state_dropped)
        self._follow()

    def write(self, scope: Scope) -> None:
        """Run a writer for each archive, on the active node."""
        # `_follow` reads the node's level. So it starts the writers now, and stops them when the level ends.
        scope.defer(self._follow)
        self._follow()

    def _follow(self) -> None:
        """Start or stop what the state and the node's level ask for."""
        try:
            has_archives = self._vault.store.overlay.get(ARCHIVES_KEY, uncommitted=False) is not None
        except StorageError as error:
            self._vault.failure(error)
            has_archives = False
        if has_archives and self.archiver is None:
            self.archiver = Archiver(self._vault, self._snapshots, self.allowed_paths)
        if self.archiver is not None:
            self.archiver.follow(has_archives=has_archives)

    async def check_for_claim(self) -> None:
        """Return when a primary has found no claim of another cluster, or has proposed its demotion."""
        if self.archiver is None:
            return
        self.archiver.look_again()
        # The demoter is the task that looks for a claim (`demotion.py`). It can be replaced during the wait.
        while True:
            demoter = self.archiver.demoter
            if demoter is None or demoter.has_looked.is_set():
                return
            await demoter.has_looked.wait()

    async def flush(self) -> None:
        """On the active node, wait briefly until the archives reach the present. It never fails."""
        if self.archiver is not None:
            await self.archiver.flush()

    async def stop(self) -> None:
        """Wait for the last uploads, after the core has stopped."""
        if self.archiver is not None:
            await self.archiver.await_last_uploads()

    async def open(self, view: StateView, name: str) -> Archive:
        """Return an archive for reading, or raise `InvalidRequest`."""
        settings = read_archives(view).get(name)
        if settings is None:
            raise InvalidRequest(UNKNOWN_NAME)
        try:
            return await open_archive(settings, self.allowed_paths)
        except ObjectStoreError as error:
            raise InvalidRequest(str(error)) from error

    async def require_lasting_rights(self, ctx: RequestContext, name: str) -> None:
        """Reject a request that would let a stopped cluster continue, unless it is still permitted after the lost writes.

        The request was authorized on the old state, but the lost writes in the archive `name` may have revoked its token
        (`lost_rights.py`). A DR operation token needs no such check.
        """
        vault = self._vault
        writer = self.archiver.writers.get(name) if self.archiver else None
        # A writer's `lack` says which segments of its archive have lost writes; it is None if it has found none.
        if writer is None or writer.lack is None or ctx.token_record is OPERATION_TOKEN:
            return
        lack = writer.lack
        # Only lost writes that stop the cluster need the check. Those that `raft recover` has lost do not stop it. So this
        # asks which state the cluster would have with the lost writes of this archive alone (`core/state/loss.py`).
        loss_in_this_archive = structs.replace(vault.role_gate.loss, lacks={name: lack})
        if loss_in_this_archive.state is State.STOPPED:
            # 0 means that the time of the cluster's last write is unknown, because it served requests before it stopped.
            if not vault.role_gate.loss.served_until_ns:
                raise InvalidRequest(NEEDS_SHARES.format("the cluster has served on its old state"))
            try:
                async with asyncio.timeout(CHECK_SECONDS_MAX):
                    await check_rights(vault, ctx, await self.open(vault.reading(), name), lack)
            except (InvalidRequest, StorageError, TimeoutError) as error:
                raise InvalidRequest(NEEDS_SHARES.format(str(error) or "reading them takes too long")) from error

    @contextlib.contextmanager
    def reading(self, name: str) -> Iterator[None]:
        """Keep the retention from deleting old files of an archive during a download."""
        readers = self.archiver.readers if self.archiver else []
        readers.append(name)
        try:
            yield
        finally:
            readers.remove(name)


def summaries(node: LocalNode, view: StateView) -> list[ArchiveStatus]:
    """Describe the archives as the leader has announced them."""
    leaders = (peer for peer in node.membership.peers() if peer.is_leader)
    announced = {each.name: each for peer in leaders for each in peer.snapshots.archives}
    return [announced.get(name, ArchiveStatus(name)) for name in sorted(read_archives(view))]
