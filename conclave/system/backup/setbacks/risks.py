"""What a promotion may have set back. It cannot see the lost writes, so it names all that they could have rotated."""

import asyncio
from typing import Final

from conclave.core.local_node import LocalNode
from conclave.core.request.namespace_routing import open_namespaces
from conclave.core.routing.mounts import Mount
from conclave.core.state.view import StateView
from conclave.sdk.errors import RequestError
from conclave.storage.errors import StorageError
from conclave.system.backup.dropped_leases import paths_at
from conclave.system.backup.setbacks.report import POSSIBLE, Kind, Setbacks
from conclave.system.backup.setbacks.walks import Steps, all_namespaces, tolerating, walk

SECONDS_MAX: Final = 5.0
"""The cluster is the primary already, and its operator waits for the response to send clients there."""


async def find_risks(node: LocalNode, *, is_lossless: bool) -> Setbacks:
    """Name the sealed namespaces, and the credentials and keys unless no write was lost. It never fails."""
    risks = Setbacks(POSSIBLE)

    def everything() -> Steps:
        root = node.reading()
        for view in map(root.within, all_namespaces(root)):
            if view.is_sealed and view.namespace.seal and not view.namespace.is_deleting:
                risks.add(Kind.SEALED_NAMESPACES, view.namespace.path)
            yield None
        for view in () if is_lossless else open_namespaces(root):
            for mount in view.router.mounts:
                yield from tolerating(risks, view.namespace.path + mount.path, _mount(risks, view, mount))

    try:
        async with asyncio.timeout(SECONDS_MAX):
            await walk(node, tolerating(risks, "the list of namespaces", everything()))
    except TimeoutError, RequestError, StorageError:
        risks.add(Kind.NOT_COMPARED, "the remaining mounts and namespaces")
    return risks


def _mount(risks: Setbacks, view: StateView, mount: Mount) -> Steps:
    storage = view.mount_storage(mount.uuid)
    if not storage.directory.count(limit=1):
        return
    yield mount
    for compared in view.engines_of(mount).require(mount.engine_key).compared:
        if compared.loss in POSSIBLE:
            for path in paths_at(storage, compared.path):
                if compared.values_of(record := storage.get(path, compared.record_type), view.now_ns):
                    risks.add(compared.loss, view.namespace.path + mount.path + compared.name_of(path, record))
                yield None
