"""Makes a restore revoke the leases that it drops.

A database user that was created after the snapshot has no lease in the restored state, so nothing would ever remove it. A
restore first prepares a copy of the snapshot, and this file adds the revocations to that copy before it is staged to replace
the live state.

The snapshot may also lack the lease's mount, connection or password. So the mount's live records are copied into a disabled
mount with a new id (`core/leases/disabled_mounts.py`), and each lease becomes a rollback job of that mount: a background
job that removes the lease's account. The jobs are committed with the restored state. So a failed restore revokes nothing,
and after a successful one, every leader retries until the account is gone. Then the mount's copy is deleted. Earlier releases
run these jobs, too.

If the snapshot has all of the mount's live records, the mount is not copied. The jobs then use the mount itself, and so get
its new password after a later rotation.

The copy of a namespace's mount never lies in the root namespace, whose mounts may use the node's own credentials. It keeps
the key of a sealable namespace.

A generator of `None` here yields between short steps of its work, so that its caller can let other requests run.
"""

from collections.abc import Generator, Iterable, Iterator
from typing import Final

from msgspec import structs

from conclave.core.background.namespace_lifecycle import begin_deletion, create
from conclave.core.leases.disabled_mounts import keep_disabled
from conclave.core.leases.secret_leases import encrypted, plan_rollback
from conclave.core.leases.store import LeaseRecord
from conclave.core.routing.mounts import Mount
from conclave.core.routing.namespaces import Namespace
from conclave.core.seal.namespace_seals import keys_of
from conclave.core.state.mount_index import index_mount
from conclave.core.state.namespace_view import fingerprint
from conclave.core.state.view import AREA_UNSEALED, NamespaceView, StateView
from conclave.crypto.primitives import new_uuid
from conclave.sdk.records import Records

PIECE_NAMES: Final = 64
"""Names that are decrypted at once."""


class DroppedLeases:
    """The revocations of one restore; `restored` is the root namespace in a copy of the snapshot."""

    def __init__(self, restored: StateView) -> None:
        self._restored = restored
        # By the uuid of a live mount: the namespace and the uuid of the mount that revokes its leases in the restored state.
        self._copies: dict[str, tuple[Namespace, str]] = {}

    def add(self, live: StateView, mount: Mount, lease: LeaseRecord) -> Iterator[None]:
        """Plan the revocation of a lease, in short steps; `live` is the namespace of its mount."""
        if mount.uuid not in self._copies:
            yield from self._copy(live, mount)
        namespace, uuid = self._copies[mount.uuid]
        view = with_key(self._restored, namespace)
        plan_rollback(view, encrypted(view, structs.replace(lease, mount_uuid=uuid)))

    def _copy(self, live: StateView, mount: Mount) -> Iterator[None]:
        """Fill in `_copies` for a live mount, copying its records unless the snapshot has all of them."""
        view = with_key(self._restored, self._namespace_for(live))
        source = live.mount_storage(mount.uuid)
        restored = view.mount_storage(mount.uuid)
        # `yield from` passes on the short steps of `_has_all`, and has its result as the value.
        if mount.uuid in view.router.by_uuid and (yield from _has_all(restored, source)):
            self._copies[mount.uuid] = view.namespace, mount.uuid
            return
        # The copy serves no request. `index_mount`, which records the copy's namespace, would still register its headers.
        copy = structs.replace(mount, uuid=new_uuid(view.random), passthrough_request_headers=[])
        keep_disabled(view, copy)
        index_mount(view, copy)
        target = view.mount_storage(copy.uuid)
        for path in paths_below(source):
            if (value := source.get(path)) is not None:
                target.put(path, value)
            yield None
        self._copies[mount.uuid] = view.namespace, copy.uuid

    def _namespace_for(self, live: StateView) -> Namespace:
        """Return the namespace of the restored state in which the copy of a mount of `live` goes.

        That is the same namespace, or else its nearest ancestor with the same key, but never the root namespace instead of
        another. If the snapshot has no such namespace, a substitute is created.
        """
        # For the namespace "a/b/", this tries "a/b/" and then "a/". The root namespace is tried only for its own mounts.
        for namespace in reversed(live.namespaces.lineage(live.namespace)):
            if restored := self._restored.namespaces.get(namespace.id):
                return restored
            if namespace.seal is not None:  # Its ancestors have another key.
                break
        # `namespace` is the last one tried: the nearest with a seal, or else the one directly below the root namespace.
        return self._substitute(namespace)

    def _substitute(self, lost: Namespace) -> Namespace:
        """Add a namespace with the id and the key of one that the snapshot lacks, and begin its deletion at once.

        It gets another path, because the snapshot may use that of the lost one.
        """
        root = self._restored
        key = keys_of(lost.seal, root.namespace_keys[lost.id]) if lost.seal else None
        new_ids = (lost.id, "")  # the same id, and a new uuid
        namespace = create(root, f"dropped-{lost.id}", metadata={}, seal=lost.seal, key=key, ids=new_ids)
        if key is not None:  # A namespace with a seal starts sealed. This record unseals it.
            root.area(AREA_UNSEALED).put(lost.id, fingerprint(key))
        begin_deletion(with_key(root, namespace))
        return namespace


def _has_all(storage: Records, wanted: Records) -> Generator[None, None, bool]:
    """Return whether `storage` has each record of `wanted`, with the same value."""
    for path in paths_below(wanted):
        if storage.get(path) != wanted.get(path):
            return False
        yield None
    return True


def with_key(root: StateView, namespace: Namespace) -> StateView:
    """Return a namespace of a snapshot, with the key that this node holds today, even if it was sealed at that time."""
    if not namespace.seal_ids:
        return root.within(namespace)
    # The key that encrypts a namespace's data is that of the nearest namespace with a seal: itself, or one above it.
    seal_id = namespace.seal_ids[-1]
    owner = root.namespaces.get(seal_id) or namespace
    # `keys_of` picks, from the keys that the node holds today, those that the seal had at the time of the snapshot.
    return NamespaceView(root, namespace, keys_of(owner.seal, root.namespace_keys.get(seal_id, b"")))


def paths_at(storage: Records, path: str) -> Iterable[str]:
    """Return the paths below a directory, or the path itself if it has no slash at its end."""
    return paths_below(storage, path) if path.endswith("/") else [path]


def paths_below(storage: Records, directory: str = "", *, skipped: str | tuple[()] = ()) -> Iterator[str]:
    """Yield the paths of all records below a directory, unordered.

    Names directly in `directory` that start with `skipped` are left out. The default, an empty tuple, matches no name.
    """
    cursor = b""
    while True:
        names, cursor = storage.directory.list_piece(directory, cursor, limit=PIECE_NAMES)
        for name in names:
            if not name.startswith(skipped):
                yield from paths_below(storage, directory + name) if name.endswith("/") else [directory + name]
        if not cursor:
            return
