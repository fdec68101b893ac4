"""Loaded snapshots: read-only copies of earlier states, on the active node.

Clients can read from a loaded snapshot, and recover records from it. Loaded snapshots are not replicated. A seal, a restore
or the loss of leadership drops them all.
"""

import asyncio
import logging
import uuid
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final, override

from conclave.core.node.vault import Vault
from conclave.core.scope import ENDED, Scope
from conclave.core.state.view import AREA_UNSEALED, StateView, area_id
from conclave.formats.durations import NANOSECONDS
from conclave.formats.timestamps import rfc3339
from conclave.sdk.errors import InvalidRequest
from conclave.storage.errors import Corrupt
from conclave.storage.follower import Follower
from conclave.storage.state.transaction import Transaction
lazy from conclave.system.backup.opening import StateCopy

log = logging.getLogger(__name__)

LOADED_MAX: Final = 4
"""Each takes as much disk space as the state."""
LIFETIME_SECONDS: Final = 72 * 3600
"""As in Vault."""
NOT_LOADED: Final = "no snapshot with this id is loaded; a seal, a restore or a change of the active node unloads all"


class LoadedSnapshot:
    """A snapshot that is loading, ready, or has failed.

    Attributes:
        view: its root namespace, at its own time; None unless it is ready.
        resources: closed when it is unloaded.
    """

    def __init__(self, now_ns: int) -> None:
        self.id = str(uuid.uuid4())
        self.created_ns = now_ns
        self.expires_ns = now_ns + LIFETIME_SECONDS * NANOSECONDS
        self.view: StateView | None = None
        self.error = ""
        self.resources = ExitStack()

    def describe(self, to_wall: Callable[[int], int]) -> dict[str, Any]:
        """Return its status for the API."""
        if self.view:
            status = "ready"
        elif self.error:
            status = "error"
        else:
            status = "loading"
        return {
            "created_at": rfc3339(to_wall(self.created_ns)),
            "error": self.error,
            "expires_at": rfc3339(to_wall(self.expires_ns)),
            "snapshot_id": self.id,
            "status": status,
            "time": rfc3339(self.view.wall_ns) if self.view else "",
        }


class LoadedSnapshots:
    """The loaded snapshots of one node."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._loaded: dict[str, LoadedSnapshot] = {}
        self._scope = ENDED  # Nothing can be loaded before `keep_within`.

    def keep_within(self, scope: Scope) -> None:
        """Allow loading, and unload everything when the scope ends."""
        self._scope = scope
        scope.defer(self._unload_all)

    def all(self) -> dict[str, LoadedSnapshot]:
        """Unload the expired snapshots, and return the others by id, the oldest first."""
        for each in list(self._loaded.values()):
            if each.expires_ns <= self._vault.store.now_ns():
                self.unload(each.id)
        return self._loaded

    @contextmanager
    def adding(self) -> Iterator[LoadedSnapshot]:
        """Reserve the place of a new snapshot, for a block that ends with `start`. If the block raises, the place is freed.

        If all places are taken, a snapshot that has failed to load is dropped to make room.

        Raises:
            InvalidRequest: too many are loaded.
        """
        if len(self.all()) >= LOADED_MAX:
            failed = next((each for each in self._loaded.values() if each.error), None)
            if failed is None:
                raise InvalidRequest(f"{LOADED_MAX} snapshots are loaded already; unload one first")
            self.unload(failed.id)
        snapshot = LoadedSnapshot(self._vault.store.now_ns())
        self._loaded[snapshot.id] = snapshot
        try:
            yield snapshot
        except BaseException:
            self._loaded.pop(snapshot.id, None)
            snapshot.resources.close()
            raise

    def start(self, snapshot: LoadedSnapshot, load: Callable[[], Awaitable[StateCopy]]) -> None:
        """Load a snapshot in the background, and keep it until it expires."""
        if snapshot.id not in self._loaded or not self._scope.is_open:
            raise InvalidRequest(NOT_LOADED)
        task = self._scope.spawn(self._keep(snapshot, load))
        snapshot.resources.callback(task.cancel)

    async def _keep(self, snapshot: LoadedSnapshot, load: Callable[[], Awaitable[StateCopy]]) -> None:
        try:
            self._open(snapshot, await load())
            log.info("loaded a snapshot", extra={"snapshot_id": snapshot.id})
        except Exception as error:  # noqa: BLE001  # the edge of a task: the status has the reason
            snapshot.error = ", ".join(self._vault.runner.error_of(error, "").messages)
            log.warning("cannot load a snapshot", extra={"snapshot_id": snapshot.id, "reason": snapshot.error})
        await asyncio.sleep((snapshot.expires_ns - self._vault.store.now_ns()) / NANOSECONDS)
        self.unload(snapshot.id)

    def _open(self, snapshot: LoadedSnapshot, copy: StateCopy) -> None:
        snapshot.resources.callback(copy.close)
        view = copy.view()
        records = _ReadOnly(copy.scratch)
        snapshot.resources.callback(records.close)
        view.transaction = records
        view.now_ns = copy.time_ns
        # The copy has its own caches of decrypted values, which must not outlast the sealing of a namespace. The live state
        # lists the unsealed namespaces in `AREA_UNSEALED`, so any change there empties these caches.
        unsealed = area_id(self._vault.reading().barrier, AREA_UNSEALED)
        unsubscribe = self._vault.store.overlay.subscribe(unsealed, lambda *_: view.barrier.forget_plaintext())
        snapshot.resources.callback(unsubscribe)
        snapshot.view = view

    @contextmanager
    def using(self, snapshot_id: str) -> Iterator[tuple[LoadedSnapshot, StateView]]:
        """Return a snapshot that is ready and its view, for a block that may wait.

        Raises:
            InvalidRequest: it is not ready, or the block has read it after it was unloaded.
        """
        snapshot = self.all().get(snapshot_id)
        if snapshot is None:
            raise InvalidRequest(NOT_LOADED)
        if snapshot.error:
            raise InvalidRequest(f"the snapshot could not be loaded: {snapshot.error}")
        if snapshot.view is None:
            raise InvalidRequest("the snapshot is still loading")
        try:
            yield snapshot, snapshot.view
        except Corrupt as error:  # If this error passed, the node would conclude that its own state is corrupt.
            raise InvalidRequest(f"the snapshot cannot be read: {error}") from None

    def unload(self, snapshot_id: str) -> None:
        """Drop a snapshot, if it is loaded."""
        if snapshot := self._loaded.pop(snapshot_id, None):
            snapshot.resources.close()

    def _unload_all(self) -> None:
        for snapshot_id in list(self._loaded):
            self.unload(snapshot_id)


class _ReadOnly(Transaction):
    """The records of a copy. After `close`, reads raise `InvalidRequest`, because a request may still have the view.

    `followers` holds the caches of directories' keys (`storage/follower.py`). The records never change, so these stay valid,
    and the names of large directories are sorted once, and in steps.
    """

    __slots__ = ("_followers", "_records")
    has_read_set = False

    def __init__(self, records: Transaction) -> None:
        self.is_writable = False
        self._records: Transaction | None = records
        self._followers: dict[bytes, Follower] = {}

    def _open_records(self) -> Transaction:
        if self._records is None:
            raise InvalidRequest(NOT_LOADED)
        return self._records

    @override
    def get(self, key: bytes) -> bytes | None:
        return self._open_records().get(key)

    @override
    def keys(self, prefix: bytes, start: bytes = b"", limit: int | None = None) -> list[bytes]:
        return self._open_records().keys(prefix, start, limit)

    @override
    def committed(self) -> Transaction:
        return self

    @override
    def followers(self) -> dict[bytes, Follower]:
        return self._followers

    @override
    def close(self) -> None:
        self._records = None
