"""What the promotion of a secondary may have set back, for the report in its response (`report.py`).

A secondary may lack the last writes of its primary. If one of them has rotated a database's password, the promoted cluster
has a password that no longer works. The cluster cannot see the lost writes, so it names every credential and key that they
could have rotated. `POSSIBLE` has the kinds of findings, each with its advice.

The search is a *walk* (`walks.py`): a generator that yields None wherever other work may run, and yields a mount to have its
engine imported. `tolerating` turns the failure of one part into a finding.
"""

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
"""The search's time limit. The cluster is the primary already, and its operator waits for the response before sending
clients there."""


async def find_risks(node: LocalNode, *, is_lossless: bool) -> Setbacks:
    """Name the sealed namespaces, and the credentials and keys unless no write was lost. It never fails."""
    risks = Setbacks(POSSIBLE)

    def everything() -> Steps:
        root = node.reading()
        for view in map(root.within, all_namespaces(root)):
            if view.is_sealed and view.namespace.seal and not view.namespace.is_deleting:
                risks.add(Kind.SEALED_NAMESPACES, view.namespace.path)
            yield None
        if is_lossless:
            return
        for view in open_namespaces(root):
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
    if not storage.directory.count(limit=1):  # An empty mount is not worth importing its engine.
        return
    yield mount
    # An engine declares in `compared` the records that clients or external systems depend on, each with the kind of harm
    # (`loss`) if it is set back.
    for compared in view.engines_of(mount).require(mount.engine_key).compared:
        if compared.loss not in POSSIBLE:
            continue
        for path in paths_at(storage, compared.path):
            record = storage.get(path, compared.record_type)
            if compared.values_of(record, view.now_ns):  # A missing, empty or expired record has none.
                risks.add(compared.loss, view.namespace.path + mount.path + compared.name_of(path, record))
            yield None
