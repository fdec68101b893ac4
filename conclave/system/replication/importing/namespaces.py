"""Imports the namespaces from a snapshot of OpenBao (the *source*).

Each namespace keeps its id, because its tokens and lease ids end with that id. A namespace with its own seal keeps its key
shares. It is unsealed during the import, so that its records can be written. `restore_seals` seals it afterwards if needed.

An *obstacle* is an object of this cluster that is in the way. Any obstacle rejects the import as a whole (`target.py`).
"""

from typing import Final

from msgspec import structs

from conclave.core.background import namespace_lifecycle
from conclave.core.routing.namespaces import NamespaceSeal, lock_of
from conclave.core.state.namespace_view import fingerprint
from conclave.core.state.view import AREA_UNSEALED, StateView
from conclave.importing.context import Import, NamespaceImport
from conclave.sdk.importing import Record, Unsupported
from conclave.system.replication.importing.target import Obstacles

NAMESPACES: Final = "core/namespaces/"


def import_namespaces(run: Import, obstacles: Obstacles) -> None:
    """Create all namespaces, and fill `run.namespaces`."""
    root = NamespaceImport(run, run.source, run.view)
    run.namespaces[""] = root  # "" is the id of the root namespace.
    _import_children(root, obstacles)


def restore_seals(run: Import) -> None:
    """Seal the namespaces that an operator of the source had sealed, once all their records are written."""
    for namespace_id, key in run.header.namespace_keys.items():
        if key.is_sealed:
            run.view.area(AREA_UNSEALED).delete(namespace_id)
    if run.header.namespace_keys:
        run.report.notices.append(
            "Namespaces with their own seal keep their key shares. They are unsealed, unless they were sealed by hand."
        )


def _import_children(parent: NamespaceImport, obstacles: Obstacles) -> None:
    for _, record in parent.source.records(NAMESPACES):
        name = record.text("path").rstrip("/").rpartition("/")[2]
        if obstacle := _obstacle_of(parent.view, name, record.text("id")):
            obstacles.add(obstacle)
            continue
        # If `_create` fails, `item` reports the namespace as skipped and swallows the error, so `child` stays None.
        child = None
        with parent.item(f"sys/namespaces/{name}", "namespaces", record):
            child = _create(parent, name, record)
        if child is not None:
            parent.run.namespaces[child.view.namespace.id] = child
            _import_children(child, obstacles)


def _obstacle_of(view: StateView, name: str, namespace_id: str) -> str:
    """Return words for the namespace or mount that has a new namespace's name or id; "" if there is none."""
    if other := view.namespaces.child(view.namespace, name) or view.namespaces.get(namespace_id):
        return f"the namespace {other.path}"
    mount_path = view.router.in_the_way(f"{name}/")
    return mount_path and f"the mount {mount_path}"


def _create(parent: NamespaceImport, name: str, record: Record) -> NamespaceImport:
    run = parent.run
    uuid = record.text("uuid")
    if record.flag("tainted"):
        raise Unsupported("it was being created or deleted", "to keep it, take a new snapshot once it is created")
    metadata = record.text_map("custom_metadata")
    ids = (record.text("id"), uuid)
    own = run.header.namespace_keys.get(record.text("id"))  # its own seal and key, if it has them
    if own is None:
        created = namespace_lifecycle.create(parent.view, name, metadata, ids=ids)
    else:
        record.ignore("manually_sealed")  # `restore_seals` takes that from the key's `is_sealed`.
        seal = NamespaceSeal(own.shares, own.threshold, own.wrapped_key, term=run.view.barrier.keyring.active)
        created = namespace_lifecycle.create(parent.view, name, metadata, seal, own.key, ids=ids)
        run.view.area(AREA_UNSEALED).put(created.id, fingerprint(own.key))  # This record unseals it.
    if unlock_key := record.text("unlock_key"):  # The namespace's API is locked, which is independent of a seal.
        created = structs.replace(created, lock=lock_of(unlock_key))
        run.view.namespaces.put(created)
    return NamespaceImport(run, run.source.below(f"namespaces/{uuid}/"), run.view.within(created))
