"""auth/token/ creates no token beyond its creator's rights, and reports no revocation that it did not do."""

import pytest

from conclave.core.tokens.imported import BATCH_KEYS
from conclave.core.tokens.roles import NAMES_MAX
from tests.clients import auth_of, client, is_done, rejection

TOO_MANY = [f"p{number}" for number in range(NAMES_MAX + 1)]


@pytest.fixture
def vault():
    with client() as vault:
        vault.write("sys/namespaces/team")
        yield vault


@pytest.mark.parametrize(
    ("path", "fields", "message"),
    [
        ("team/auth/token/create", {"policies": ["root"]}, "root tokens may not be created from a parent"),
        ("team/auth/token/create-orphan", {"policies": [" Root"]}, "root tokens may not be created from a parent"),
        ("team/auth/token/create", {"policies": ["a"], "id": "chosen"}, "specified in the root namespace"),
        ("auth/token/create", {"id": "two\nlines"}, "must be printable ASCII"),
        ("auth/token/create", {"policies": TOO_MANY}, "a token has at most"),
        ("auth/token/roles/r", {"disallowed_policies": TOO_MANY}, "a list of a role has at most"),
        ("auth/token/revoke-accessor", {}, "missing accessor"),
        ("auth/token/revoke-orphan", {}, "missing token ID"),
    ],
)
def test_even_root_is_rejected(vault, path, fields, message):
    assert message in rejection(vault.write(path, fields))


def test_a_token_in_a_child_namespace_needs_sudo(vault):
    policy = 'path "team/auth/token/create" { capabilities = ["update"] }'
    vault.write("sys/policies/acl/maker", {"policy": policy})
    token = vault.new_token(policies=["maker"]).client_token

    assert "sudo privileges required" in rejection(vault.write("team/auth/token/create", token=token))

    vault.write("sys/policies/acl/maker", {"policy": policy.replace('"update"', '"update", "sudo"')})
    assert auth_of(vault.write("team/auth/token/create", token=token))


def test_a_namespace_cannot_end_imported_batch_tokens(vault):
    assert "are in the root namespace" in rejection(vault.delete(f"team/auth/token/{BATCH_KEYS}"))


@pytest.mark.parametrize("name", ["app-prod-read", "app-dev-read"])
def test_each_part_of_a_glob_in_a_role_must_match_without_overlap(vault, name):
    assert is_done(vault.write("auth/token/roles/r", {"allowed_policies_glob": ["app-*-dev-*read"]}))

    assert auth_of(vault.write("auth/token/create/r", {"policies": ["app-a-dev-read"]}))
    assert "subset" in rejection(vault.write("auth/token/create/r", {"policies": [name]}))
