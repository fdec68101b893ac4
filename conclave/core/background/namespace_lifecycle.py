"""Creates namespaces, and deletes them in limited steps.

A deletion marks the record, which ends all access at once. Each later step finds its work in the state, so any leader can
continue:

    1. All leases end, and the mounts are disabled. Errands remove the accounts in other systems.
    2. When no lease is left, the built-in mounts and the areas are deleted, and then the record and the quotas.

A sealed namespace is abandoned: its leases cannot be read, so its accounts remain.
"""

from itertools import islice

from msgspec import structs

from conclave.core.leases.disabled_mounts import closed, closing_mounts
from conclave.core.leases.revocation import doom, end_mount, next_clearing_ns, revoke_all
from conclave.core.leases.store import leases_of
from conclave.core.policy.policies import PolicyStore
from conclave.core.quotas.rate_limits import RateLimitTable
from conclave.core.routing.mounts import FIXED_PATHS, NAMESPACE_TYPE_PREFIX, MountTable, record_name
from conclave.core.routing.namespaces import DEPTH_MAX, ID_CHARACTERS, Namespace, NamespaceSeal, check_name
from conclave.core.state.mount_index import set_home
from conclave.core.state.view import (
    AREA_BUSY,
    AREA_LEASES,
    AREA_MOUNTS,
    AREA_POLICIES,
    AREA_QUOTAS,
    AREA_UNSEALED,
    NAMESPACE_AREAS,
    NamespaceServices,
    Services,
)
from conclave.crypto.primitives import new_base62, new_uuid
from conclave.sdk.errors import InvalidRequest


def create(
    parent: Services, name: str, metadata: dict[str, str], seal: NamespaceSeal | None = None, key: bytes | None = None
) -> Namespace:
    """Create a child with the built-in mounts and the default policy; with a seal and its key, it starts sealed.

    Raises:
        InvalidRequest: the name is not available, or the parent is too deep.
    """
    check_name(name)
    above = parent.namespace
    if len(above.ancestors) >= DEPTH_MAX:
        raise InvalidRequest(f"namespaces can be nested {DEPTH_MAX} levels deep at most")
    mount_path = MountTable(parent.area(AREA_MOUNTS)).in_the_way(f"{name}/")
    if mount_path:
        raise InvalidRequest(f"new namespace conflicts with existing mount: {mount_path}")
    namespace_id = ""
    while parent.namespaces.get(namespace_id) is not None:
        namespace_id = new_base62(parent.random, ID_CHARACTERS)
    namespace = Namespace(
        id=namespace_id,
        uuid=new_uuid(parent.random),
        path=f"{above.path}{name}/",
        ancestors=(*above.ancestors, above.id),
        seal_ids=above.seal_ids if seal is None else (*above.seal_ids, namespace_id),
        metadata=metadata,
        seal=seal,
        created_ns=parent.now_ns,
    )
    parent.namespaces.put(namespace)
    services = parent.within(namespace) if seal is None else NamespaceServices(parent.root, namespace, key)
    mounts = MountTable(services.area(AREA_MOUNTS))
    for mount in mounts.create_defaults(services.random, services.now_ns, NAMESPACE_TYPE_PREFIX):
        set_home(services, mount)
    PolicyStore(services.area(AREA_POLICIES)).create_defaults(services.now_ns)
    return namespace


def begin_deletion(services: Services) -> None:
    """Start to delete an unsealed namespace without children."""
    services.namespaces.put(structs.replace(services.namespace, is_deleting=True, lock=""))
    revoke_all(services)


def abandon(services: Services) -> None:
    """Start to delete a sealed namespace, with its children."""
    services.namespaces.put(structs.replace(services.namespace, is_deleting=True, is_abandoned=True))
    services.root.area(AREA_UNSEALED).delete(services.namespace.id)
    services.note_chores()


def deletion_step(services: Services, limit: int) -> bool:
    """Do the next step in a namespace that has no other chores; return False if it must wait."""
    if services.namespace.is_abandoned:
        for child in islice(services.namespaces.children(services.namespace), 1):
            if not child.is_abandoned:
                abandon(services.within(child))
            return not child.is_abandoned
    elif services.is_sealed or next_clearing_ns(services) is not None:
        return False
    elif _disable_mount(services):
        return True
    elif closing_mounts(services) or services.area(AREA_LEASES).directory.count(limit=1):
        return False
    if not _doom_mount(services) and not _empty_area(services, limit):
        _remove(services)
    return True


def _disable_mount(services: Services) -> bool:
    mount = next((each for each in services.router.mounts if each.path not in FIXED_PATHS), None)
    if mount is not None:
        MountTable(services.area(AREA_MOUNTS)).remove(mount.path)
        end_mount(services, mount)
    return mount is not None


def _doom_mount(services: Services) -> bool:
    mount = next(iter(services.router.mounts or closing_mounts(services)), None)
    if mount is not None:
        services.area(AREA_MOUNTS).delete(record_name(mount.path))
        closed(services, mount)
        doom(services, mount.uuid)
    return mount is not None


def _empty_area(services: Services, limit: int) -> bool:
    for name in sorted(NAMESPACE_AREAS):
        directory = services.area(name).directory
        if directory.count(limit=1):
            directory.walk_delete(limit=limit)
            return True
    return False


def _remove(services: Services) -> None:
    namespace, root = services.namespace, services.root
    root.namespaces.remove(namespace)
    root.area(AREA_BUSY).delete(namespace.id)
    root.area(AREA_UNSEALED).delete(namespace.id)
    RateLimitTable(root.area(AREA_QUOTAS)).remove_mount(namespace.path)
    quotas = leases_of(root).quotas
    quotas.remove_mount(namespace.path)
    if namespace.is_abandoned:  # its leases stay in the table of expiry until they are due, but no longer count
        quotas.count_again()
