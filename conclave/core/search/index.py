"""The search index of one mount: an entry for each of its committed secrets, only in memory.

The *feed* is the stream of committed writes, to which `indexes.py` subscribes. It shows only storage keys, which hide the
names. But a key starts with the id of its folder, so the index *watches* the ids of all folders of its mount. A subfolder
shows in its parent as a *marker*, a record with a name such as "app/" (`storage/barrier/tree.py`). Reading a marker starts a
watch.

`note` only collects the keys that have changed, so a write costs next to nothing. `catch_up` reads their records, in
steps. The first read of the mount is the same work: a folder is watched first, and then all its keys count as changed. So
no change is missed, however the steps and the writes interleave.

A *directory* here is one of the places in the mount's storage where the engine keeps secrets (`Searchable.directories`). A
*folder* is such a directory, or any level below it. A secret's path is relative to its directory. So if the engine moves a
secret from one directory to another, the path stays the same, and the secret keeps its entry.
"""

from collections.abc import Iterator
from typing import Final

from conclave.core.routing.mounts import Mount
from conclave.sdk.engine import Engine
from conclave.sdk.records import Records
from conclave.storage.barrier.cipher import ID_BYTES
lazy from conclave.core.search.entries import Entry, SortedEntries

PIECE_KEYS: Final = 128
"""Storage keys that one step lists."""
FOLDER_OVERHEAD_BYTES: Final = 500
"""The memory for a watched folder, besides its path."""


class MountIndex:
    """The index of one mount.

    Args:
        mount: its engine must be searchable.
        engine: summarizes the records.
        storage: the mount's committed records.
        watchers: the node's indexes by the ids of the folders that they watch; this one adds and removes its own.

    Attributes:
        entries: complete and current after `catch_up`.
        is_dropped: whether it no longer follows the feed.
    """

    def __init__(self, mount: Mount, engine: Engine, storage: Records, watchers: dict[bytes, MountIndex]) -> None:
        assert engine.searchable is not None, "other engines have no index"
        self.mount = mount
        self.entries = SortedEntries()
        self.is_dropped = False
        self._engine = engine
        self._directories = engine.searchable.directories
        self._storage = storage
        self._watchers = watchers
        self._folders: dict[bytes, tuple[str, str]] = {}  # by id: the engine's directory, and the path in it
        self._folders_bytes = 0
        self._paths: dict[bytes, str] = {}  # of the secrets, by storage key
        self._markers: dict[bytes, bytes] = {}  # the ids of the folders, by the storage keys of their markers
        self._changed: set[bytes] = set()  # since the last `catch_up` began
        self._due: list[bytes] = []  # the keys that `catch_up` has yet to read
        # The folders whose keys `catch_up` has yet to list: each id with the key from which to go on, or b"" for the start.
        self._unlisted: list[tuple[bytes, bytes]] = []
        # A secret can move only to a later directory, so it is not missed if the directories are read in their declared
        # order. `_unlisted` is a stack, hence the reversal.
        for directory in reversed(self._directories):
            self._watch(directory, "")

    @property
    def size_bytes(self) -> int:
        """Its approximate memory use."""
        return self.entries.size_bytes + self._folders_bytes

    def note(self, key: bytes) -> int:
        """Note that a record in a watched folder has changed; return the number of waiting changes."""
        self._changed.add(key)
        return len(self._changed)

    def drop(self) -> None:
        """Stop following the feed."""
        self.is_dropped = True
        for folder_id in self._folders:
            del self._watchers[folder_id]

    def catch_up(self) -> Iterator[int]:
        """Take in all changes up to now, in steps; each yields by how many bytes the index has grown.

        Several callers share the work. It ends early if the index is dropped.

        Raises:
            StorageError: a record is corrupt; the index must be dropped.
        """
        self._due += self._changed
        self._changed.clear()
        while (self._due or self._unlisted) and not self.is_dropped:
            before = self.size_bytes
            if self._due:
                self._read(self._due.pop())
            else:
                self._list_piece(*self._unlisted.pop())
            yield self.size_bytes - before

    def _list_piece(self, folder_id: bytes, start: bytes) -> None:
        keys = self._storage.directory.keys_in(folder_id, start, limit=PIECE_KEYS)
        if len(keys) == PIECE_KEYS:
            self._unlisted.append((folder_id, keys[-1] + b"\0"))  # the smallest key after the last one
        self._due += keys

    def _read(self, key: bytes) -> None:
        """Bring the index up to date for one storage key: that of a secret or of a marker, which may be deleted."""
        folder = self._folders.get(key[:ID_BYTES])
        record = self._storage.directory.record_under(key)
        if record is None and key in self._markers:
            self._unwatch(self._markers.pop(key))
        # A record can exist in a folder that is not watched: the folder became empty, lost its watch, and was filled again.
        # Reading its new marker will list it again.
        if record is None or folder is None:
            self._forget(key)
            return
        directory, parent = folder
        name, value = record
        path = parent + name
        if name.endswith("/"):
            self._markers[key] = self._watch(directory, path)
        else:
            self._paths[key] = path
            summary = self._engine.summarize(self._storage, directory, path, value)
            self.entries.replace(path, Entry.of(self.mount.path, path, summary))

    def _forget(self, key: bytes) -> None:
        """Remove the entry of the secret that had this key, unless the secret is now in another directory."""
        path = self._paths.pop(key, None)
        if path is None:
            return
        moved_to = next((each for each in self._directories if self._storage.exists(each + path)), None)
        if moved_to is None:
            self.entries.replace(path, None)
        else:  # Its entry stays, so that no search misses it meanwhile.
            parent = path[: path.rfind("/") + 1]  # "app/" for "app/db", and "" for "db"
            self._watch(moved_to, parent)
            self._read(self._storage.directory.key_of(moved_to + path))

    def _watch(self, directory: str, path: str) -> bytes:
        """Follow the changes in a folder, and queue its first listing, unless it is watched already; return its id."""
        folder_id = self._storage.directory.directory(directory + path).id
        if folder_id not in self._folders:
            self._folders[folder_id] = directory, path
            self._folders_bytes += FOLDER_OVERHEAD_BYTES + len(path)
            self._watchers[folder_id] = self
            self._unlisted.append((folder_id, b""))
        return folder_id

    def _unwatch(self, folder_id: bytes) -> None:
        _, path = self._folders.pop(folder_id)
        self._folders_bytes -= FOLDER_OVERHEAD_BYTES + len(path)
        del self._watchers[folder_id]
