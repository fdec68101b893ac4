"""A role's `credential_config` is checked and shown as by Vault."""

import pytest

from conclave.sdk import InvalidRequest
from conclave.sdk.testing import Server


def written(kind, config):
    with Server() as vault:
        vault.mount("database")
        vault.write("database/roles/r", {"db_name": "db", "credential_type": kind, "credential_config": config})
        return vault.read("database/roles/r").data["credential_config"]


@pytest.mark.parametrize(("config", "bits"), [(None, 2048), ({"key_bits": "4096"}, 4096), ({"key_bits": 3072}, 3072)])
def test_a_role_for_keys_has_vaults_defaults(config, bits):
    assert written("rsa_private_key", config) == {"format": "pkcs8", "key_bits": bits}


@pytest.mark.parametrize(
    ("kind", "config", "words"),
    [
        ("client_certificate", None, "invalid key_type"),
        ("client_certificate", {"key_type": "rsa"}, "missing required common_name_template"),
        ("rsa_private_key", {"key_bits": "1"}, "invalid key_bits: 1"),
        ("rsa_private_key", {"format": "x"}, "invalid format: x"),
    ],
)
def test_an_unusable_credential_config_is_rejected(kind, config, words):
    with pytest.raises(InvalidRequest, match=f"credential_config validation failed: {words}"):
        written(kind, config)


def test_roles_are_listed_in_pages():
    with Server() as vault:
        vault.mount("database")
        for name in "abc":
            vault.write(f"database/roles/{name}", {"db_name": "db"})

        assert vault.list("database/roles", {"after": "a", "limit": 1}) == ["b"]


def test_a_role_that_cannot_create_accounts_gets_a_warning():
    with Server() as vault:
        vault.mount("database")

        written = vault.write("database/roles/r", {"db_name": "db", "credential_type": "rsa_private_key"})

        assert "cannot create accounts" in str(written)
