"""The ldap engine with a real directory: what the one in memory cannot show."""

from collections.abc import Iterator

import pytest
from msgspec.structs import replace

from conclave.sdk.connectors.ldap_client import DirectoryRejection, connected
from conclave.sdk.engine import Response
from conclave.sdk.errors import Unavailable
from tests.clients import client, is_done, rejection
from tests.engines.ldap.world import CREATE, DELETE
from tests.support.fakes import data_of
from tests.support.slapd import ADMIN, PEOPLE, Slapd, slapd_server


@pytest.fixture
def server() -> Iterator[Slapd]:
    with slapd_server() as server:
        yield server


def opens(server: Slapd, dn: str, password: str) -> bool:
    try:
        with connected(server.settings(dn, password)):
            return True
    except DirectoryRejection:
        return False


def test_entries_and_passwords_are_those_of_the_directory(server: Slapd) -> None:
    alice = server.add_person("alice")
    config = {"url": server.url, "binddn": ADMIN[0], "bindpass": ADMIN[1], "userdn": PEOPLE}
    with client() as vault:
        vault.write("sys/mounts/ldap", {"type": "ldap"})
        assert is_done(vault.write("ldap/config", config))

        assert is_done(vault.write("ldap/static-role/web", {"username": "alice", "rotation_period": 60}))
        assert opens(server, alice, vault.data("ldap/static-cred/web")["password"])
        assert not opens(server, alice, "alice-0")

        vault.write("ldap/role/app", {"creation_ldif": CREATE, "deletion_ldif": DELETE})
        made = vault.read("ldap/creds/app")
        assert isinstance(made, Response)
        assert made.lease is not None
        (dn,), password = data_of(made)["distinguished_names"], data_of(made)["password"]
        assert opens(server, dn, password)
        assert is_done(vault.write("sys/leases/revoke", {"lease_id": made.lease.lease_id, "sync": True}))
        assert not opens(server, dn, password)


def test_nothing_is_sent_if_the_directory_lacks_starttls(server: Slapd) -> None:
    with pytest.raises(Unavailable, match="startTLS failed"), connected(replace(server.settings(), starts_tls=True)):
        pass


def test_an_entry_that_cannot_be_deleted_loses_its_password_until_the_role_is_corrected(server: Slapd) -> None:
    config = {"url": f"{server.url}/{PEOPLE}", "binddn": ADMIN[0], "bindpass": ADMIN[1]}
    with client() as vault:
        vault.write("sys/mounts/ldap", {"type": "ldap"})
        assert is_done(vault.write("ldap/config", config))
        vault.write("ldap/role/app", {"creation_ldif": CREATE, "deletion_ldif": DELETE})
        made = vault.read("ldap/creds/app")
        assert isinstance(made, Response)
        assert made.lease is not None
        (dn,), password = data_of(made)["distinguished_names"], data_of(made)["password"]
        server.add(f"ou=own,{dn}", {"objectClass": ["organizationalUnit"], "ou": ["own"]})

        assert "Result Code 66" in rejection(vault.write(f"sys/leases/revoke/{made.lease.lease_id}"))
        assert not opens(server, dn, password)

        vault.write("ldap/role/app", {"deletion_ldif": DELETE.replace("dn: ", "dn: ou=own,") + "\n" + DELETE})
        assert is_done(vault.write(f"sys/leases/revoke/{made.lease.lease_id}"))
