"""The policy and the logins of a cluster's first administrator."""

from typing import Final

POLICY_NAME: Final = "admin"
LOGIN_TTL: Final = "8h"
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
