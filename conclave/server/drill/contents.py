"""Counts what a restored state has, for the report of `conclave backup drill`, which tests a backup on a temporary node.

The report names namespaces, mounts and audit devices, but no secret.
"""

from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from conclave.core.audit.broker import AuditTable
from conclave.core.audit.options import destination
from conclave.core.policy.store import PolicyStore
from conclave.core.routing.mounts import FIXED_PATHS, Mount
from conclave.core.routing.namespaces import ROOT_NAMESPACE
from conclave.core.state.view import AREA_AUDIT, StateView
from conclave.sdk.cooperative import cooperatively
from conclave.system.backup.dropped_leases import paths_below
from conclave.system.lifecycle.info import cluster_info_of

STEP_NAMES: Final = 1024
"""After counting this many names, let the event loop run, so that Ctrl-C can end the drill."""


class MountContents(Struct, frozen=True):
    """One mount, with its path from the root namespace. `secrets` is None unless its engine stores secrets by name."""

    path: str
    type: str
    records: int
    secrets: int | None


class ApiAuditDevice(Struct, frozen=True):
    """An audit device that was enabled through the API, and not by an `audit` block.

    It is a part of the state, so a restored node uses it, whatever the node's configuration says.
    """

    path: str
    type: str
    destination: str


class Contents(Struct):
    """A whole state. A namespace with its own seal stays sealed, so it adds to `records`, but has no policies or mounts."""

    cluster_name: str
    records: int
    policies: int = 0
    mounts: list[MountContents] = []
    sealed_namespaces: list[str] = []
    api_audit_devices: list[ApiAuditDevice] = []


async def contents_of(root: StateView, record_count: int) -> Contents:
    """Walk all namespaces of a state that does not change."""
    info = cluster_info_of(root)
    found = Contents(info.name if info else "", record_count)
    found.api_audit_devices = [
        ApiAuditDevice(each.path, each.type, destination(each.type, each.options))
        for each in AuditTable(root.area(AREA_AUDIT)).all()
        if not each.is_declared
    ]
    for namespace in (ROOT_NAMESPACE, *root.namespaces.descendants(ROOT_NAMESPACE)):
        view = root.within(namespace)
        if view.is_sealed:
            found.sealed_namespaces.append(namespace.path)
            continue
        found.policies += await _count(PolicyStore.of(view).names())
        # The built-in mounts, such as sys/, are left out.
        found.mounts += [await _mount(view, each) for each in view.router.mounts if each.path not in FIXED_PATHS]
    found.mounts.sort(key=lambda mount: mount.path)
    return found


async def _mount(view: StateView, mount: Mount) -> MountContents:
    await view.load_engines([mount])
    engine = view.engine_of(mount)
    storage = view.mount_storage(mount.uuid)
    secrets = None
    if engine is not None and engine.searchable:
        secrets = await _count(path for each in engine.searchable.directories for path in paths_below(storage, each))
    records = await _count(paths_below(storage))
    return MountContents(path=view.namespace.path + mount.path, type=mount.type, records=records, secrets=secrets)


async def _count(names: Iterator[str]) -> int:
    count = 0
    async for _ in cooperatively(names, STEP_NAMES):
        count += 1
    return count
