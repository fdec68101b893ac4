"""The ldap engine with a real directory: what the one in memory cannot show."""

from collections.abc import Iterator
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from conclave.providers.ldap.sessions import Session
from conclave.sdk.connectors.http_client import ConnectionLost
from conclave.sdk.connectors.ldap_client import Directory, DirectoryRejection, connected
from conclave.sdk.engine import Response
from conclave.sdk.errors import Unavailable
from tests.clients import client, is_done, rejection
from tests.engines.ldap.world import CREATE, DELETE
from tests.support.fakes import data_of
from tests.support.providers.google_fixtures import pass_time
from tests.support.slapd import ADMIN, GROUPS, PEOPLE, Slapd, slapd_server

pytestmark = pytest.mark.servers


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


# -- a failed request removes only what it has created --

APP = f"cn=app,{PEOPLE}"


@pytest.fixture
def vault(server):
    with client() as vault:
        vault.write("sys/mounts/ldap", {"type": "ldap"})
        vault.write("ldap/config", {"url": server.url, "binddn": ADMIN[0], "bindpass": ADMIN[1]})
        write_role(vault, creation_ldif=CREATE, deletion_ldif=DELETE, username_template="{{.RoleName}}")
        yield vault


def write_role(vault, **fields):
    assert is_done(vault.write("ldap/role/app", fields))


def found(server, base, filter_text):
    with connected(server.settings()) as directory:
        return [entry.dn for entry in directory.search(base, filter_text)]


@pytest.mark.parametrize("may_search", [True, False])
@pytest.mark.parametrize("has_rollback", [True, False])
def test_an_existing_entry_outlives_the_rollback(server, vault, monkeypatch, may_search, has_rollback):
    server.add_person("app")
    creation, deletion = (each.replace("{{.Username}}", "first") + "\n" + each for each in (CREATE, DELETE))
    deletion = deletion.replace(",ou=people", ", OU=People")
    write_role(vault, creation_ldif=creation, deletion_ldif=deletion, rollback_ldif=deletion * has_rollback)
    if not may_search:
        monkeypatch.setattr("conclave.engines.ldap.ownership._exists", AsyncMock(return_value=False))

    assert "Entry Already Exists" in rejection(vault.read("ldap/creds/app"))
    pass_time(vault, 60)

    assert opens(server, APP, "app-0")
    assert found(server, PEOPLE, "(objectClass=person)") == [APP]


@pytest.mark.parametrize(
    "searches",
    [[DirectoryRejection("missing", 32)] * 2, [DirectoryRejection("denied", 50), ["parent"]], [[], ["parent"]]],
)
def test_an_entry_that_cannot_be_searched_outlives_a_lost_rejection(server, vault, monkeypatch, searches):
    server.add_person("app")
    write_role(vault, creation_ldif=CREATE, deletion_ldif=DELETE)
    change = Session.change

    async def lose_rejections(*arguments, **options):
        try:
            await change(*arguments, **options)
        except DirectoryRejection:
            raise ConnectionLost("the response is lost") from None

    monkeypatch.setattr(Session, "read", AsyncMock(side_effect=searches))
    monkeypatch.setattr(Session, "change", lose_rejections)

    assert "the response is lost" in rejection(vault.read("ldap/creds/app"))
    pass_time(vault, 60)

    assert opens(server, APP, "app-0")


def test_a_rollback_removes_only_the_memberships_that_it_has_added(server, vault, monkeypatch):
    monkeypatch.setattr("conclave.engines.ldap.ownership._exists", AsyncMock(return_value=False))
    server.add_group("new", ADMIN[0])
    old = server.add_group("old", ADMIN[0], APP)
    join = "".join(
        f"\ndn: cn={each},{GROUPS}\nchangetype: modify\nadd: member\nmember: {APP}\n" for each in ("new", "old")
    )
    write_role(vault, creation_ldif=CREATE + join, deletion_ldif=DELETE + join.replace("add:", "delete:"))

    assert "Result Code 20" in rejection(vault.read("ldap/creds/app"))
    server.add_person("app")
    pass_time(vault, 60)

    assert found(server, GROUPS, f"(member={APP})") == [old]
    assert opens(server, APP, "app-0")


def test_a_request_that_could_not_log_in_deletes_nothing_later(server, vault):
    server.add_person("app")
    vault.write("ldap/config", {"bindpass": "wrong"})
    rejection(vault.read("ldap/creds/app"))

    vault.write("ldap/config", {"bindpass": ADMIN[1]})
    pass_time(vault, 60)

    assert opens(server, APP, "app-0")


def test_the_rollback_after_a_lost_response_spares_the_entry_of_the_next_request(server, vault, monkeypatch):
    change = Directory.change

    def lose_response(*arguments):
        monkeypatch.setattr(Directory, "change", change)
        change(*arguments)
        raise Unavailable("no response")

    monkeypatch.setattr(Directory, "change", lose_response)
    rejection(vault.read("ldap/creds/app"))
    pass_time(vault, 1)
    write_role(vault, deletion_ldif=DELETE.replace("ou=people", "OU=People"))
    issued = vault.read("ldap/creds/app")
    pass_time(vault, 60)

    assert opens(server, APP, data_of(issued)["password"])
    assert is_done(vault.write(f"sys/leases/revoke/{issued.lease.lease_id}"))
    assert not opens(server, APP, data_of(issued)["password"])


def test_a_revocation_removes_each_value_that_is_left_unless_a_later_lease_has_added_it(server, vault):
    group = server.add_group("team", ADMIN[0])
    for role, names in (("app", "abc"), ("other", "b")):
        join = f"dn: {group}\nchangetype: modify\nadd: member\n" + "".join(f"member: cn={each}\n" for each in names)
        vault.write(f"ldap/role/{role}", {"creation_ldif": join, "deletion_ldif": join.replace("add:", "delete:")})
    first = vault.read("ldap/creds/app").lease.lease_id
    server.delete(group)
    server.add_group("team", ADMIN[0], "cn=c")
    assert vault.read("ldap/creds/other").lease

    assert is_done(vault.write(f"sys/leases/revoke/{first}"))

    assert [each for each in "abc" if found(server, GROUPS, f"(member=cn={each})")] == ["b"]
