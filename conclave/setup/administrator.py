"""The policy of a cluster's first administrator, and how long a login lasts. `cli/setup/founding.py` writes both."""

from typing import Final

POLICY_NAME: Final = "admin"
LOGIN_TTL: Final = "8h"
# Only the most specific rule for a path decides, and rules for the same path are merged. So at the paths that the policy
# "default" names, this policy needs rules of its own, which add capabilities to those of "default".
POLICY: Final = """\
path "*" {
  capabilities = ["create", "read", "update", "patch", "delete", "list", "scan", "recover", "subscribe", "sudo"]
  subscribe_event_types = ["*"]
}

# The policy "default" has rules for these paths, so "*" does not apply to them.
path "cubbyhole/*"                                   { capabilities = ["scan", "recover"] }
path "sys/leases/lookup"                             { capabilities = ["list", "sudo"] }
path "identity/entity/id/{{identity.entity.id}}"     { capabilities = ["update", "delete"] }
path "identity/entity/name/{{identity.entity.name}}" { capabilities = ["update", "delete"] }
"""
