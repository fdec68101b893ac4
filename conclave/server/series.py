"""Drops the time series of deleted namespaces and mounts from the metrics, each time before the metrics are read.

It prunes two kinds of series (`telemetry/metrics.py`):

* The counts of created tokens have the namespace and the mount as labels, so each is looked up directly.
* The durations of requests, called *routes*, have names such as "route.read.secret-" for the mount `secret/`. That name lacks
  the namespace. So the namespaces are searched until each route has a mount, and the routes without one are dropped.
"""

import asyncio
import time
from typing import Final

from conclave.core.local_node import LocalNode
from conclave.core.routing.mounts import MountTable
from conclave.core.routing.namespaces import ROOT_NAMESPACE, Namespace
from conclave.core.state.view import AREA_MOUNTS
from conclave.sdk.errors import RequestError
from conclave.sdk.names import ROOT_NAME
from conclave.storage.errors import StorageError
from conclave.telemetry.metrics import OTHER, mount_label

WAIT_SECONDS_MAX: Final = 0.2
"""How long a read of the metrics waits for the search. A longer search goes on in the background."""
PAUSE_FACTOR: Final = 100
"""The pause after such a search, as a multiple of its time in the background. A quick search causes no pause."""


class SeriesPruner:
    """The hook `Routes.prune` of one node."""

    def __init__(self, node: LocalNode) -> None:
        self._node = node
        self._metrics = node.pipeline.metrics
        self._next_seconds = 0.0  # no search starts before this time of `time.monotonic`

    async def __call__(self) -> None:
        if time.monotonic() >= self._next_seconds:
            # No second search starts while this one runs. At its end, `_prune` sets the time of the next one.
            self._next_seconds = float("inf")
            await asyncio.wait([self._node.spawn(self._prune())], timeout=WAIT_SECONDS_MAX)

    async def _prune(self) -> None:
        began = time.monotonic()
        try:
            self._prune_tokens()
            await self._prune_routes()
        except RequestError:  # The node does not serve its state now.
            return
        except StorageError as error:
            self._node.failure(error)
        finally:
            background_seconds = time.monotonic() - began - WAIT_SECONDS_MAX  # negative after a quick search
            self._next_seconds = began + PAUSE_FACTOR * background_seconds

    def _prune_tokens(self) -> None:
        root = self._node.reading()
        series = self._metrics.token_creation.values
        for labels in list(series):
            _auth_method, _creation_ttl, mount_path, namespace_name, _token_type = labels
            namespace_path = "" if namespace_name == ROOT_NAME else f"{namespace_name}/"
            namespace, rest = root.namespaces.descend(ROOT_NAMESPACE, namespace_path)
            has_namespace = not rest
            view = root.within(namespace)
            # The mounts of a sealed namespace cannot be read, so its series stay.
            exists = has_namespace and (view.is_sealed or MountTable(view.area(AREA_MOUNTS)).at(mount_path) is not None)
            if not exists and mount_path != OTHER:  # `OTHER` stands for all mounts beyond the limit of series.
                del series[labels]

    async def _prune_routes(self) -> None:
        missing = self._metrics.routes.mount_labels()  # those for which no mount is found yet
        namespaces = [ROOT_NAMESPACE]
        while missing and namespaces:
            namespace = namespaces.pop()
            missing -= self._mount_labels(namespace)
            if missing:
                namespaces += self._node.reading().namespaces.children(namespace)
                await asyncio.sleep(0)
        if missing:
            self._metrics.routes.drop(missing)
            self._node.pipeline.caches.plans.clear()  # Cached plans of requests refer to the dropped series.

    def _mount_labels(self, namespace: Namespace) -> set[str]:
        view = self._node.reading().within(namespace)
        return set() if view.is_sealed else {mount_label(mount.path) for mount in view.router.mounts}
