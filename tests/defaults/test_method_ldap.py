"""The auth method ldap with only its required fields."""

import pytest

from conclave.methods.ldap.settings import Config
from conclave.sdk.errors import PermissionDenied
from tests.clients import auth_of, client, is_done
from tests.support.login_defaults import check_deletion_ends_access, check_life_is_limited, raising, store
from tests.support.risks import mend, unsafe
from tests.support.slapd import slapd_server

COVERS = ["method ldap"]
CONFIG = "auth/ldap/config"
UPN = {"upndomain": "corp.example", "userattr": "givenName"}
BY_MAIL = {"userfilter": "(mail={{.Username}}@corp.example)", "userattr": "givenName"}
pytestmark = pytest.mark.servers


@pytest.fixture(scope="module")
def slapd():
    with slapd_server() as server:
        for name in ("kim1", "kim2"):
            address = [f"{name}@corp.example"]
            server.add_person(name, givenName=["Kim"], userPrincipalName=address, mail=address)
        yield server


@pytest.fixture
def vault():
    with client() as vault:
        vault.write("sys/auth/ldap", {"type": "ldap"})
        yield vault


def log_in(vault, name="kim1"):
    return vault.write(f"auth/ldap/login/{name}", {"password": f"{name.lower()}-0"}, token="")


def entities(vault):
    return len({auth_of(log_in(vault, name)).entity_id for name in ("kim1", "KIM1", "kim2")})


def test_a_token_gets_no_longer_life(vault, slapd):
    vault.write(CONFIG, slapd.login_config)

    check_life_is_limited(vault, log_in(vault))


def test_all_spellings_are_one_user_for_a_deletion_even_if_entries_keep_their_case(vault, slapd):
    vault.write(CONFIG, slapd.login_config | {"case_sensitive_names": True})
    vault.write("auth/ldap/users/Kim1", {"policies": "admin"})
    tokens = [auth_of(log_in(vault, name)).client_token for name in ("Kim1", "KIM1", "kim2")]

    vault.delete("auth/ldap/users/Kim1")

    lookups = [vault.read("auth/token/lookup-self", token=each) for each in tokens]
    assert [isinstance(each, PermissionDenied) for each in lookups] == [True, True, False]


def test_a_deleted_user_loses_the_tokens_of_any_spelling(vault, slapd):
    vault.write(CONFIG, slapd.login_config)
    vault.write("auth/ldap/users/Kim1", {"policies": "admin"})

    check_deletion_ends_access(vault, "auth/ldap/users/Kim1", lambda: log_in(vault, "KIM1"))


@pytest.mark.parametrize("fields", [UPN, BY_MAIL])
def test_namesakes_get_entities_of_their_own(vault, slapd, fields):
    vault.write(CONFIG, slapd.login_config | fields)

    assert (entities(vault), unsafe(raising(vault))) == (2, {})


def test_a_later_domain_does_not_merge_namesakes_either(vault, slapd):
    vault.write(CONFIG, slapd.login_config)

    assert "'username_as_alias' is now set" in vault.write(CONFIG, UPN).warnings[0]
    assert entities(vault) == 2


@pytest.mark.parametrize("fields", [{}, UPN | {"userattr": "sAMAccountName"}, UPN | {"username_as_alias": False}])
def test_a_unique_attribute_or_a_written_choice_keeps_the_alias(vault, slapd, fields):
    vault.write(CONFIG, slapd.login_config | fields)

    assert vault.data(CONFIG)["username_as_alias"] is False


def test_an_older_configuration_works_as_before_until_the_reports_command_mends_it(vault, slapd):
    store(vault, "ldap", "config", Config(**slapd.login_config | UPN | {"userattr": "givenname"}))
    assert is_done(vault.write(CONFIG, slapd.login_config | UPN))
    assert entities(vault) == 1

    mend(raising(vault), CONFIG)

    assert (entities(vault), unsafe(raising(vault))) == (2, {})
