"""Which records of a snapshot go to the server, by their paths within a namespace. Pure.

A migration opens a snapshot of Vault or OpenBao, the *source*, on the operator's machine, and sends its records to a Conclave
server. Most records are sent. Of `core/`, however, only those that `_SENT_OF_CORE` names are sent. So the unseal key, the
root key and their copies stay on the operator's machine, whatever a later version of the source adds there.
"""

import re
from typing import Final

_WITHHELD: Final = (
    *("core/", "raftchunking/", "sys/counters/", "sys/billing/"),
    "sys/uiconfig_plaintext",  # an unencrypted copy of sys/uiconfig
    *("sys/expire/token/", "sys/token/accessor/", "sys/token/parent/"),  # indexes, which the server builds again
)
_SENT_OF_CORE: Final = re.compile(
    r"core/(?:(?:local-)?(?:mounts|auth|audit)|namespaces|plugin-catalog|login/lockedUsers|wrapping/jwtkey)(?:/|\Z)"
)
_OF_THE_OLD_CLUSTER: Final = (
    *("core/cluster/", "core/leader", "core/lock", "core/initialize-lock", "core/raft/", "core/migration"),
    *("core/hsm/", "core/seal-", "core/recovery-", "core/shamir-kek", "core/unseal-keys-backup"),
    *("core/master", "core/root-key", "core/keyring", "core/canary-keyring", "core/upgrade/"),
    *("core/index-header-hmac-key", "core/sscGenCounter/", "core/status/", "core/versions/"),
)
"""The old cluster's members, seals and keys. The new cluster does not need them, so `unknown_feature` does not name them."""


def is_sent(path: str) -> bool:
    return not path.startswith(_WITHHELD) or _SENT_OF_CORE.match(path) is not None


def unknown_feature(path: str) -> str:
    """Return the directory of a `core/` record that is withheld although it may matter; else an empty string.

    Such a record belongs to a feature that this module does not know. For "core/feature/a/b", the result is "core/feature".
    """
    if not path.startswith("core/") or path.startswith(_OF_THE_OLD_CLUSTER) or is_sent(path):
        return ""
    return "/".join(path.split("/", 2)[:2])
