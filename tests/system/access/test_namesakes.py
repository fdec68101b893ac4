"""Other logins that may be the same person are named, and never blocked."""

import pytest

from conclave.sdk.errors import InvalidRequest
from conclave.testing.server import Server
from tests.support.approval_team import child
from tests.system.access.test_leaving import ALL, DENY, add_user, log_in, revoke, works


@pytest.fixture
def vault():
    with Server() as server:
        add_user(server)
        server.enable_auth("oidc")
        yield server


def add_login(vault, name, **metadata):
    """Store what a login through the provider leaves behind, and return the entity's id."""
    accessor = vault.read("sys/auth/oidc").data["accessor"]
    alias = {"name": name, "mount_accessor": accessor, "custom_metadata": metadata}
    return vault.write("identity/entity-alias", alias).data["canonical_id"]


def show(client, name):
    return client.read("sys/access/show", {"name": name}).data


def gaps(answer):
    return [each for each in answer["incomplete"] if each not in answer["caveats"]]


@pytest.mark.parametrize(
    ("name", "metadata"),
    [
        ("Dave@example.com", {}),
        ("CORP\\dave", {}),
        ("uid=dave,ou=people,dc=example", {}),
        ("182d5f75", {"email": "dave@example.com"}),
        ("182d5f75", {"contact": "dave@example.com"}),
    ],
)
def test_a_similar_login_is_named_in_both_directions(vault, name, metadata):
    add_login(vault, name, **metadata)

    assert gaps(show(vault, "userpass/dave"))[0].startswith(f"oidc/{name} is left out")
    assert "A first login" not in str(revoke(vault, "userpass/dave", dry_run=True))
    assert gaps(revoke(vault, f"oidc/{name}"))[-1] == (
        "userpass/dave is not blocked. If it is the same person, run `conclave access revoke userpass/dave`."
    )
    assert works(log_in(vault))
    assert "not blocked" not in str(revoke(vault, "userpass/dave"))


def test_two_subjects_with_one_address_name_each_other(vault):
    add_login(vault, "1", email="eve@example.com")
    add_login(vault, "2", email="eve@example.com")
    assert "oidc/2 is left out" in str(gaps(show(vault, "oidc/1")))


def test_colleagues_are_not_named(vault):
    add_login(vault, "eve@example.com", role="dave", site="paris")
    add_login(vault, "fred@example.com", role="dave", site="paris", manager="eve@example.com")
    assert gaps(show(vault, "eve@example.com")) == gaps(show(vault, "dave")) == []


def test_an_entity_in_a_namespace_is_named_with_its_command(vault):
    vault.write("sys/namespaces/team")
    entity_id = vault.in_namespace("team").write("identity/entity", {"name": "DAVE@example.com"}).data["id"]
    assert f"`conclave access show -namespace=team/ {entity_id}`" in gaps(show(vault, "dave"))[0]


def test_a_hidden_entity_is_not_named(vault):
    entity_id = add_login(vault, "dave@example.com")
    answer = show(vault.with_policy(f'{ALL}path "identity/entity/id/{entity_id}" {{ {DENY} }}'), "dave")
    assert "example.com" not in str(answer)
    assert "leaves out entities" in str(gaps(answer))


@pytest.mark.parametrize("ask", [show, revoke])
def test_a_short_name_gets_a_suggestion_and_no_guess(vault, ask):
    add_login(vault, "eve@example.com")
    with pytest.raises(InvalidRequest, match=r"did you mean oidc/eve@example\.com\?"):
        ask(vault, "eve")


def test_a_token_that_was_made_for_them_is_named(vault):
    token = child(vault, display_name="Dave")
    child(log_in(vault), display_name="dave")
    (gap,) = gaps(revoke(vault, dry_run=True))
    assert token.read("auth/token/lookup-self").data["accessor"] in gap


def test_single_sign_on_is_a_caveat_and_no_gap(vault):
    add_login(vault, "eve@example.com")
    for answer in show(vault, "eve@example.com"), revoke(vault, dry_run=True):
        assert answer["incomplete"] == answer["caveats"] != []


def test_the_policies_of_directory_groups_are_said_to_be_missing(vault):
    vault.enable_auth("ldap")
    vault.write("auth/ldap/users/eve", {"policies": "own"})
    assert gaps(show(vault, "eve")) == []
    vault.write("auth/ldap/groups/ops", {"policies": "operate"})
    assert "policies from ldap/ops" in gaps(show(vault, "eve"))[0]
