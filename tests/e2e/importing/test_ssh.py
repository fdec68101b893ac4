"""Records of older versions, and identity templates, in ssh mounts."""

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519

from tests.e2e.importing.accounts import RAW, store
from tests.e2e.importing.moves import PRODUCTS, started_move
from tests.e2e.importing.test_ssh_and_kubernetes import line

pytestmark = pytest.mark.suite("import")
USER_KEY = line(ed25519.Ed25519PrivateKey.generate().public_key())
TEMPLATE = "{{identity.entity.metadata.users}}"


def token_of(server, users):
    """Return a token whose entity has these users in its metadata."""
    server.write("auth/token/roles/any", allowed_entity_aliases="*")
    auth = server.write("auth/token/create/any", entity_alias=str(len(users)), policies=["sign"])["auth"]
    server.write(f"identity/entity/id/{auth['entity_id']}", metadata={"users": users})
    return auth["client_token"]


@pytest.fixture(scope="module", params=PRODUCTS)
def moved(request, tmp_path_factory):
    with started_move(tmp_path_factory.mktemp("move"), request.param, RAW) as move:
        source, usual = move.source, {"key_type": "ca", "allow_user_certificates": True}
        source.write("sys/mounts/ssh", type="ssh")
        source.write("ssh/config/ca", key_bits=2048)
        store(source, "ssh", "roles/old", **usual, allowed_user_key_lengths={"rsa": 2048}, ttl="")
        store(source, "ssh", "roles/dynamic", key_type="dynamic")
        source.write("ssh/roles/own", **usual, allowed_users=TEMPLATE, allowed_users_template=True)
        source.write("sys/policies/acl/sign", policy='path "ssh/sign/*" { capabilities = ["update"] }')
        move.tokens = {users: token_of(source, users) for users in ("ada", "ada,bob", "*")}
        move.run()
        yield move


def test_an_old_role_gets_the_defaults_of_its_time(moved):
    role = moved.target.read("ssh/roles/old")

    assert role["allowed_user_key_lengths"] == {"rsa": [2048]}
    assert (role["algorithm_signer"], role["not_before_duration"]) == ("ssh-rsa", 30)


def test_a_role_for_dynamic_keys_is_reported(moved):
    assert list(moved.findings("ssh/")) == ["ssh/roles/dynamic"]


@pytest.mark.parametrize("users", ["ada", "ada,bob", "*"])
def test_a_template_allows_the_same_users(moved, users):
    body = {"public_key": USER_KEY, "valid_principals": "ada"}

    old, new = (each.send("POST", "ssh/sign/own", body, moved.tokens[users]) for each in (moved.source, moved.target))

    assert new.status_code == old.status_code, (old.text, new.text)
