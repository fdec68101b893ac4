"""The namespaces of OpenBao, with their ids, because tokens and leases end in them."""

from conclave.core.background import namespace_lifecycle
from conclave.core.importing.context import Import, NamespaceImport


def import_namespaces(run: Import) -> None:
    """Create all namespaces, and fill `run.namespaces`."""
    root = run.namespaces[""] = NamespaceImport(run, run.source, run.view)
    _import_children(root)


def _import_children(parent: NamespaceImport) -> None:
    run = parent.run
    for uuid, record in parent.source.records("core/namespaces/"):
        name, child = record.text("path").rstrip("/").rpartition("/")[2], None
        with parent.item(f"sys/namespaces/{name}", "namespaces", record):
            metadata = record.text_map("custom_metadata")
            ids = record.text("id"), record.text("uuid")
            created = namespace_lifecycle.create(parent.view, name, metadata, ids=ids)
            child = NamespaceImport(run, run.source.below(f"namespaces/{uuid}/"), run.view.within(created))
        if child is not None:
            run.namespaces[child.view.namespace.id] = child
            _import_children(child)
