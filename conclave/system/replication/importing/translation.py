"""The order of the steps that translate the records of a Vault or OpenBao snapshot into Conclave's.

The translation runs in a thread. It writes to the *scratch* state, a temporary copy of this cluster's state, which
`imports.py` commits afterwards. An *obstacle* is an object that this cluster already has, and that is in the way of an
imported one.
"""

import itertools
from typing import Final

from conclave.importing.context import Import, MountImport
from conclave.system.replication.importing import (
    audit,
    external_keys,
    leases,
    leftovers,
    mounts,
    namespaces,
    policies,
    quotas,
    settings,
    target,
)

UNKNOWN_PATHS_SHOWN_MAX: Final = 5

_LATER: Final = {"identity": 1, "token": 2, "cubbyhole": 3}
"""The ranks of the mounts that are imported last. All other mounts have the rank 0.

Tokens refer to entities and to logins at other mounts, and cubbyholes to tokens.
"""


def translate(run: Import) -> None:
    """Write everything of the snapshot into the scratch state.

    Raises:
        InvalidRequest: the cluster has something in the way.
        Interrupted: `run.must_stop` was set.
    """
    _import_system(run)
    every_mount = [mount for namespace in run.namespaces.values() for mount in namespace.mounts.values()]
    # No quota may reject an imported lease, because that lease would never be revoked.
    with quotas.unlimited_leases(run):
        for mount in sorted(every_mount, key=lambda each: _LATER.get(each.record.engine_key, 0)):
            mount.importer.import_records(mount)
            mount.report_differences()
            _report_unknown_records(mount)
        for namespace in run.namespaces.values():
            leases.import_leases(namespace)
    leftovers.report_leftovers(run)
    namespaces.restore_seals(run)  # This seals namespaces, so it comes after all their records are written.


def _import_system(run: Import) -> None:
    """Import what the engines rely on, and reject the import before their long work if anything is in its way."""
    obstacles = target.Obstacles()
    target.find_identities_and_roles(run, obstacles)
    namespaces.import_namespaces(run, obstacles)
    for namespace in run.namespaces.values():
        mounts.import_mounts(namespace, obstacles)
        external_keys.import_external_keys(namespace, obstacles)
        policies.import_policies(namespace, obstacles)
        policies.import_password_policies(namespace, obstacles)
    settings.import_settings(run, obstacles)
    quotas.import_quotas(run, obstacles)
    obstacles.check()
    audit.import_audit_devices(run)


def _report_unknown_records(mount: MountImport) -> None:
    unknown_paths = mount.source.other_paths(mount.importer.known_paths)
    if paths := list(itertools.islice(unknown_paths, UNKNOWN_PATHS_SHOWN_MAX)):
        reason = f"it has records that Conclave does not know, such as {', '.join(paths)}"
        mount.note("", reason, "compare the mount on both servers")  # The empty path stands for the mount itself.
