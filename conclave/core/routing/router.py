"""Routing: the mount of a path. Pure; a change of the mounts creates a new router."""

from collections.abc import Collection, Iterable, Mapping

from conclave.core.routing.locations import Location
from conclave.core.routing.mounts import FIXED_PATHS, Mount
from conclave.core.routing.namespaces import ROOT_NAMESPACE, Namespace
from conclave.sdk.engine import MountInfo
from conclave.sdk.errors import NotFound


class Router:
    """Finds mounts by their longest prefix, with one dictionary lookup per segment of the path."""

    __slots__ = ("_auth_mounts", "_by_path", "_by_uuid", "_infos", "_segments_max")

    def __init__(self, mounts: Iterable[Mount]) -> None:
        self._by_path = {mount.path: mount for mount in mounts}
        self._infos: dict[str, MountInfo] = {}
        self._auth_mounts: dict[str, Mount] | None = None
        self._by_uuid: dict[str, Mount] | None = None
        self._segments_max = max((path.count("/") for path in self._by_path), default=0)

    @property
    def mounts(self) -> Collection[Mount]:
        """All mounts, unordered."""
        return self._by_path.values()

    @property
    def auth_mounts(self) -> Mapping[str, Mount]:
        """The auth methods by their accessors."""
        if self._auth_mounts is None:
            self._auth_mounts = {mount.accessor: mount for mount in self._by_path.values() if mount.is_auth}
        return self._auth_mounts

    @property
    def by_uuid(self) -> Mapping[str, Mount]:
        """All mounts by their ids."""
        if self._by_uuid is None:
            self._by_uuid = {mount.uuid: mount for mount in self._by_path.values()}
        return self._by_uuid

    def passed_headers(self) -> frozenset[str]:
        """Return the names, in lower case, of the request headers that some mount passes to its engine."""
        mounts = (mount for mount in self._by_path.values() if mount.path not in FIXED_PATHS)
        return frozenset(name.lower() for mount in mounts for name in mount.passthrough_request_headers)

    def replaced(self, changes: Mapping[str, Mount | None]) -> "Router":
        """Return a router with other mounts at some paths; None removes a mount."""
        mounts: dict[str, Mount | None] = {**self._by_path, **changes}
        return Router(mount for mount in mounts.values() if mount is not None)

    def locate(self, path: str, namespace: Namespace = ROOT_NAMESPACE) -> Location:
        """Return the location of a path ("secret/data/app") in the namespace of these mounts.

        The path of a mount itself may lack its slash ("secret").
        """
        found = Location(path, None, "", namespace)
        end = -1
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
        """Return the data for the engine of one of these mounts, given the system's lifetimes, which never change."""
        known = self._infos.get(mount.path)
        if known is None:
            known = self._infos[mount.path] = mount.info(default_lease_ttl_seconds, max_lease_ttl_seconds)
        return known


def no_handler(path: str) -> NotFound:
    """Return the rejection of a path without a mount."""
    return NotFound(f'no handler for route "{path}". route entry not found.')
