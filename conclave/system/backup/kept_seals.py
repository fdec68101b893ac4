"""A restore keeps the present shares and keys of each namespace, as it keeps those of the cluster.

A namespace can have a *seal* of its own: its keys, wrapped so that only its key shares open them. If the namespace was
rekeyed after a snapshot, a restore would bring back the old seal, and with it the old shares. So the live seal replaces the
snapshot's. It has all earlier keys of the namespace, so it opens the values of the snapshot.

Copying a seal needs no key, so this also works for sealed namespaces.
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
        yield None  # `walk` may pause here.


def _keep(live: StateView, restored: StateView, namespace: Namespace, old: NamespaceSeal) -> None:
    # `namespace` and its seal `old` are those of the snapshot.
    present = live.namespaces.get(namespace.id)
    # An abandoned namespace is being deleted without its key, so its present shares may be lost.
    if present is None or present.seal is None or present.is_abandoned:
        return
    if succeeds(present.seal, old):  # The live seal has all keys of the old one, and newer ones.
        kept = structs.replace(present.seal, has_old_values=True)  # The snapshot's values have the earlier keys.
        restored.namespaces.put(structs.replace(namespace, seal=kept))
        # The record that marks a namespace as unsealed has the fingerprint of its keys.
        if restored.area(AREA_UNSEALED).exists(namespace.id):
            restored.area(AREA_UNSEALED).put(namespace.id, present.seal.fingerprint)
    elif present.seal.wrapped_key != old.wrapped_key:
        return  # The live seal is neither newer nor the same, so the snapshot's stays.
    # The live shares apply now. So the result of the last rekeying and the backup of the shares must be the live ones, too.
    for path in (REKEY_RESULTS + namespace.id, SHARE_BACKUPS + namespace.id):
        restored.area(AREA_NAMESPACES).delete(path)
        if (value := live.area(AREA_NAMESPACES).get(path)) is not None:
            restored.area(AREA_NAMESPACES).put(path, value)
