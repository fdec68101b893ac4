"""A write warns if its entity is mistaken for the one behind a login."""

import pytest

from tests.clients import client, is_done


@pytest.fixture
def vault():
    with client() as vault:
        yield vault


@pytest.fixture
def entity_id(vault):
    vault.write("sys/auth/userpass", {"type": "userpass"})
    alias = {"name": "ann", "mount_accessor": vault.data("sys/auth")["userpass/"]["accessor"]}
    return vault.write("identity/entity-alias", alias).data["canonical_id"]


def test_disabling_by_a_login_name_names_the_right_entity_each_time(vault, entity_id):
    responses = [vault.write("identity/entity/name/Ann", {"disabled": True}) for _ in range(2)]

    assert all(each.has_only_advice and entity_id in each.warnings[1] for each in responses)


def test_a_new_entity_with_a_login_name_gets_a_warning(vault, entity_id):
    assert entity_id in vault.write("identity/entity", {"name": "ann"}).warnings[0]


def test_the_right_entity_gets_no_warning(vault, entity_id):
    assert is_done(vault.write(f"identity/entity/id/{entity_id}", {"name": "ann", "disabled": True}))


@pytest.mark.usefixtures("entity_id")
def test_a_hidden_entity_is_not_revealed(vault):
    vault.write("sys/policies/acl/own", {"policy": 'path "identity/entity" { capabilities = ["update"] }'})

    assert not vault.write(
        "identity/entity", {"name": "ann"}, token=vault.new_token(policies=["own"]).client_token
    ).warnings
