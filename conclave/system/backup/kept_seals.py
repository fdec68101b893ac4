"""A restore keeps the present shares and keys of each namespace, as it keeps those of the cluster.

A seal has all earlier keys, so it opens the values of the snapshot. This needs no key, and so covers sealed namespaces.
"""

import contextlib
from collections.abc import Generator

from msgspec import structs

from conclave.core.local_node import LocalNode
from conclave.core.routing.namespaces import REKEY_RESULTS, SHARE_BACKUPS, Namespace, NamespaceSeal
from conclave.core.seal.namespace_seals import succeeds
from conclave.core.state.view import AREA_NAMESPACES, AREA_UNSEALED, StateView
from conclave.storage.errors import Corrupt
from conclave.storage.state.scratch import no_space
from conclave.system.backup.setbacks.walks import all_namespaces, walk


async def keep_seals(node: LocalNode, restored: StateView) -> None:
    """Write the live seals into the copy of a snapshot."""
    with no_space():
        await walk(node, _steps(node.reading(), restored))


def _steps(live: StateView, restored: StateView) -> Generator[None]:
    for namespace in all_namespaces(restored):
        if namespace.seal is not None:
            with contextlib.suppress(Corrupt):  # A restore must be able to repair the live record.
                _keep(live, restored, namespace, namespace.seal)
        yield None


def _keep(live: StateView, restored: StateView, namespace: Namespace, old: NamespaceSeal) -> None:
    now = live.namespaces.get(namespace.id)
    if now is None or now.seal is None or now.is_abandoned:  # The shares of an abandoned one may be lost.
        return
    if succeeds(now.seal, old):
        restored.namespaces.put(structs.replace(namespace, seal=structs.replace(now.seal, has_old_values=True)))
        if restored.area(AREA_UNSEALED).exists(namespace.id):
            restored.area(AREA_UNSEALED).put(namespace.id, now.seal.fingerprint)
    elif now.seal.wrapped_key != old.wrapped_key:
        return
    for path in (REKEY_RESULTS + namespace.id, SHARE_BACKUPS + namespace.id):
        restored.area(AREA_NAMESPACES).delete(path)
        if (value := live.area(AREA_NAMESPACES).get(path)) is not None:
            restored.area(AREA_NAMESPACES).put(path, value)
