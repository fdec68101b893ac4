"""Go sends an empty list or map as null, so null empties one."""

import pytest

from tests.clients import client, is_done, rejection


@pytest.fixture
def vault():
    with client() as vault:
        vault.write("sys/mounts/aws", {"type": "aws"})
        vault.write("sys/mounts/kv", {"type": "kv-v2"})
        vault.write("sys/auth/approle", {"type": "approle"})
        yield vault


@pytest.mark.parametrize(
    ("path", "field", "value", "others"),
    [
        ("aws/roles/a", "policy_arns", ["arn:aws:iam::1:policy/a"], {"credential_type": "iam_user"}),
        ("auth/approle/role/a", "token_policies", ["a"], {}),
        ("auth/token/roles/a", "allowed_policies", ["a"], {}),
        ("identity/entity/name/a", "policies", ["a"], {}),
        ("identity/group/name/a", "metadata", {"a": "b"}, {}),
        ("kv/metadata/a", "custom_metadata", {"a": "b"}, {}),
    ],
)
def test_null_empties_a_list_or_map_and_omitting_it_does_not(vault, path, field, value, others):
    vault.write(path, others | {field: value})
    vault.write(path, others)
    assert vault.data(path)[field] == value

    assert is_done(vault.write(path, {field: None}))

    assert not vault.data(path)[field]


def test_null_keeps_a_duration(vault):
    vault.write("auth/approle/role/a", {"token_ttl": 60})

    vault.write("auth/approle/role/a", {"token_ttl": None})

    assert vault.data("auth/approle/role/a")["token_ttl"] == 60


def test_a_policy_that_denies_the_empty_list_denies_null(vault):
    rule = 'path "auth/approle/role/a" { capabilities = ["update"]\ndenied_parameters = { token_bound_cidrs = [""] } }'
    vault.write("sys/policies/acl/p", {"policy": rule})
    vault.write("auth/approle/role/a", {"token_bound_cidrs": "10.0.0.0/8"})
    token = vault.new_token(policies=["p"]).client_token

    assert is_done(vault.write("auth/approle/role/a", {"token_bound_cidrs": "10.0.0.0/9"}, token=token))
    assert "PermissionDenied" in rejection(vault.write("auth/approle/role/a", {"token_bound_cidrs": None}, token=token))


def test_null_options_are_no_change_of_a_built_in_mount(vault):
    fields = {"options": None, "user_lockout_config": None, "audit_non_hmac_request_keys": ["a"]}

    assert is_done(vault.write("sys/mounts/cubbyhole/tune", fields))
