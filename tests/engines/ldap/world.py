"""A server whose ldap engine manages a directory in memory."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Response
from tests.clients import Client, client, is_done
from tests.support.directories import MemoryDirectory
from tests.support.fakes import data_of
from tests.support.loops import run_until

BASE = "dc=corp,dc=example"
PEOPLE = f"ou=people,{BASE}"
KEEPER = f"cn=keeper,{BASE}"
WAIT_SECONDS_MAX = 30
USERS = ("alice", "bob", "svc1", "svc2", "svc3")
CONFIG = {"url": "ldap://directory.example", "binddn": KEEPER, "bindpass": "keeper-0", "userdn": PEOPLE}
ENTRY = f"dn: cn={{{{.Username}}}},{PEOPLE}\n"
CREATE = f"{ENTRY}objectClass: person\ncn: {{{{.Username}}}}\nsn: x\nuserPassword: {{{{.Password}}}}\n"
DELETE = f"{ENTRY}changetype: delete\n"


class World:
    def __init__(self, vault: Client, directory: MemoryDirectory) -> None:
        self.vault, self.directory = vault, directory

    def configure(self, **fields: object) -> Outcome:
        return self.vault.write("ldap/config", CONFIG | fields)

    def opens(self, user: str, password: str) -> bool:
        return self.directory.opens(f"cn={user},{PEOPLE}", password)

    def write_role(self, name: str = "app", **fields: object) -> Outcome:
        return self.vault.write(f"ldap/role/{name}", {"creation_ldif": CREATE, "deletion_ldif": DELETE} | fields)

    def credentials(self, path: str = "creds/app") -> tuple[dict[str, Any], str]:
        """Return new credentials and their lease."""
        response = self.vault.read(f"ldap/{path}")
        assert isinstance(response, Response), response
        assert response.lease is not None
        return data_of(response), response.lease.lease_id

    def pass_time(self, seconds: float) -> None:
        """Let time pass; what is due then begins."""
        self.vault.fake.clock.advance(seconds)
        self.vault.fake.vault.jobs._wake.set()
        self.vault.fake.vault.background._wake.set()

    def wait(self, condition: Callable[[], bool]) -> None:
        run_until(self.vault.run, condition)


def memory_directory(monkeypatch: pytest.MonkeyPatch) -> MemoryDirectory:
    """Return the directory that all ldap engines of this test talk to."""
    directory = MemoryDirectory({KEEPER: "keeper-0"} | {f"cn={name},{PEOPLE}": f"{name}-0" for name in USERS})
    monkeypatch.setattr("conclave.providers.ldap.sessions.connected", directory.connected)
    return directory


@contextmanager
def ldap_world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    directory = memory_directory(monkeypatch)
    with client() as vault:
        assert is_done(vault.write("sys/mounts/ldap", {"type": "ldap"}))
        world = World(vault, directory)
        assert is_done(world.configure())
        yield world
