"""Adds to the report of an import from Vault or OpenBao the records that no importer takes.

These are the records of features that Conclave lacks, and data that belongs to no mount. The paths here are those in the old
server's storage, which its API shows below `sys/raw/`.
"""

from typing import Final

from conclave.importing.context import Import, NamespaceImport
from conclave.system.replication.importing import external_keys, mounts, namespaces, policies, quotas, settings

_LOCKED_USERS: Final = "core/login/lockedUsers/"
_SHARED_DIRECTORIES: Final = ("core", "sys")
"""In these, each feature has its own directory, so the first two segments of a path name the feature."""
_TRANSLATED: Final = (
    *("audit/", "auth/", "logical/", "namespaces/"),
    *("core/audit", "core/auth", "core/local-", "core/mounts", "core/keyring", "core/wrapping/"),
    *("sys/expire/", "sys/login-mfa/", "sys/mfa/", "sys/token/"),
    _LOCKED_USERS,
    external_keys.CONFIGS,
    external_keys.KEYS,
    mounts.PLUGIN_CATALOG,
    namespaces.NAMESPACES,
    policies.POLICIES,
    policies.PASSWORD_POLICIES,
    *quotas.KNOWN_PATHS,
    *settings.KNOWN_PATHS,
)
"""The prefixes of the records that the import handles. Any other record is reported as unknown.

Most of `core/` need not be listed, because the command that reads the snapshot (`migration/snapshot.py`) does not send it. It
withholds the old cluster's own records, and names the unknown ones of `core/` in `header.left_out`.
"""


def report_leftovers(run: Import) -> None:
    for each in run.header.left_out:
        run.report.skip(each.path, each.reason, each.remedy)
    for namespace in run.namespaces.values():
        _report_unknown_records(namespace)
        _report_data_of_no_mount(namespace)
        _report_locked_users(namespace)
    for name, _ in run.source.items(mounts.PLUGIN_CATALOG):
        remedy = "use a built-in engine or method, or keep the old server for the plugin's clients"
        run.report.skip(f"sys/plugins/catalog/{name}", "Conclave runs no external plugins", remedy)


def _report_unknown_records(namespace: NamespaceImport) -> None:
    """Report each directory of a feature once; the names in it may be confidential."""
    last = ""  # the feature of the previous path
    for path in namespace.source.other_paths(_TRANSLATED):
        segments = path.split("/")
        depth = 2 if segments[0] in _SHARED_DIRECTORIES else 1
        feature = "/".join(segments[:depth])
        if feature != last:
            reason = "these records belong to a feature that Conclave does not know"
            remedy = "check that you do not rely on it, above all as a restriction"
            namespace.run.report.skip(f"{namespace.path}sys/raw/{feature}", reason, remedy)
        last = feature


def _report_data_of_no_mount(namespace: NamespaceImport) -> None:
    source = namespace.source
    # The data of a secrets engine is in `logical/UUID/`, and that of an auth method in `auth/UUID/`.
    for table, directory in (("mounts", "logical/"), ("auth", "auth/")):
        known = {f"{entry.get('uuid')}/" for entry in mounts.entries(source, table)}
        for name in source.names(directory):
            if name not in known:
                path = f"{namespace.path}sys/raw/{directory}{name}"
                reason = "these records belong to no mount"
                namespace.run.report.skip(path, reason, "nothing: clients of the old server cannot reach them either")


def _report_locked_users(namespace: NamespaceImport) -> None:
    """Conclave counts failed logins in memory. The names are not shown: somebody may have typed a password there."""
    if count := sum(1 for _ in namespace.source.items(_LOCKED_USERS)):
        reason = f"lockouts after failed logins end with the import; the old server has {count}"
        namespace.run.report.skip(f"{namespace.path}sys/locked-users", reason, "list them there, and watch these users")
