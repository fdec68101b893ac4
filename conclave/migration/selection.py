"""Which records of a snapshot go to the server, by their paths within a namespace. Pure.

Of `core/`, only the records in a list are sent. So the unseal key, the root key and their copies stay on the operator's
machine, whatever a later version of the source adds there.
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
"""Its members, seals and keys: nobody misses them in the new one."""


def is_sent(path: str) -> bool:
    return not path.startswith(_WITHHELD) or _SENT_OF_CORE.match(path) is not None


def unknown_feature(path: str) -> str:
    """Return the directory of a `core/` record that is withheld although it may matter; else an empty string."""
    if not path.startswith("core/") or path.startswith(_OF_THE_OLD_CLUSTER) or is_sent(path):
        return ""
    return "/".join(path.split("/", 2)[:2])
