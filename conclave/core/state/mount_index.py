"""The namespace of each mount, for work that knows only the mount's id: jobs, open resources and sweeping.

*Sweeping* removes the expired records from a directory of a mount's storage (`core/background/sweeper.py`). The index lets
the sweeper find such mounts without opening every namespace.

The index is the *area* `mount-homes`, a top-level directory in the storage of the root namespace:

    <mount uuid>          the id of the mount's namespace
    swept/<mount uuid>    the directory to sweep, if there is one

Mounts of the root namespace have neither record. For the other mounts, this module also updates a summary for the listeners
(`core/routing/namespaces.py`): which mounts need client certificates, and which request headers they need.
"""

from typing import Final

from conclave.core.routing.mounts import FIXED_PATHS, Mount
from conclave.core.state.view import StateView

AREA_MOUNT_INDEX: Final = "mount-homes"
SWEPT: Final = "swept/"
LOCKED_USERS: Final = "locked-users/"
"""The directory of an auth mount's storage with its lockouts, which the core sweeps."""


def index_mount(view: StateView, mount: Mount) -> None:
    """Record that a new, tuned or moved mount is in the namespace of `view`."""
    if not view.namespace.id:  # This is the root namespace. The mount may have moved here from another one.
        unindex_mount(view, mount.uuid)
        return
    index = view.root.area(AREA_MOUNT_INDEX)
    index.put(mount.uuid, view.namespace.id.encode())
    engine = view.engine_of(mount)
    if engine is not None and engine.swept:
        index.put(SWEPT + mount.uuid, engine.swept.encode())
    elif mount.is_auth and view.mount_storage(mount.uuid).exists(LOCKED_USERS):
        index.put(SWEPT + mount.uuid, LOCKED_USERS.encode())
    if engine is not None and engine.reads_certificates:
        view.namespaces.note_certificates(mount.uuid, are_wanted=True)
    if mount.path not in FIXED_PATHS:  # Those are the built-in mounts, such as `sys/`.
        view.namespaces.pass_headers(mount.uuid, mount.passthrough_request_headers)


def unindex_mount(view: StateView, mount_uuid: str) -> None:
    """Remove the records of a mount."""
    index = view.root.area(AREA_MOUNT_INDEX)
    if index.delete(mount_uuid):
        index.delete(SWEPT + mount_uuid)
        view.namespaces.note_certificates(mount_uuid, are_wanted=False)
        view.namespaces.pass_headers(mount_uuid, ())


def view_of_mount(view: StateView, mount_uuid: str) -> StateView:
    """Return the records of a mount's namespace; those of the root namespace for an unknown mount."""
    # `recall` is a cached read, and the id of the root namespace is empty.
    namespace_id = view.root.area(AREA_MOUNT_INDEX).recall(mount_uuid, bytes) or b""
    return view.of(namespace_id.decode()) or view.root
