"""The indexes of one node: created by the first search of a mount, fed by committed writes, and bounded in memory.

`sys/search` finds secrets by their names and metadata. Storage encrypts these, so a node keeps an *index* of them in memory
for each searched mount (`index.py`). A write only notes its keys in the index. `catch_up` later reads the changed records.

An index holds names in clear. So it is dropped when the node or its namespace is sealed, when its mount is disabled, moved or
upgraded, and when a snapshot replaces the state. A node on which nobody searches has no index, and does not subscribe to the
*feed*, the stream of committed writes (`Overlay.subscribe`).
"""

import logging
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from typing import Final

from conclave.core.local_node import LocalNode
from conclave.core.routing.mounts import Mount, MountTable, record_name
from conclave.core.routing.namespaces import Namespace
from conclave.core.state.namespace_view import NAMESPACE_SEALED
from conclave.core.state.view import AREA_MOUNTS, AREA_UNSEALED, StateView
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.engine import Engine
from conclave.sdk.errors import Sealed
from conclave.storage.barrier.cipher import ID_BYTES
from conclave.storage.errors import StorageError
from conclave.storage.state.writeset import WriteSet
lazy from conclave.core.search.index import MountIndex

log = logging.getLogger(__name__)

INDEX_BYTES_MAX: Final = 512 << 20
"""The memory of all indexes: about 900,000 typical secrets. Beyond it, the largest index is dropped."""
RETRY_SECONDS: Final = 600
"""How long a mount whose index was too large is left out of searches."""
CHANGES_MAX: Final = 128
"""Up to this many changes wait for the next search, which reads them in about 3 ms. More are read in the background."""


class Indexes:
    """The indexes of one node.

    Attributes:
        epoch: rises when all indexes are dropped, so that a running search can notice that.
        size_bytes: the approximate memory use.
    """

    def __init__(self, node: LocalNode) -> None:
        self.epoch = 0
        self.size_bytes = 0
        self._node = node
        self._indexes: dict[str, MountIndex] = {}  # by the mount's uuid
        self._too_large_until_ns: dict[str, int] = {}  # by the mount's uuid
        self._updating: set[str] = set()  # the uuids of the mounts for which `_update` is running
        # The index for each folder, by the folder's id, with which the storage keys of its records start. Each `MountIndex`
        # adds and removes its own folders.
        self._watchers: dict[bytes, MountIndex] = {}
        # An index depends on its mount's record, and on the records that mark its namespace as unsealed. This maps the
        # storage key of such a record to its indexes, each with a test of whether it may stay after a write of that key.
        self._guards: dict[bytes, dict[MountIndex, Callable[[], bool]]] = {}
        self._unsubscribe: Callable[[], None] | None = None

    def clear(self) -> None:
        """Drop all indexes, because the node is sealed or has another state."""
        self.epoch += 1
        self._too_large_until_ns.clear()
        self._guards.clear()
        for index in list(self._indexes.values()):
            self._drop(index)

    def is_too_large(self, mount: Mount) -> bool:
        """Whether a mount is left out because its index has recently exceeded the memory."""
        return self._too_large_until_ns.get(mount.uuid, 0) > self._node.store.now_ns()

    def index_of(self, namespace: Namespace, mount: Mount, engine: Engine) -> MountIndex | None:
        """Return the index of a mount, which may be new and empty; None if the committed state has no such mount.

        Raises:
            Sealed: the node or the namespace is sealed.
        """
        view = self._node.reading().within(namespace)
        if view.is_sealed:
            raise Sealed(NAMESPACE_SEALED)
        if not _is_mounted(view, mount):
            return None
        index = self._indexes.get(mount.uuid)
        if index is None:
            index = MountIndex(mount, engine, view.mount_storage(mount.uuid), self._watchers)
            self._indexes[mount.uuid] = index
            self.size_bytes += index.size_bytes
            self._add_guards(index, view)
            if self._unsubscribe is None:
                self._unsubscribe = self._node.store.overlay.subscribe(prefix=None, callback=self._applied)
        return index

    def catch_up(self, index: MountIndex) -> Iterator[None]:
        """Bring an index up to date, in steps. If the memory runs out, the largest index is dropped, which may be this one.

        Raises:
            StorageError: a record is corrupt.
        """
        try:
            for grown_bytes in index.catch_up():
                self.size_bytes += grown_bytes
                if self.size_bytes > INDEX_BYTES_MAX:
                    self._drop_largest()
                yield
        except Exception:
            # The failed step has taken a change from the index's list, so the index would miss it for ever.
            self._drop(index)
            raise

    # -- the feed --

    def _add_guards(self, index: MountIndex, view: StateView) -> None:
        def is_still_mounted() -> bool:
            try:
                return _is_mounted(view, index.mount)
            except StorageError:  # A callback of the feed must not raise. The next request reports the error.
                return False

        mount_key = view.area(AREA_MOUNTS).directory.key_of(record_name(index.mount.path))
        self._guards.setdefault(mount_key, {})[index] = is_still_mounted
        unsealed = view.root.area(AREA_UNSEALED).directory
        for seal_id in view.namespace.seal_ids:  # those of this namespace and its ancestors that can be sealed
            self._guards.setdefault(unsealed.key_of(seal_id), {})[index] = partial(unsealed.exists, seal_id)

    def _applied(self, _log_index: int, write_set: WriteSet) -> None:
        for key in chain((key for key, _ in write_set.puts), write_set.deletes):
            index = self._watchers.get(key[:ID_BYTES])
            if index is not None:
                waiting_changes = index.note(key)
                if waiting_changes > CHANGES_MAX and index.mount.uuid not in self._updating:
                    self._updating.add(index.mount.uuid)
                    self._node.spawn(self._update(index))
            elif key in self._guards:
                for ended in [each for each, may_stay in self._guards[key].items() if not may_stay()]:
                    self._drop(ended)

    async def _update(self, index: MountIndex) -> None:
        try:
            await self._node.slices.run(self.catch_up(index))
        except Sealed:  # This node lacks the new key of a namespace. `catch_up` has dropped the index.
            pass
        except StorageError as error:
            self._node.failure(error)
        finally:
            self._updating.remove(index.mount.uuid)

    # -- dropping --

    def _drop_largest(self) -> None:
        largest = max(self._indexes.values(), key=lambda index: index.size_bytes)
        log.warning("a mount is too large to be searched", extra={"accessor": largest.mount.accessor})
        self._too_large_until_ns[largest.mount.uuid] = self._node.store.now_ns() + RETRY_SECONDS * NANOSECONDS
        self._drop(largest)

    def _drop(self, index: MountIndex) -> None:
        if index.is_dropped:
            return
        index.drop()
        del self._indexes[index.mount.uuid]
        self.size_bytes -= index.size_bytes
        for key, guarded in list(self._guards.items()):
            if index in guarded:
                del guarded[index]
                if not guarded:
                    del self._guards[key]
        if not self._indexes and self._unsubscribe is not None:
            self._unsubscribe()
            self._unsubscribe = None


def _is_mounted(view: StateView, mount: Mount) -> bool:
    """Whether a mount is still at its path, with the same engine."""
    found = MountTable(view.area(AREA_MOUNTS)).at(mount.path)
    return found is not None and (found.uuid, found.engine_key) == (mount.uuid, mount.engine_key)
