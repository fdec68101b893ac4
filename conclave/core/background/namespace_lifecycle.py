"""Creates namespaces, and deletes them in limited steps.

A namespace can hold more records than one write may delete. So a deletion first marks the namespace's record, which ends all
access at once. `namespace_cleanup.py` runs the later steps. Each finds its work in the state, so any leader can continue:

    1. All leases are revoked, and the mounts are disabled. Jobs remove the accounts in external systems.
    2. When no lease is left, the built-in mounts and the areas are deleted, and then the record and the quotas.

An *area* is a directory of the core's own records, such as policies or tokens (`core/state/view.py`).

A namespace can have its own seal. If it is deleted while sealed, it is *abandoned*: its leases cannot be read, so the first
phase is left out, and its accounts in external systems remain.
"""

from msgspec import structs

from conclave.core.events.emitting import emit_namespace
from conclave.core.grants import former
from conclave.core.leases.disabled_mounts import disabled_mounts, forget_disabled
from conclave.core.leases.revocation import delete_later, next_clearing_ns, revoke_all, revoke_mount
from conclave.core.leases.store import leases_of
from conclave.core.policy.store import PolicyStore
from conclave.core.quotas.rate_limits import RateLimitTable
from conclave.core.routing.mounts import FIXED_PATHS, NAMESPACE_TYPE_PREFIX, MountTable, record_name
from conclave.core.routing.namespaces import DEPTH_MAX, ID_CHARACTERS, Namespace, NamespaceSeal, check_name
from conclave.core.state.mount_index import index_mount
from conclave.core.state.view import (
    AREA_BUSY,
    AREA_LEASES,
    AREA_MOUNTS,
    AREA_QUOTAS,
    AREA_UNSEALED,
    NAMESPACE_AREAS,
    NamespaceView,
    StateView,
)
from conclave.crypto.primitives import new_base62, new_uuid
from conclave.sdk.errors import InvalidRequest


def create(
    parent: StateView,
    name: str,
    metadata: dict[str, str],
    seal: NamespaceSeal | None = None,
    key: bytes | None = None,
    *,
    ids: tuple[str, str] = ("", ""),
) -> Namespace:
    """Create a child with the built-in mounts and the default policy; with a seal and its key, it starts sealed.

    An import passes in `ids` the id and the uuid that the namespace had at its source. The id is replaced if it is taken.

    Raises:
        InvalidRequest: the name is not available, or the parent is too deep.
    """
    check_name(name)
    above = parent.namespace
    if len(above.ancestors) >= DEPTH_MAX:
        raise InvalidRequest(f"namespaces can be nested {DEPTH_MAX} levels deep at most")
    mount_path = parent.router.in_the_way(f"{name}/")
    if mount_path:
        raise InvalidRequest(f"new namespace conflicts with existing mount: {mount_path}")
    namespace_id, uuid = ids
    while parent.namespaces.get(namespace_id) is not None:  # "" is taken, too: it is the id of the root namespace.
        namespace_id = new_base62(parent.random, ID_CHARACTERS)
    namespace = Namespace(
        id=namespace_id,
        uuid=uuid or new_uuid(parent.random),
        path=f"{above.path}{name}/",
        ancestors=(*above.ancestors, above.id),
        seal_ids=above.seal_ids if seal is None else (*above.seal_ids, namespace_id),
        metadata=metadata,
        seal=seal,
        created_ns=parent.now_ns,
    )
    parent.namespaces.put(namespace)
    view = parent.within(namespace) if seal is None else NamespaceView(parent.root, namespace, key)
    mounts = MountTable(view.area(AREA_MOUNTS))
    for mount in mounts.create_defaults(view.random, view.now_ns, NAMESPACE_TYPE_PREFIX):
        index_mount(view, mount)
    PolicyStore.of(view).create_defaults(view.now_ns)
    # Older nodes store grants in a former format (`core/grants/former.py`). If the parent is marked as free of those, the
    # upgrade is finished, and no node can write one any more. So the child gets the same mark.
    if not former.may_exist(parent):
        former.note_none_left(view)
    emit_namespace(parent, "namespace/create", namespace)
    return namespace


def begin_deletion(view: StateView) -> None:
    """Start to delete an unsealed namespace without children."""
    view.namespaces.put(structs.replace(view.namespace, is_deleting=True, lock=""))
    revoke_all(view)
    emit_namespace(view, "namespace/delete", view.namespace)


def abandon(view: StateView) -> None:
    """Start to delete a sealed namespace, with its children."""
    view.namespaces.put(structs.replace(view.namespace, is_deleting=True, is_abandoned=True))
    # Without this record, a namespace with its own seal is sealed on every node.
    view.root.area(AREA_UNSEALED).delete(view.namespace.id)
    view.note_cleanup()  # This marks it as busy, so that `namespace_cleanup.py` visits it.
    # `view.namespace` is still the record from before this call. If a deletion had begun, it has emitted the event.
    if not view.namespace.is_deleting:
        emit_namespace(view, "namespace/delete", view.namespace)


def deletion_step(view: StateView, limit: int) -> bool:
    """Do the next step of a deletion, which removes up to `limit` records of an area; return False if it must wait.

    Call it only if the namespace has no other cleanup to do.
    """
    if view.namespace.is_abandoned:  # Its children go first, one at a time.
        child = next(view.namespaces.children(view.namespace), None)
        if child is not None:
            if child.is_abandoned:  # The child's own steps are deleting it.
                return False
            abandon(view.within(child))
            return True
    else:  # Its mounts are disabled first, and their leases must end.
        # `next_clearing_ns` gives a time while revoked leases still await their deletion.
        if view.is_sealed or next_clearing_ns(view) is not None:
            return False
        # `FIXED_PATHS` are those of the built-in mounts, which stay until the second phase.
        mount = next((each for each in view.router.mounts if each.path not in FIXED_PATHS), None)
        if mount is not None:
            MountTable(view.area(AREA_MOUNTS)).remove(mount.path)
            revoke_mount(view, mount)
            return True
        # A disabled mount is kept until its jobs in external systems are done (`core/leases/disabled_mounts.py`).
        if disabled_mounts(view) or view.area(AREA_LEASES).directory.count(limit=1):
            return False
    # The second phase: no lease is left, or the namespace is abandoned and has no children.
    _delete_next_part(view, limit)
    return True


def _delete_next_part(view: StateView, limit: int) -> None:
    """Delete a mount; if none is left, records of an area; and if all areas are empty, the namespace itself."""
    mount = next(iter(view.router.mounts or disabled_mounts(view)), None)
    if mount is not None:
        view.area(AREA_MOUNTS).delete(record_name(mount.path))
        forget_disabled(view, mount)
        delete_later(view, mount.uuid)  # Other cleanup steps delete the mount's data before the next step here.
        return
    for name in sorted(NAMESPACE_AREAS):
        directory = view.area(name).directory
        if directory.count(limit=1):
            directory.walk_delete(limit=limit)
            return
    _remove(view)


def _remove(view: StateView) -> None:
    """Delete what the root namespace stores about an emptied namespace: its record, its marks, and the quotas at its path."""
    namespace = view.namespace
    root = view.root
    root.namespaces.remove(namespace)
    root.area(AREA_BUSY).delete(namespace.id)
    root.area(AREA_UNSEALED).delete(namespace.id)
    RateLimitTable(root.area(AREA_QUOTAS)).remove_mount(namespace.path)
    quotas = leases_of(root).quotas
    quotas.remove_mount(namespace.path)
    if namespace.is_abandoned:  # its leases stay in the table of expiry until they are due, but no longer count
        quotas.count_again()
