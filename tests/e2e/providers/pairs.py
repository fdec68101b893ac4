"""The real Vault and Conclave, which get the same requests."""

import json
import re
from contextlib import contextmanager

from tests.e2e.importing.moves import started_move

_GENERATED = re.compile(
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"  # ids
    r"|(?<=/)[0-9A-Za-z]{24}\b"  # of leases
    r"|[0-9A-Za-z]{20}-\d{10}|\d{19,}"  # ends of names
    r'|(?<="password": ")[^"]+|\d{4}-\d\d-\d\dT[\d:.]+Z'
)
_COMPARED = ("data", "errors", "lease_duration", "lease_id", "renewable", "warnings")


def masked(value):
    """Return JSON data without the parts that differ each time."""
    return json.loads(_GENERATED.sub("*", json.dumps(value)))


class Pair:
    def __init__(self, vault, conclave):
        self.servers = vault, conclave

    def same(self, method, path, body=None, *, words=None):
        """Send a request to both, and return their JSON, which must agree. Errors need only share `words`, if given."""
        responses = [server.send(method, path, body) for server in self.servers]
        found = [each.json() if each.content else {} for each in responses]
        shown = [masked({name: each.get(name) or None for name in _COMPARED}) for each in found]
        assert responses[0].status_code == responses[1].status_code, (path, body, shown)
        if words is None:
            assert shown[0] == shown[1], (path, body)
        else:
            assert all(words in "".join(each["errors"]) for each in shown), (path, body, shown)
        return found

    def on_leases(self, operation, leased, **fields):
        """Let each server renew or revoke its lease; return the status and the lifetime, which must agree."""
        responses = [
            server.send("PUT", f"sys/leases/{operation}", {"lease_id": each["lease_id"], **fields})
            for server, each in zip(self.servers, leased, strict=True)
        ]
        found = {(each.status_code, each.json().get("lease_duration") if each.content else None) for each in responses}
        assert len(found) == 1, [each.text for each in responses]
        return found.pop()


@contextmanager
def started_pair(directory):
    with started_move(directory, "vault") as move:
        yield Pair(move.source, move.target)
