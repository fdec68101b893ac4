"""conclave/sdk/connectors/ldap_client.py, with a real directory where one is needed."""

import socket
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

from conclave.sdk.connectors.ldap_client import (
    DirectoryRejection,
    DirectorySettings,
    Entry,
    EntryChange,
    ValueChange,
    check_tls,
    check_urls,
    connected,
    dn_value,
    filter_value,
    hidden,
    password_changes,
)
from conclave.sdk.errors import InvalidRequest, Unavailable
from tests.support.harness import Authority
from tests.support.servers import free_port
from tests.support.slapd import ADMIN, BASE, PEOPLE, Slapd, slapd_server


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("bob", "bob"),
        ('James "Jim" Smith, III', r"James \"Jim\" Smith\, III"),  # RFC 4514, section 4
        ("a+b<c>d;e=f\\g", r"a\+b\<c\>d\;e\=f\\g"),
        ("#1 ", r"\#1\ "),
        (" ", "\\ "),
        ("  ", "\\ \\ "),
        ("a\0b", r"a\00b"),
        ("Lučić", "Lučić"),
    ],
)
def test_a_value_is_escaped_for_a_dn(text: str, expected: str) -> None:
    assert dn_value(text) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("bob", "bob"),
        ("Parens R Us (for all your parenthetical needs)", r"Parens R Us \28for all your parenthetical needs\29"),
        ("*", r"\2a"),  # RFC 4515, section 4
        ("C:\\MyFile", r"C:\5cMyFile"),
        ("\0\0\0\4", "\\00\\00\\00\4"),
    ],
)
def test_a_value_is_escaped_for_a_filter(text: str, expected: str) -> None:
    assert filter_value(text) == expected


def test_addresses_are_a_list_with_commas() -> None:
    assert check_urls("ldap://a.example, LDAPS://[::1]:636/ ,ldap://127.0.0.1:389") == (
        *("ldap://a.example", "LDAPS://[::1]:636", "ldap://127.0.0.1:389"),
    )


def test_the_dn_of_an_address_is_ignored() -> None:
    assert check_urls("ldap://a/dc=example,dc=org?cn?sub, ldaps://b:636/o=My Corp\r\n") == ("ldap://a", "ldaps://b:636")


def test_a_password_in_an_address_is_not_quoted() -> None:
    with pytest.raises(InvalidRequest) as rejected:
        check_urls("ldap://admin:hunter,2@a")

    assert "hunter" not in str(rejected.value)


@pytest.mark.parametrize(
    "text",
    [
        "",
        ",",
        "a.example",
        "http://a.example",
        "ldap://",
        "ldap://a:0",
        "ldap://a:70000",
        "ldap://a,dc=b",
        "ldap://a/dc=b,http://c",
        "ldap://a/????!StartTLS",
    ],
)
def test_what_is_no_address_is_rejected(text: str) -> None:
    with pytest.raises(InvalidRequest, match="url"):
        check_urls(text)


def test_each_schema_keeps_passwords_in_its_own_way() -> None:
    assert password_changes("openldap", "pé") == [ValueChange("replace", "userPassword", ["pé".encode()])]
    assert password_changes("ad", "pé") == [ValueChange("replace", "unicodePwd", [b'"\0p\0\xe9\0"\0'])]
    assert [each.attribute for each in password_changes("racf", "p")] == ["racfPassword", "racfAttributes"]
    assert [each.attribute for each in password_changes("racf", "p", is_phrase=True)] == [
        *("racfPassPhrase", "racfAttributes"),
    ]


def test_messages_lose_their_passwords_the_longest_first() -> None:
    assert hidden("old-1-new, old-1", ["old-1", "", "old-1-new"]) == "[password], [password]"


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"authorities_pem": "x"}, "server tls cert"),
        ({"certificate_pem": "x"}, "client X509 key pair"),
        ({"tls_min_version": "ssl3"}, "tls_min_version"),
        ({"tls_min_version": "tls13", "tls_max_version": "tls12"}, "greater than or equal"),
    ],
)
def test_tls_settings_that_cannot_work_are_rejected(fields: dict[str, str], cause: str) -> None:
    with pytest.raises(InvalidRequest, match=cause):
        check_tls(DirectorySettings(("ldaps://a.example",), **fields))  # type: ignore[arg-type]


# -- with a directory --


@dataclass
class World:
    server: Slapd
    authority: str


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    authority = Authority(tmp_path_factory.mktemp("authority"))
    certificate, key = (file.read_text() for file in authority.issue("slapd"))
    with slapd_server((certificate, key)) as server:
        yield World(server, authority.file.read_text())


@pytest.mark.servers
def test_entries_are_added_found_changed_renamed_and_deleted(world: World) -> None:
    name = "B*b (the first), jr."
    world.server.add(
        f"cn={dn_value(name)},{PEOPLE}",
        {"objectClass": ["person"], "cn": [name], "sn": ["x"], "description": ["1", "2"]},
    )

    with connected(world.server.settings()) as directory:
        dn = directory.find_one(BASE, "cn", name)
        changes = [ValueChange("delete", "description", [b"1"]), ValueChange("replace", "sn", [b"y"])]
        directory.change(EntryChange("modify", dn, changes))
        found = directory.search(dn, "(objectClass=*)", scope="base", attributes=["sn", "description"])
        assert found == [Entry(dn, {"sn": [b"y"], "description": [b"2"]})]
        directory.change(EntryChange("rename", dn, new_name="cn=al", new_parent=BASE))
        assert [each.dn for each in directory.search(BASE, "(sn=y)", scope="one")] == [f"cn=al,{BASE}"]
        directory.change(EntryChange("delete", f"cn=al,{BASE}"))
        assert directory.search(BASE, "(sn=y)") == []
        with pytest.raises(DirectoryRejection, match="expected one matching entry, but received 0"):
            directory.find_one(BASE, "cn", "*")


@pytest.mark.servers
def test_a_rejection_has_the_code_and_its_name(world: World) -> None:
    with connected(world.server.settings()) as directory, pytest.raises(DirectoryRejection) as rejected:
        directory.change(EntryChange("delete", f"cn=nobody,{PEOPLE}"))

    assert rejected.value.code == 32
    assert str(rejected.value).startswith('LDAP Result Code 32 "No Such Object"')


@pytest.mark.servers
def test_the_first_valid_password_counts(world: World) -> None:
    dn = world.server.add_person("carol")

    with connected(world.server.settings(dn, "", "wrong-one", "carol-0")) as directory:
        assert directory.password == "carol-0"
    with pytest.raises(DirectoryRejection) as rejected, connected(world.server.settings(dn, "wrong-one")):
        pass

    assert rejected.value.is_login
    assert "Invalid Credentials" in str(rejected.value)
    assert "wrong-one" not in str(rejected.value)


@pytest.mark.servers
def test_an_empty_password_is_not_sent(world: World) -> None:
    """A directory would take it as a login of nobody, and succeed."""
    with (
        pytest.raises(DirectoryRejection, match="lack of configured password"),
        connected(replace(world.server.settings(), passwords=("",))),
    ):
        pass


@pytest.mark.servers
def test_nobody_can_search_too(world: World) -> None:
    with connected(DirectorySettings((world.server.url,))) as directory:
        assert directory.search(PEOPLE, "(ou=people)") == [Entry(PEOPLE, {})]


@pytest.mark.servers
@pytest.mark.parametrize("starts_tls", [True, False])
def test_connections_are_secured_and_certificates_checked(world: World, starts_tls: bool) -> None:
    url = world.server.url if starts_tls else f"ldaps://127.0.0.1:{world.server.secure_port}"
    trusting = replace(world.server.settings(), urls=(url,), starts_tls=starts_tls, authorities_pem=world.authority)

    with connected(trusting) as directory:
        assert directory.password == ADMIN[1]
    with connected(replace(trusting, authorities_pem="", is_insecure=True)) as directory:
        assert directory.password == ADMIN[1]
    with pytest.raises(Unavailable, match="the certificate is not trusted"):
        connected(replace(trusting, authorities_pem="")).__enter__()
    with pytest.raises(Unavailable, match=r"the certificate is not trusted.*localhost"):
        connected(replace(trusting, urls=(url.replace("127.0.0.1", "localhost"),))).__enter__()


@pytest.mark.servers
def test_addresses_are_tried_in_their_order(world: World) -> None:
    closed = f"ldap://127.0.0.1:{free_port()}"

    with connected(replace(world.server.settings(), urls=(closed, world.server.url))) as directory:
        assert directory.password == ADMIN[1]
    with pytest.raises(Unavailable) as away, connected(replace(world.server.settings(), urls=(closed,))):
        pass

    assert str(away.value) == f"{closed}: connection refused"


def test_a_directory_that_never_answers_is_given_up() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"ldap://127.0.0.1:{silent.getsockname()[1]}"
        settings = DirectorySettings((url,), "cn=a", ("b",), request_seconds=0.05)

        with pytest.raises(Unavailable, match="timed out"), connected(settings):
            pass


@pytest.mark.servers
@pytest.mark.parametrize(("scheme", "starts_tls"), [("ldap", False), ("ldap", True), ("ldaps", False)])
def test_a_silent_address_leaves_time_for_the_next(world, monkeypatch, scheme, starts_tls):
    monkeypatch.setattr("conclave.sdk.connectors.failover.FAILOVER_SECONDS", 0.3)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = f"{scheme}://127.0.0.1:{silent.getsockname()[1]}", world.server.url

        with connected(
            replace(world.server.settings(), urls=urls, starts_tls=starts_tls, is_insecure=True)
        ) as directory:
            assert directory.password == ADMIN[1]
