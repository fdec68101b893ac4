"""Imports the mount tables of one namespace from a snapshot of Vault or OpenBao, the *source*.

Each entry of a table becomes a mount of this cluster, and a `MountImport`, with which the engine's importer later copies the
records. Mounts keep their accessors, which aliases, policy templates and MFA refer to.

A mount that Conclave cannot take over raises `Unsupported`; `namespace.item` reports it, and the import goes on. An
*obstacle* is data of this cluster that is in a mount's way. Obstacles are collected, and make the whole import fail.
"""

import gzip
import pkgutil
from collections.abc import Iterator
from typing import Final

from msgspec import structs

from conclave.core.leases.disabled_mounts import disabled_mount
from conclave.core.leases.revocation import is_clearing
from conclave.core.routing.mounts import FIXED_PATHS, GENERIC, SYSTEM_PATH, LockoutSettings, Mount, MountTable
from conclave.core.state.mount_index import index_mount
from conclave.core.state.view import AREA_LEASES, AREA_MOUNTS, StateView
from conclave.importing.context import MountImport, NamespaceImport
from conclave.sdk.engine import Engine
from conclave.sdk.importing import Record, Source, Unsupported
from conclave.sdk.names import AUTH_PREFIX
from conclave.sdk.registry import NotLoaded
from conclave.system.replication.importing.target import Obstacles

PLUGIN_CATALOG: Final = "core/plugin-catalog/"

_TOKEN_TYPES: Final = ("", "service", "batch", "default-service", "default-batch")
"""By the number that the source stores."""
_AGENT_REGISTRY: Final = "agent_registry"
"""The type of a mount that every Vault has. If it has no records, it is left out without a report."""
_LISTS: Final = (
    "allowed_managed_keys",
    "allowed_response_headers",
    "audit_non_hmac_request_keys",
    "audit_non_hmac_response_keys",
    "delegated_auth_accessors",
    "passthrough_request_headers",
)
# The fields of an entry that are dropped without a report.
_DERIVED: Final = ("backend_aware_uuid", "namespace_id", "running_plugin_version", "table")
_KEEP_ENGINE: Final = "keep the old server for its clients, or give them static credentials from a kv mount"
_KEEP_METHOD: Final = "move its clients to another auth method, such as jwt, oidc, cert or approle"


def import_mounts(namespace: NamespaceImport, obstacles: Obstacles) -> None:
    """Enable all mounts that have an importer, and fill `namespace.mounts`."""
    for prefix, table, kind in (("", "mounts", "secrets_engines"), (AUTH_PREFIX, "auth", "auth_methods")):
        for entry in entries(namespace.source, table):
            path = prefix + entry.text("path")
            if entry.get("type") == _AGENT_REGISTRY and not any(namespace.source.names(data_path(entry))):
                continue
            counted_as = "" if path in FIXED_PATHS else kind  # The report does not count the mounts that always exist.
            with namespace.item(path, counted_as, entry):
                _import_mount(namespace, _mount_of(entry, path, namespace.view.now_ns), entry, obstacles)
            # The mount was unsupported, invalid or had an obstacle. The import of tokens looks such mounts up.
            if path not in namespace.mounts and path != SYSTEM_PATH:
                namespace.skipped_mounts[path] = entry


def entries(source: Source, table: str) -> Iterator[Record]:
    """Yield the entries of a table and of its local part. Vault has one record for all, OpenBao one for each."""
    for path in (f"core/{table}", f"core/local-{table}"):
        if whole := source.get(path):
            # Vault marks a record that is compressed with gzip by a leading "G".
            decoded = Record(gzip.decompress(whole[1:]) if whole.startswith(b"G") else whole)
            yield from map(Record, decoded.get("entries") or ())
        yield from (entry for _, entry in source.records(f"{path}/"))


def data_path(entry: Record) -> str:
    """Return the directory of a mount's records in its namespace."""
    return f"{'auth' if entry.get('table') == 'auth' else 'logical'}/{entry.text('uuid')}/"


def _mount_of(entry: Record, path: str, now_ns: int) -> Mount:
    entry.ignore(*_DERIVED)
    config = entry.child("config")
    options = entry.text_map("options")
    kind = entry.text("type")
    plugin_name = config.text("plugin_name")
    if kind == "plugin":
        kind = plugin_name
    mount = Mount(
        path=path,
        type=kind,
        uuid=entry.text("uuid"),
        accessor=entry.text("accessor"),
        created_ns=now_ns,
        description=entry.text("description"),
        options=None if entry.get("options") is None else options,
        default_lease_ttl_seconds=config.seconds("default_lease_ttl"),
        max_lease_ttl_seconds=config.seconds("max_lease_ttl"),
        force_no_cache=config.flag("force_no_cache"),
        listing_visibility=config.text("listing_visibility"),
        token_type=_TOKEN_TYPES[config.integer("token_type")],
        local=entry.flag("local"),
        seal_wrap=entry.flag("seal_wrap"),
        external_entropy_access=entry.flag("external_entropy_access"),
        lockout=None if config.get("user_lockout_config") is None else _lockout_of(config.child("user_lockout_config")),
        trim_request_trailing_slashes=path not in FIXED_PATHS and config.flag("trim_request_trailing_slashes"),
        identity_token_key=config.text("identity_token_key"),
        # Only a mount of kv's old type name, "generic", needs this mark to be served as version 2.
        is_versioned=kind == GENERIC and options.get("version") == "2",
    )
    return structs.replace(mount, **{name: config.texts(name) for name in _LISTS})


def _lockout_of(config: Record) -> LockoutSettings:
    return LockoutSettings(
        config.integer("lockout_threshold"),
        config.seconds("lockout_duration"),
        config.seconds("lockout_counter_reset"),
        config.flag("disable_lockout") or None,  # False becomes None, which means that the mount does not set it.
    )


def _import_mount(namespace: NamespaceImport, mount: Mount, entry: Record, obstacles: Obstacles) -> None:
    view = namespace.view
    table = MountTable(view.area(AREA_MOUNTS))
    # Of `sys/`, only the mount's settings are imported here. It gets no engine, and so no `MountImport`.
    engine = None if mount.path == SYSTEM_PATH else _engine_of(namespace, mount, entry)
    built_in = table.at(mount.path) if mount.path in FIXED_PATHS else None
    if built_in:
        # A mount such as `identity/` exists already. It keeps its uuid, and so its records, but takes the source's settings.
        mount = structs.replace(mount, uuid=built_in.uuid)
        _note_lost_tuning(namespace, built_in, mount)
        table.put(mount)
    elif obstacle := _obstacle_of(view, mount):
        obstacles.add(obstacle)
        return
    else:
        # There is no obstacle, so a mount at this path is empty.
        if table.remove(mount.path):
            namespace.run.report.note(namespace.path + mount.path, "it replaces an empty mount of this cluster")
        table.enable(mount, view.router)
    index_mount(view, mount)
    if engine is not None:
        importer = pkgutil.resolve_name(engine.importer)()
        namespace.mounts[mount.path] = MountImport(namespace, mount, entry.fields, engine, importer)


def _engine_of(namespace: NamespaceImport, mount: Mount, entry: Record) -> Engine:
    """Return the engine that takes over a mount.

    Raises:
        Unsupported: there is none.
    """
    engines = namespace.view.engines_of(mount)
    what, remedy = ("auth method", _KEEP_METHOD) if mount.is_auth else ("secrets engine", _KEEP_ENGINE)
    if mount.engine_key not in engines:
        raise Unsupported(f"Conclave has no {what} of the type {mount.type}", remedy)
    try:
        engine = engines.require(mount.engine_key)
    except NotLoaded as error:
        raise Unsupported(str(error), "repair the plugin on the active node, and import again") from None
    if not engine.importer:
        raise Unsupported(f"the {what} {mount.type} cannot import records", "enable and configure it after the import")
    if entry.flag("tainted"):
        raise Unsupported("it was being disabled or moved", "to keep it, let the move end, and take a new snapshot")
    # The source may have used a plugin with the name of one of Conclave's built-in engines.
    if mount.engine_key not in engines.plugins and _is_external(namespace.run.source, mount, entry):
        if mount.is_auth:  # its own code may reject logins that the built-in method accepts
            reason = f"it is served by an external plugin, which may check more than the built-in {mount.type}"
            raise Unsupported(reason, "enable and configure the built-in method after the import")
        text = f"it was served by an external plugin; now the built-in {mount.type} serves it"
        namespace.run.report.note(namespace.path + mount.path, text, "test its clients")
    return engine


def _is_external(root: Source, mount: Mount, entry: Record) -> bool:
    """Whether an external plugin, from the source's plugin catalog, has served a mount.

    If the mount names no version, a plugin in the catalog takes precedence over the built-in engine of the same name.
    """
    version = entry.text("plugin_version")
    has_hash = bool(entry.text("running_sha256"))
    if version:
        return "+builtin" not in version
    return has_hash or root.get(f"{PLUGIN_CATALOG}{'auth' if mount.is_auth else 'secret'}/{mount.type}") is not None


def _obstacle_of(view: StateView, mount: Mount) -> str:
    """Return what the cluster has in the way of a mount, or "". An empty mount at the same path is no obstacle."""
    table = MountTable(view.area(AREA_MOUNTS))
    # `in_the_way` finds a mount above, below or at the path.
    conflicting_path = view.router.in_the_way(mount.path) or mount.path
    if other := table.at(conflicting_path):
        if other.path != mount.path or not _is_empty(view, other):
            return f"the mount {other.path}"
    elif child := view.namespaces.child(view.namespace, mount.path.partition("/")[0]):
        return f"the namespace {child.path}"
    # The revocation of an earlier mount's leases would also take the imported leases.
    if is_clearing(view, mount.path) or disabled_mount(view, mount.uuid) or _has_records(view, mount):
        return f"the remains of an earlier mount {mount.path} (wait until they are deleted)"
    return ""


def _is_empty(view: StateView, mount: Mount) -> bool:
    return not _has_records(view, mount) and not view.area(AREA_LEASES).exists(mount.path)


def _has_records(view: StateView, mount: Mount) -> bool:
    return view.mount_storage(mount.uuid).directory.count(limit=1) > 0


def _note_lost_tuning(namespace: NamespaceImport, built_in: Mount, imported: Mount) -> None:
    """Report settings of a built-in mount that the cluster's operator has made, and that the import replaces."""
    before = built_in.describe()["config"]
    after = imported.describe()["config"]
    lost = [name for name, value in before.items() if value and value != after.get(name)]
    if lost:
        text = f"its settings replace those of this cluster: {', '.join(lost)}"
        namespace.run.report.note(namespace.path + built_in.path, text, "tune it again if you need them")
