"""Namespaces with administrators and accounts in an external system, for tests."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Operation, Response
from tests.clients import Client, auth_of, client
from tests.core.leases.test_secret_leases import World
from tests.support.accounts import Accounts, Outside
from tests.support.fakes import data_of

SEAL = 'seal "shamir" { shares = 3 threshold = 2 }'
ALL = '["create", "read", "update", "patch", "delete", "list", "scan", "sudo"]'


def token_for(vault: Client, namespace: str, *paths: str, **fields: Any) -> str:
    """Return a token of a namespace that may do everything at these paths."""
    policy = "\n".join(f'path "{path}" {{ capabilities = {ALL} }}' for path in paths)
    data_of(vault.write(f"{namespace}sys/policies/acl/granted", {"policy": policy}))
    return auth_of(vault.write(f"{namespace}auth/token/create", {"policies": ["granted"], **fields})).client_token


class Within(Client):
    """A client that sends the header of a namespace."""

    def __init__(self, vault: Client, namespace: str) -> None:
        super().__init__(vault.fake, vault._loop)
        self.namespace = namespace

    def ask(self, operation: Operation, path: str, fields: Any = None, **more: Any) -> Outcome:
        return super().ask(operation, path, fields, namespace=self.namespace, **more)


class Teams(World):
    """A vault whose namespaces have `kv/a` with their own path, and accounts at `outside/`."""

    shares: list[str]

    def create(self, name: str, parent: str = "", **fields: Any) -> None:
        made = data_of(self.vault.write(f"{parent}sys/namespaces/{name}", fields))
        if "key_shares" in made:
            self.shares = made["key_shares"]
            self.unseal(name)
        for path, body in {
            "sys/mounts/kv": {"type": "kv"},
            "kv/a": {"where": made["path"]},
            "sys/mounts/outside": {"type": "accounts"},
            "outside/roles/app": {},
        }.items():
            data_of(self.vault.write(made["path"] + path, body))

    def unseal(self, name: str) -> None:
        for share in self.shares[:2]:
            data_of(self.vault.write(f"sys/namespaces/{name}/unseal", {"key": share}))

    def lease(self, namespace: str, **more: Any) -> str:
        response = self.vault.read(f"{namespace}outside/creds/app", **more)
        assert isinstance(response, Response), response
        assert response.lease is not None
        return response.lease.lease_id

    def settle(self) -> None:
        super().settle()
        self.vault.turn(600)

    def records(self) -> dict[bytes, bytes]:
        """Return the whole state, after the background work."""
        self.settle()
        self.vault.run(self.vault.fake.store.flush())
        reader = self.vault.fake.overlay.open_reader()
        try:
            return dict(reader.pairs(b""))
        finally:
            reader.close()


@contextmanager
def started_teams() -> Iterator[Teams]:
    """Yield a vault with the namespaces `team/` and `team/app/`."""
    outside = Outside()
    with client({"accounts": Accounts(outside)}) as vault:
        teams = Teams(vault, outside)
        teams.create("team")
        teams.create("app", "team/")
        yield teams
