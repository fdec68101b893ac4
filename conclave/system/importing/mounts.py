"""The mount tables of a namespace. Mounts keep their accessors, which aliases, policy templates and MFA refer to."""

import gzip
import pkgutil
from collections.abc import Iterator

from msgspec import structs

from conclave.core.importing.context import MountImport, NamespaceImport
from conclave.core.routing.mounts import FIXED_PATHS, SYSTEM_PATH, Mount, MountTable
from conclave.core.state.mount_index import index_mount
from conclave.core.state.view import AREA_MOUNTS
from conclave.sdk.importing import Record, Source, Unsupported
from conclave.sdk.names import AUTH_PREFIX


def import_mounts(namespace: NamespaceImport) -> None:
    """Enable all mounts that have an importer, and fill `namespace.mounts`."""
    for prefix, table in (("", "mounts"), (AUTH_PREFIX, "auth")):
        for entry in (*_entries(namespace.source, table), *_entries(namespace.source, f"local-{table}")):
            path = prefix + entry.text("path")
            if path == SYSTEM_PATH:
                continue
            with namespace.item(path, "" if path in FIXED_PATHS else "auth_methods" if prefix else "secrets_engines"):
                namespace.mounts[path] = _enable(namespace, _mount_of(entry, path, namespace.view.now_ns), entry)
            if path not in namespace.mounts:
                namespace.skipped_mounts[path] = entry.text("type")


def _entries(source: Source, table: str) -> Iterator[Record]:
    """Yield the entries of a table: Vault has one record for all, OpenBao one for each."""
    if whole := source.get(f"core/{table}"):
        decoded = Record(gzip.decompress(whole[1:]) if whole.startswith(b"G") else whole)
        yield from map(Record, decoded.get("entries") or ())
    yield from (entry for _, entry in source.records(f"core/{table}/"))


def _mount_of(entry: Record, path: str, now_ns: int) -> Mount:
    config = entry.child("config")
    return Mount(
        path=path,
        type=entry.text("type"),
        uuid=entry.text("uuid"),
        accessor=entry.text("accessor"),
        created_ns=now_ns,
        description=entry.text("description"),
        options=entry.get("options"),
        default_lease_ttl_seconds=config.seconds("default_lease_ttl"),
        max_lease_ttl_seconds=config.seconds("max_lease_ttl"),
        listing_visibility=config.text("listing_visibility"),
        local=entry.flag("local"),
        seal_wrap=entry.flag("seal_wrap"),
    )


def _enable(namespace: NamespaceImport, mount: Mount, entry: Record) -> MountImport:
    view = namespace.view
    engine = (view.methods if mount.is_auth else view.engines).get(mount.engine_key)
    if engine is None or not engine.importer:
        raise Unsupported(f"Conclave cannot import the type {mount.type}", "keep the old server for its clients")
    table = MountTable(view.area(AREA_MOUNTS))
    if mount.path in FIXED_PATHS and (own := table.at(mount.path)):
        mount = structs.replace(mount, uuid=own.uuid)  # this cluster's records stay
        table.put(mount)
    else:
        table.enable(mount)
    index_mount(view, mount)
    return MountImport(namespace, mount, entry.fields, engine, pkgutil.resolve_name(engine.importer)())
