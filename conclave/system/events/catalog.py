"""The built-in event types. A test compares them with the source and the manual."""

from typing import Final

# For each source of events, its operations, separated by spaces. A type joins the two, as in "kv-v1/write".
_OPERATIONS: Final = {
    "auth": "enable tune disable move-from move-to",
    "aws": "rotate rotate-fail root-rotate root-rotate-fail",
    "azure": "root-rotate root-rotate-fail",
    "control-group": "request authorize deny withdraw release",
    "database": (
        "config-write config-delete reset reload role-create role-update role-delete creds-create "
        "static-role-create static-role-update static-role-delete static-creds-create static-creds-create-fail "
        "rotate rotate-fail root-rotate root-rotate-fail"
    ),
    "gcp": "rotate rotate-fail root-rotate root-rotate-fail",
    "identity": "oidc-key-rotate",
    "keyring": "rotate",
    "kubernetes-signer": "rotate",
    "kv-v1": "write delete",
    "kv-v2": (
        "data-write data-patch data-delete delete undelete destroy metadata-delete metadata-write metadata-patch "
        "config-write rotate-fail"
    ),
    "ldap": "rotate rotate-fail root-rotate root-rotate-fail",
    "lease": "issued renewed revoked expired",
    "mount": "enable tune disable move-from move-to",
    "namespace": "create update delete lock unlock seal unseal",
    "pki": (
        "issue sign revoke issuer-create issuer-update issuer-revoke issuer-delete default-issuer-change crl-rotate"
        " crl-rotate-fail"
    ),
    "policy": "write delete",
    "transit": "rotate",
}
EVENT_TYPES: Final = frozenset(f"{source}/{each}" for source, names in _OPERATIONS.items() for each in names.split())
