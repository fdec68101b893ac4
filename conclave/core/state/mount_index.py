"""The namespace of each mount, for work that knows only the mount's id: errands, open resources and sweeping.

Area `mount-homes`: `<mount uuid>` the id of its namespace, `swept/<mount uuid>` the directory that its engine sweeps. Mounts
of the root namespace have neither.
"""

from typing import Final

from conclave.core.routing.mounts import FIXED_PATHS, Mount
from conclave.core.state.view import Services

AREA_HOMES: Final = "mount-homes"
SWEPT: Final = "swept/"


def set_home(services: Services, mount: Mount) -> None:
    """Record that a new, tuned or moved mount is in the namespace of `services`."""
    if not services.namespace.id:
        forget_home(services, mount.uuid)
        return
    homes = services.root.area(AREA_HOMES)
    homes.put(mount.uuid, services.namespace.id.encode())
    engine = (services.methods if mount.is_auth else services.engines).get(mount.engine_key)
    if engine is not None and engine.swept:
        homes.put(SWEPT + mount.uuid, engine.swept.encode())
    if engine is not None and engine.reads_certificates:
        services.namespaces.note_certificates(mount.uuid, are_wanted=True)
    if mount.path not in FIXED_PATHS:
        services.namespaces.pass_headers(mount.uuid, mount.passthrough_request_headers)


def forget_home(services: Services, mount_uuid: str) -> None:
    """Remove the records of a mount."""
    homes = services.root.area(AREA_HOMES)
    if homes.delete(mount_uuid):
        homes.delete(SWEPT + mount_uuid)
        services.namespaces.note_certificates(mount_uuid, are_wanted=False)
        services.namespaces.pass_headers(mount_uuid, ())


def home_of_mount(services: Services, mount_uuid: str) -> Services:
    """Return the records of a mount's namespace; those of the root namespace for an unknown mount."""
    namespace_id = services.root.area(AREA_HOMES).recall(mount_uuid, bytes) or b""
    return services.of(namespace_id.decode()) or services.root
