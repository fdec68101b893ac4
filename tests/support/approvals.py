"""A guarded kv mount and three people, on any server with Vault's API."""

import json
from itertools import count

from conclave.client.api import Client
from conclave.client.errors import Rejected
from conclave.client.settings import Settings
from tests.support.harness import wait_until

ALL = ("read", "create", "update", "patch", "delete", "list")
_numbers = count()


def guarded_rule(path, controlled=ALL, group="leads", approvals=1, granted=ALL):
    return f"""path "{path}" {{
  capabilities = {json.dumps(granted)}

  control_group = {{
    ttl = "1h"

    factor "review" {{
      controlled_capabilities = {json.dumps(controlled)}

      identity {{
        group_names = ["{group}"]
        approvals   = {approvals}
      }}
    }}
  }}
}}
"""


class Office:
    """The tokens of alice and bob, who can approve, and of carol. The mount, the group and the policy are called `name`."""

    def __init__(self, address, root_token):
        self.address = address
        self.root = root = Client(Settings(address, root_token))
        self.name = name = f"prod{next(_numbers)}"
        self.secret = f"{name}/data/db"
        root.write(f"sys/mounts/{name}", {"type": "kv-v2"})
        wait_until(self._store, "the mount serves")
        self.guard()
        root.write("auth/token/roles/office", {"allowed_entity_aliases": ["*"]})
        people = [
            root.write(
                "auth/token/create/office", {"entity_alias": each + name, "display_name": each, "policies": [name]}
            ).auth
            for each in ("alice", "bob", "carol")
        ]
        self.alice, self.bob, self.carol = (each["client_token"] for each in people)
        root.write(f"identity/group/name/{name}", {"member_entity_ids": [each["entity_id"] for each in people[:2]]})

    def _store(self):
        try:
            return self.root.write(self.secret, {"data": {"password": "hunter2"}})
        except Rejected:
            return None

    def guard(self, path="", controlled=ALL, approvals=1, more="", *, requires_reason=False):
        rule = guarded_rule(path or f"{self.name}/*", controlled, self.name, approvals)
        if requires_reason:
            rule = rule.replace("ttl =", "require_reason = true\n    ttl =")
        review = 'path "sys/control-group/*" { capabilities = ["update"] }\n'
        self.root.write(f"sys/policies/acl/{self.name}", {"policy": rule + review + more})

    def decide(self, accessor, route="authorize", token="", **fields):
        return self.root.replaced(token=token or self.bob).write(
            f"sys/control-group/{route}", {"accessor": accessor, **fields}
        )

    def inbox(self):
        found = self.root.replaced(token=self.bob).list_names("sys/control-group/requests")
        return found.data["keys"] if found else []

    def stored(self):
        return self.root.read(self.secret).data["data"]
