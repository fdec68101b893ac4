"""Sweeping: removes expired records of engines, and ended lockouts, about once a minute.

An engine declares the directory of such records (`Engine.swept`), and removes expired ones (`Engine.sweep`). A *lockout*
blocks a user after failed logins (`core/login/lockout.py`). `scheduler.py` calls `Sweeper.step` for each limited step.

A *round* visits all mounts and records once, in three phases:

1. the mounts of the root namespace, from its mount table;
2. the mounts of other namespaces, from the index of those that have something to sweep (`core/state/mount_index.py`);
3. the expired entries that `Lockouts` has in memory.

The first two phases find a few mounts at a time, and sweep their directories before they go on. The position is only in
memory: a new leader starts again. The pause after a round grows with the duration of the round, so sweeping uses a small part
of a node's time with any amount of data.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from conclave.core.login import tickets
from conclave.core.login.lockout import Lockouts
from conclave.core.routing.engines import ON_DEMAND
from conclave.core.routing.mounts import SYSTEM_PATH, Mount
from conclave.core.state.mount_index import AREA_MOUNT_INDEX, LOCKED_USERS, SWEPT, view_of_mount
from conclave.core.state.view import AREA_MOUNTS, StateView
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.engine import Storage

PAUSE_SECONDS: Final = 60
"""Pause between two rounds."""
REST_FACTOR: Final = 20
"""The minimum pause, as a multiple of the round's duration."""
MOUNTS_MAX: Final = 16
"""Mounts examined by one step."""
SWEPT_MAX: Final = 64
"""Records examined by one step."""


class _Place(NamedTuple):
    """A directory to visit, and the position in it."""

    sweep: Callable[[Storage, str, int], None]  # gets the mount's storage, the path of one record, and `now_ns`
    mount_uuid: str
    path: str
    cursor: bytes = b""


class Sweeper:
    """The current round through all mounts.

    Args:
        now_ns: the time; the first round starts after a pause.
    """

    def __init__(self, now_ns: int, lockouts: Lockouts | None = None) -> None:
        self._lockouts = lockouts or Lockouts()
        self._places: list[_Place] = []  # the directories that were found, and not yet swept
        # The positions of phases 1 and 2. Each is None before its phase, and empty after it. `list_piece` takes an empty
        # cursor for the start of a listing, and returns an empty one at the end.
        self._mounts_cursor: bytes | None = None
        self._index_cursor: bytes | None = None
        self._started_ns = 0
        self._next_ns = now_ns + PAUSE_SECONDS * NANOSECONDS

    def step(self, view: StateView, limit: int) -> int:
        """Examine at most `limit` records, and return the amount of work: at least 1 within a round, and 0 for a pause."""
        if view.now_ns < self._next_ns:
            return 0
        if self._places:
            return self._sweep(view, limit)
        if self._mounts_cursor is None:  # A new round begins.
            self._started_ns = view.now_ns
            return self._find_mounts(view, b"")
        if self._mounts_cursor:
            return self._find_mounts(view, self._mounts_cursor)
        if self._index_cursor is None:
            return self._find_in_namespaces(view, b"")
        if self._index_cursor:
            return self._find_in_namespaces(view, self._index_cursor)
        if forgotten := self._lockouts.forget_expired(view.now_ns):
            return forgotten
        self._mounts_cursor = self._index_cursor = None
        rest_ns = max(PAUSE_SECONDS * NANOSECONDS, REST_FACTOR * (view.now_ns - self._started_ns))
        self._next_ns = view.now_ns + rest_ns
        return 0

    def _find_mounts(self, view: StateView, cursor: bytes) -> int:
        """Find the next mounts with an engine that has records to sweep."""
        area = view.area(AREA_MOUNTS)
        names, self._mounts_cursor = area.directory.list_piece("", cursor, limit=MOUNTS_MAX)
        for name in names:
            self._add(view, area.get(name, Mount))
        return 1 + len(names)

    def _find_in_namespaces(self, view: StateView, cursor: bytes) -> int:
        """Find the next such mounts below the root namespace; only namespaces with such records are opened."""
        index = view.area(AREA_MOUNT_INDEX)
        uuids, self._index_cursor = index.directory.list_piece(SWEPT, cursor, limit=MOUNTS_MAX)
        for uuid in uuids:
            # The index names one directory of the mount's storage. An auth mount can have lockouts beside that one.
            directory = index.get(SWEPT + uuid)
            if directory and any(map(view.mount_storage(uuid).exists, (directory.decode(), LOCKED_USERS))):
                self._add(view, view_of_mount(view, uuid).router.by_uuid.get(uuid))
        return 1 + len(uuids)

    def _add(self, view: StateView, mount: Mount | None) -> None:
        # A mount gives up to two places: its lockouts, which the core sweeps, and the directory that its engine declares.
        if mount is None or mount.path == SYSTEM_PATH or _has_no_tickets(view, mount):
            return
        if mount.is_auth and view.mount_storage(mount.uuid).exists(LOCKED_USERS):
            self._places.append(_Place(partial(self._lockouts.sweep, mount), mount.uuid, LOCKED_USERS))
        if not view.is_loading(mount):  # An engine that is still being imported is left to the next round.
            engine = view.engine_of(mount)
            if engine is not None and engine.swept:
                self._places.append(_Place(engine.sweep, mount.uuid, engine.swept))

    def _sweep(self, view: StateView, limit: int) -> int:
        place = self._places.pop()
        owner = view_of_mount(view, place.mount_uuid)
        # Since the place was found, its namespace may have been sealed, or its mount removed.
        if owner.is_sealed or place.mount_uuid not in owner.router.by_uuid:
            return 1
        storage = owner.mount_storage(place.mount_uuid)
        names, cursor = storage.directory.list_piece(place.path, place.cursor, limit=limit)
        if cursor:
            self._places.append(place._replace(cursor=cursor))
        for name in names:
            if name.endswith("/"):
                self._places.append(_Place(place.sweep, place.mount_uuid, place.path + name))
            else:
                place.sweep(storage, place.path + name, view.now_ns)
        return 1 + len(names)


def _has_no_tickets(view: StateView, mount: Mount) -> bool:
    """Tell whether a mount is `identity/` with nothing to sweep, so that its engine need not be imported.

    That engine sweeps *tickets*: short-lived records such as unfinished logins (`core/login/tickets.py`).
    """
    # `ON_DEMAND` is the key of the identity engine.
    return mount.engine_key == ON_DEMAND and not view.mount_storage(mount.uuid).exists(tickets.DIRECTORY)
