"""The other spellings and the other routes of requests to `sys/`. Policies judge them all alike.

A client must not avoid a `deny` by writing the same request in another way. Two tables prevent that:

* `SPELLINGS` says how the name in a path is normalised before policies see it: `policy/Admin/` becomes `policy/admin`.
  The class `Spelling` describes the options.
* `SAME_ROUTES` has groups of routes that serve the same request. A rule that restricts one route of a group also holds at the
  others. A request belongs to the first group that has its route (`Engine.same_routes`).
"""

from typing import Final

from conclave.formats.text import clean_value
from conclave.sdk.engine import Spelling

_LEASE_FOLDERS: Final = ("leases/", "")
"""Each route for leases exists twice: below `leases/`, and in an older form without that folder."""
_WITH_PATHS: Final = (
    *("audit", "audit-hash", "auth", "internal/ui/mounts", "mounts"),
    *("namespaces", "namespaces/api-lock/lock", "namespaces/api-lock/unlock"),
)


def _path_of_lease(lease_id: str) -> str:
    """Return the path of the request that has created a lease: "database/creds/app" for "database/creds/app/ID"."""
    return lease_id.rpartition("/")[0]


SPELLINGS: Final = (
    *(Spelling(f"{route}/{{path...}}", trims_slashes=True) for route in _WITH_PATHS),
    *(
        Spelling(f"{route}/{{name...}}", str.lower, trims_slashes=True)
        for route in ("policies/acl", "policies/detailed/acl", "policy")
    ),
    # A lease id starts with the path of a request, which is normalised for policies, too. The handler still gets the typed
    # id, because the leases of earlier releases have the path as their client typed it.
    *(
        Spelling(f"{folder}{verb}/{{id...}}", clean_value, keeps_typed=True, path_in=_path_of_lease)
        for folder in _LEASE_FOLDERS
        for verb in ("renew", "revoke")
    ),
    # A prefix of lease ids is such a path as a whole.
    *(
        Spelling(f"{folder}revoke-{how}/{{prefix...}}", trims_slashes=True, keeps_typed=True, path_in=str)
        for folder in _LEASE_FOLDERS
        for how in ("prefix", "force")
    ),
    Spelling("external-keys/configs/{config}/keys/{key}/grants/{mount...}", trims_slashes=True),
    Spelling("config/auditing/request-headers/{header}", str.lower, keeps_typed=True),
    Spelling("config/ui/headers/{header}", str.lower, keeps_typed=True),
)

SAME_ROUTES: Final = (
    ("auth/{path...}/tune", "mounts/auth/{path...}/tune"),
    ("auth/{path...}", "mounts/auth/{path...}"),
    ("policies/acl/{name...}", "policy/{name...}"),
    ("policies/acl", "policy"),
    ("leases/renew", "leases/renew/{url_lease_id...}", "renew", "renew/{url_lease_id...}"),
    ("leases/revoke", "leases/revoke/{url_lease_id...}", "revoke", "revoke/{url_lease_id...}"),
    ("leases/revoke-prefix/{prefix...}", "revoke-prefix/{prefix...}"),
    ("leases/revoke-force/{prefix...}", "revoke-force/{prefix...}"),
    ("namespaces/api-lock/lock", "namespaces/api-lock/lock/{path...}"),
    ("namespaces/api-lock/unlock", "namespaces/api-lock/unlock/{path...}"),
    ("rotate", "rotate/keyring"),
    ("rotate/config", "rotate/keyring/config"),
    # A restriction of `snapshot` also holds for `snapshot-force`. The reverse is not so: `snapshot` has its own group first.
    ("storage/raft/snapshot",),
    ("storage/raft/snapshot-force", "storage/raft/snapshot"),
    ("tools/hash", "tools/hash/{urlalgorithm}"),
    ("rotate/root/init", "rekey/init"),
    ("rotate/root/update", "rekey/update"),
    ("rotate/root/verify", "rekey/verify"),
    ("rotate/recovery/init", "rekey-recovery-key/init"),
    ("rotate/recovery/update", "rekey-recovery-key/update"),
    ("rotate/recovery/verify", "rekey-recovery-key/verify"),
    ("rotate/root/backup", "rekey/backup"),
    ("rotate/recovery/backup", "rekey/recovery-key-backup"),
    ("generate-root-token/attempt", "generate-root/attempt", "generate-root"),
    ("generate-root-token/update", "generate-root/update"),
)
