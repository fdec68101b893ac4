"""Routing: the mount of a path. Pure; a change of the mounts creates a new router."""

from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Final

from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import FIXED_PATHS, Mount
from conclave.core.routing.namespaces import ROOT_NAMESPACE, Namespace
from conclave.sdk.engine import MountInfo
from conclave.sdk.errors import NotFound

type EngineId = tuple[bool, str]
"""`Mount.is_auth` and `Mount.engine_key`."""

_path_of: Final = attrgetter("path")


class Router:
    """Finds mounts by their longest prefix, with one dictionary lookup per segment of the path.

    A router never changes, so a coroutine can walk its mounts in steps.
    """

    __slots__ = ("_by_path", "_indexes", "_infos", "_public", "_segments_max", "_sorted")

    def __init__(self, mounts: Iterable[Mount]) -> None:
        self._by_path = {mount.path: mount for mount in mounts}
        self._sorted = sorted(self._by_path.values(), key=_path_of)
        self._infos: dict[str, MountInfo] = {}
        self._indexes: _Indexes | None = None
        self._public: Router | None = None
        self._segments_max = max((path.count("/") for path in self._by_path), default=0)

    @property
    def mounts(self) -> Sequence[Mount]:
        """All mounts, sorted by path."""
        return self._sorted

    def starting_with(self, start: str, after: str = "") -> Iterator[Mount]:
        """Yield the mounts whose paths start with `start` and sort after `after`, sorted by path."""
        mounts = self._sorted
        first = max(bisect_left(mounts, start, key=_path_of), bisect_right(mounts, after, key=_path_of))
        for position in range(first, len(mounts)):
            if not mounts[position].path.startswith(start):
                return
            yield mounts[position]

    def overlapping(self, prefix: str) -> Iterator[Mount]:
        """Yield the mount that contains a prefix, or else those below it, sorted by path."""
        mount = self.locate(prefix).mount
        return iter([mount]) if mount is not None and prefix.startswith(mount.path) else self.starting_with(prefix)

    def in_the_way(self, path: str) -> str:
        """Return the path of the first mount above, below or at a path ("secret/"); empty if there is none."""
        return next((mount.path for mount in self.overlapping(path)), "")

    @property
    def auth_mounts(self) -> Mapping[str, Mount]:
        """The auth methods by their accessors."""
        return self._indexed().auth_mounts

    @property
    def by_uuid(self) -> Mapping[str, Mount]:
        """All mounts by their ids."""
        return self._indexed().by_uuid

    @property
    def public(self) -> Router:
        """The router of the mounts that are listed without a token."""
        if self._public is None:
            self._public = Router(self._indexed().public_mounts.values())
        return self._public

    def one_of_each_engine(self) -> list[Mount]:
        """Return one mount of each secrets engine and auth method in use."""
        return [next(iter(mounts.values())) for mounts in self._indexed().by_engine.values() if mounts]

    def passed_headers(self) -> frozenset[str]:
        """Return the names, in lower case, of the request headers that some mount passes to its engine."""
        return frozenset(self._indexed().headers)

    def _indexed(self) -> _Indexes:
        if self._indexes is None:
            self._indexes = _Indexes()
            for mount in self._sorted:
                self._indexes.add(mount)
        return self._indexes

    def replaced(self, changes: Mapping[str, Mount | None]) -> Router:
        """Return a router with other mounts at some paths; None removes a mount.

        Only these mounts are examined. The references to the others are copied, which takes nanoseconds for each.
        """
        by_path = self._by_path.copy()
        ordered = self._sorted.copy()
        indexes = self._indexed().copy()
        for path in changes:  # All removals come first, because a moved mount keeps its ids.
            if path in by_path:
                indexes.remove(by_path.pop(path))
                del ordered[bisect_left(ordered, path, key=_path_of)]
        added = list(filter(None, changes.values()))
        for mount in added:
            by_path[mount.path] = mount
            insort(ordered, mount, key=_path_of)
            indexes.add(mount)
        # The constructor gets only the new mounts, to count their segments. Its other results are replaced.
        router = Router(added)
        router._by_path = by_path
        router._sorted = ordered
        router._indexes = indexes
        # After a removal, this bound may be too high, which only costs `locate` further lookups.
        router._segments_max = max(router._segments_max, self._segments_max)
        return router

    def locate(self, path: str, namespace: Namespace = ROOT_NAMESPACE) -> Location:
        """Return the location of a path ("secret/data/app") in the namespace of these mounts.

        The path of a mount itself may lack its slash ("secret").
        """
        found = Location(path, None, "", namespace)
        # Try each prefix, the shortest first, so that the longest match stays: "a/", "a/b/" and "a/b/c/" for "a/b/c".
        end = -1  # the position of the slash that ends the prefix
        for _ in range(self._segments_max):
            end = path.find("/", end + 1)
            prefix = path[: end + 1] if end >= 0 else path + "/"
            mount = self._by_path.get(prefix)
            if mount is not None:
                found = Location(path, mount, path[len(prefix) :], namespace)
            if end < 0:
                break
        return found

    def info(self, mount: Mount, default_lease_ttl_seconds: int, max_lease_ttl_seconds: int) -> MountInfo:
        """Return the data that the engine of one of these mounts may see.

        The lifetimes are the system's defaults. They never change, so the result is cached by the mount's path alone.
        """
        known = self._infos.get(mount.path)
        if known is None:
            known = self._infos[mount.path] = mount.info(default_lease_ttl_seconds, max_lease_ttl_seconds)
        return known


class _Indexes:
    """The mounts of a router by other keys than their paths; built when first needed, and then updated."""

    __slots__ = ("auth_mounts", "by_engine", "by_uuid", "headers", "public_mounts")

    def __init__(self) -> None:
        self.auth_mounts: dict[str, Mount] = {}  # by accessor
        self.by_engine: dict[EngineId, dict[str, Mount]] = {}  # for each engine, its mounts by path
        self.by_uuid: dict[str, Mount] = {}
        # The passed request headers are counted, so that a header stays until its last mount is removed.
        self.headers: Counter[str] = Counter()
        self.public_mounts: dict[str, Mount] = {}  # by path

    def copy(self) -> _Indexes:
        copied = _Indexes()
        copied.auth_mounts = self.auth_mounts.copy()
        copied.by_uuid = self.by_uuid.copy()
        copied.by_engine = {engine: mounts.copy() for engine, mounts in self.by_engine.items()}
        copied.headers = self.headers.copy()
        copied.public_mounts = self.public_mounts.copy()
        return copied

    def add(self, mount: Mount) -> None:
        self.by_uuid[mount.uuid] = mount
        self.by_engine.setdefault((mount.is_auth, mount.engine_key), {})[mount.path] = mount
        if mount.is_auth:
            self.auth_mounts[mount.accessor] = mount
        if mount.is_public:
            self.public_mounts[mount.path] = mount
        if mount.passthrough_request_headers:
            self.headers.update(_passed_headers(mount))

    def remove(self, mount: Mount) -> None:
        del self.by_engine[mount.is_auth, mount.engine_key][mount.path]
        self.by_uuid.pop(mount.uuid, None)
        self.auth_mounts.pop(mount.accessor, None)
        self.public_mounts.pop(mount.path, None)
        if mount.passthrough_request_headers:
            self.headers -= _passed_headers(mount)


def _passed_headers(mount: Mount) -> Counter[str]:
    """Count the headers that a mount passes to its engine. Those of built-in mounts, such as `sys/`, do not count."""
    return Counter(() if mount.path in FIXED_PATHS else map(str.lower, mount.passthrough_request_headers))


def no_handler(path: str) -> NotFound:
    """Return the rejection of a path without a mount."""
    return NotFound(f'no handler for route "{path}". route entry not found.')
