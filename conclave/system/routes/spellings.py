"""The other spellings and the other routes of requests to `sys/`. Policies judge them all alike."""

from typing import Final

from conclave.formats.text import clean_value
from conclave.sdk.engine import Spelling

_LEASES: Final = ("leases/", "")
"""Each route for leases has an older one without this folder."""
_WITH_PATHS: Final = (
    *("audit", "audit-hash", "auth", "internal/ui/mounts", "mounts"),
    *("namespaces", "namespaces/api-lock/lock", "namespaces/api-lock/unlock"),
)

SPELLINGS: Final = (
    *(Spelling(f"{route}/{{path...}}", trims_slashes=True) for route in _WITH_PATHS),
    *(
        Spelling(f"{route}/{{name...}}", str.lower, trims_slashes=True)
        for route in ("policies/acl", "policies/detailed/acl", "policy")
    ),
    # The leases of earlier releases have the path as their client typed it.
    *(
        Spelling(
            f"{folder}{verb}/{{id...}}", clean_value, keeps_typed=True, path_in=lambda name: name.rpartition("/")[0]
        )
        for folder in _LEASES
        for verb in ("renew", "revoke")
    ),
    *(
        Spelling(f"{folder}revoke-{how}/{{prefix...}}", trims_slashes=True, keeps_typed=True, path_in=str)
        for folder in _LEASES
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
    *(
        tuple(f"{folder}{verb}{lease}" for folder in _LEASES for lease in ("", "/{url_lease_id...}"))
        for verb in ("renew", "revoke")
    ),
    *(tuple(f"{folder}revoke-{how}/{{prefix...}}" for folder in _LEASES) for how in ("prefix", "force")),
    *((f"namespaces/api-lock/{verb}", f"namespaces/api-lock/{verb}/{{path...}}") for verb in ("lock", "unlock")),
    ("rotate", "rotate/keyring"),
    ("rotate/config", "rotate/keyring/config"),
    *(("storage/raft/snapshot",), ("storage/raft/snapshot-force", "storage/raft/snapshot")),  # in one direction
    ("tools/hash", "tools/hash/{urlalgorithm}"),
    *(
        (f"rotate/{key}/{step}", f"{older}/{step}")
        for key, older in (("root", "rekey"), ("recovery", "rekey-recovery-key"))
        for step in ("init", "update", "verify")
    ),
    ("rotate/root/backup", "rekey/backup"),
    ("rotate/recovery/backup", "rekey/recovery-key-backup"),
    ("generate-root-token/attempt", "generate-root/attempt", "generate-root"),
    ("generate-root-token/update", "generate-root/update"),
)
