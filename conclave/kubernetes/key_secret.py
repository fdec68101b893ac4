"""The Kubernetes Secret in which `operator bootstrap` stores the keys of a new cluster. Stored keys are never replaced."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping

from conclave.sdk.connectors.kubernetes_client import OwnCluster, Secret, object_path
from conclave.sdk.errors import RequestError


class NotStored(Exception):
    """The Secret cannot take the keys; the message says why."""


class KeySecret:
    """A Secret in the cluster of this pod. Its methods block, and raise `NotStored`."""

    def __init__(self, namespace: str, name: str) -> None:
        self._namespace = namespace
        self._name = name

    def prepare(self) -> None:
        """Create the Secret if necessary, and prove that it is empty and writable."""
        empty = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": self._name}}
        _run(lambda cluster: cluster.create_if_missing(object_path(self._namespace, "secrets"), empty))
        self.store({})  # This changes nothing, but fails if the Secret has data, or if this pod may not patch it.

    def store(self, values: Mapping[str, str]) -> None:
        """Fill the Secret; this may be repeated after an unknown outcome."""
        _run(lambda cluster: self._store(cluster, {key: text.encode() for key, text in values.items()}))

    async def _store(self, cluster: OwnCluster, data: dict[str, bytes]) -> None:
        path = object_path(self._namespace, "secrets", self._name)
        current = await cluster.read(path, Secret)
        if current.data and current.data != data:  # The same data comes from an earlier attempt of this call.
            raise NotStored(
                f"the Secret {self._namespace}/{self._name} is not empty, and may hold the keys of an earlier cluster; "
                "save and delete it, or choose another name"
            )
        # With `unchanged`, the patch fails if somebody has changed the Secret since the read.
        await cluster.patch(path, {"/data": data}, unchanged=current.metadata)


def _run(work: Callable[[OwnCluster], Awaitable[None]]) -> None:
    async def run() -> None:
        async with contextlib.aclosing(OwnCluster()) as cluster:
            await work(cluster)

    try:
        asyncio.run(run())
    except RequestError as error:
        raise NotStored(str(error)) from error
