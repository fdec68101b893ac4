"""Sweeping: removes expired records of engines, about once a minute.

An engine declares the directory of such records (`Engine.swept`), and removes expired ones (`Engine.sweep`). This module
visits all mounts and records in limited steps. Its position is only in memory: a new leader starts again. The pause after a
round grows with the duration of the round, so sweeping uses a small part of a node's time in a vault of any size.
"""

from typing import Final, NamedTuple

from conclave.core.routing.mounts import Mount
from conclave.core.state.mount_index import AREA_HOMES, SWEPT, home_of_mount
from conclave.core.state.view import AREA_MOUNTS, Services
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.engine import Engine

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

    engine: Engine
    mount_uuid: str
    path: str
    cursor: bytes = b""


class Sweeper:
    """The current round through all mounts.

    Args:
        now_ns: the time; the first round starts after a pause.
    """

    def __init__(self, now_ns: int) -> None:
        self._places: list[_Place] = []
        self._mounts_cursor: bytes | None = None  # None: no round in progress; empty: all mounts were found
        self._homes_cursor: bytes | None = None  # the same for the mounts in other namespaces
        self._started_ns = 0
        self._next_ns = now_ns + PAUSE_SECONDS * NANOSECONDS

    def step(self, services: Services, limit: int) -> int:
        """Examine at most `limit` records; return the number of examined items, 0 for a pause."""
        if services.now_ns < self._next_ns:
            return 0
        if self._places:
            return self._sweep(services, limit)
        if self._mounts_cursor is None:
            self._started_ns = services.now_ns
            return self._find_mounts(services, b"")
        if self._mounts_cursor:
            return self._find_mounts(services, self._mounts_cursor)
        if self._homes_cursor != b"":
            return self._find_in_namespaces(services, self._homes_cursor or b"")
        self._mounts_cursor = self._homes_cursor = None
        rest_ns = max(PAUSE_SECONDS * NANOSECONDS, REST_FACTOR * (services.now_ns - self._started_ns))
        self._next_ns = services.now_ns + rest_ns
        return 0

    def _find_mounts(self, services: Services, cursor: bytes) -> int:
        """Find the next mounts with an engine that has records to sweep."""
        area = services.area(AREA_MOUNTS)
        names, self._mounts_cursor = area.directory.list_piece("", cursor, limit=MOUNTS_MAX)
        for name in names:
            self._add(services, area.get(name, Mount))
        return 1 + len(names)

    def _find_in_namespaces(self, services: Services, cursor: bytes) -> int:
        """Find the next such mounts below the root namespace; only namespaces with such records are opened."""
        homes = services.area(AREA_HOMES)
        uuids, self._homes_cursor = homes.directory.list_piece(SWEPT, cursor, limit=MOUNTS_MAX)
        for uuid in uuids:
            directory = homes.get(SWEPT + uuid)
            if directory and services.mount_storage(uuid).exists(directory.decode()):
                self._add(services, home_of_mount(services, uuid).router.by_uuid.get(uuid))
        return 1 + len(uuids)

    def _add(self, services: Services, mount: Mount | None) -> None:
        if mount is not None:
            engine = (services.methods if mount.is_auth else services.engines).get(mount.engine_key)
            if engine is not None and engine.swept:
                self._places.append(_Place(engine, mount.uuid, engine.swept))

    def _sweep(self, services: Services, limit: int) -> int:
        place = self._places.pop()
        home = home_of_mount(services, place.mount_uuid)
        if home.is_sealed or place.mount_uuid not in home.router.by_uuid:
            return 1
        storage = home.mount_storage(place.mount_uuid)
        names, cursor = storage.directory.list_piece(place.path, place.cursor, limit=limit)
        if cursor:
            self._places.append(place._replace(cursor=cursor))
        for name in names:
            if name.endswith("/"):
                self._places.append(_Place(place.engine, place.mount_uuid, place.path + name))
            else:
                place.engine.sweep(storage, place.path + name, services.now_ns)
        return 1 + len(names)
