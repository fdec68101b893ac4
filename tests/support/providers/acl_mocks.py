"""The token APIs of Consul and Nomad in memory, and a server whose engine uses one of them."""

import uuid
from contextlib import contextmanager

from tests.clients import client, is_done
from tests.support.loops import run_until
from tests.support.outside import outside_server

TOKEN = "management-token"
NO_LEADER = 500, b"No cluster leader"


class _Mock:
    """Tokens by accessor. `spoil` replaces the responses to writes, after they had their effect.

    The next calls get the responses in `refusals`, and have no effect.
    """

    HEADER = ""
    UNKNOWN_CALLER_DELETES = 403, b"ACL token not found"

    def __init__(self):
        self.tokens, self.management, self.spoil = {}, TOKEN, None
        self.refusals = []

    def respond(self, asked):
        if self.refusals:
            return self.refusals.pop()
        path, token = asked.path.removeprefix("/v1/acl/"), asked.headers.get(self.HEADER)
        if path == "token/self":
            known = [{"SecretID": self.management}, *self.tokens.values()]
            return next(((200, each) for each in known if each["SecretID"] == token), (403, b"ACL not found"))
        if path == "bootstrap" and self.management is None:
            self.management = asked.body["BootstrapSecret"]
            response = 200, {"SecretID": self.management}
        elif token is None or token != self.management:
            return self.UNKNOWN_CALLER_DELETES if asked.method == "DELETE" else (403, b"ACL not found")
        else:
            response = self.serve(asked, path)
        return self.spoil if self.spoil and asked.method == "PUT" else response

    def create(self, fields):
        token = {"AccessorID": str(uuid.uuid4()), "SecretID": str(uuid.uuid4()), **fields}
        self.tokens[token["AccessorID"]] = token
        return 200, token


class ConsulMock(_Mock):
    """A current Consul Enterprise, with the legacy API until `has_legacy_api` is cleared."""

    HEADER = "x-consul-token"
    UNKNOWN_CALLER_DELETES = 404, b"Cannot find token to delete"
    THROTTLED = 503, b"rate limit exceeded for operation that can only be performed by the leader, try again later"
    has_legacy_api = True

    def serve(self, asked, path):
        kind, _, name = path.partition("/")
        if asked.method == "DELETE":
            if name not in self.tokens or self.tokens[name].get("Namespace") != asked.query.get("ns"):
                return 404, b"Cannot find token to delete"
            del self.tokens[name]
        elif kind == "token":
            return self.create(asked.body)
        elif not self.has_legacy_api:
            return 410, b"Endpoint for the legacy ACL system was removed"
        elif kind == "create":
            self.create({"SecretID": asked.body["ID"]})
            return 200, {"ID": asked.body["ID"]}
        else:
            self.tokens = {key: each for key, each in self.tokens.items() if each["SecretID"] != name}
        return 200, True


class NomadMock(_Mock):
    """A Nomad that ignores filters, as early versions do."""

    HEADER = "x-nomad-token"
    THROTTLED = 429, b"Your IP is issuing too many concurrent connections, please rate limit your calls"

    def serve(self, asked, path):
        if asked.method == "GET":
            return 200, list(self.tokens.values())
        if asked.method == "PUT":
            return self.create(asked.body)
        found = self.tokens.pop(path.removeprefix("token/"), None)
        return (200, None) if found else (400, b"Cannot delete nonexistent tokens")


class World:
    def __init__(self, vault, kind, mock, server):
        self.vault, self.kind, self.mock, self.server = vault, kind, mock, server

    def configure(self, **fields):
        return self.vault.write(f"{self.kind}/config/access", {"address": self.server.address, "token": TOKEN} | fields)

    def credentials(self):
        return self.vault.read(f"{self.kind}/creds/app")

    def revoke(self, response):
        return self.vault.write("sys/leases/revoke", {"lease_id": response.lease.lease_id, "sync": True})

    def wait(self, condition):
        run_until(self.vault.run, condition)


@contextmanager
def acl_world(kind):
    """Yield a configured mount with the role `app`."""
    mock, role = (ConsulMock(), "roles/app") if kind == "consul" else (NomadMock(), "role/app")
    with outside_server(mock.respond) as server, client() as vault:
        world = World(vault, kind, mock, server)
        assert is_done(vault.write(f"sys/mounts/{kind}", {"type": kind}))
        assert is_done(world.configure())
        assert is_done(vault.write(f"{kind}/{role}", {"policies": "reader"}))
        yield world
