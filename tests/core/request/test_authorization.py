"""The words of a rejection: only a dead token is called invalid, because Vault's agent then logs in again."""

import pytest

from tests.clients import DEAD_TOKEN, auth_of, client, rejection
from tests.support.teams import SEAL, started_teams, token_for

PATHS = ("secret/data/a", "sys/internal/ui/mounts/secret", "sys/internal/ui/mounts", "sys/internal/help/secret")


@pytest.mark.parametrize("path", PATHS)
def test_a_revoked_token_is_invalid(path: str) -> None:
    with client() as vault:
        token = vault.new_token().client_token
        vault.write("auth/token/revoke", {"token": token})

        assert rejection(vault.read(path, token=token)) == DEAD_TOKEN
        assert rejection(vault.write("secret/data/a", {"data": {}}, token=token)) == DEAD_TOKEN


def test_a_live_token_without_rights_from_another_address_or_of_a_disabled_entity_is_not_invalid() -> None:
    with client() as vault:
        vault.write("auth/token/roles/bound", {"token_bound_cidrs": "192.0.2.0/24"})
        bound = auth_of(vault.write("auth/token/create/bound", {"policies": ["default"]}))
        vault.write("auth/token/roles/named", {"allowed_entity_aliases": "ann"})
        disabled = auth_of(vault.write("auth/token/create/named", {"policies": ["default"], "entity_alias": "ann"}))
        vault.write(f"identity/entity/id/{disabled.entity_id}", {"disabled": True})

        for auth in (vault.new_token(policies=["default"]), bound, disabled):
            rejected = rejection(vault.read("secret/data/a", token=auth.client_token))
            assert "permission denied" in rejected
            assert "invalid token" not in rejected


@pytest.mark.parametrize("path", PATHS[:2])
def test_a_token_of_another_namespace_is_not_invalid_even_while_that_is_sealed(path: str) -> None:
    with started_teams() as teams:
        teams.create("safe", seal=SEAL)
        token = token_for(teams.vault, "safe/", "*")

        assert "invalid token" not in rejection(teams.vault.read(path, token=token))
        teams.vault.write("sys/namespaces/safe/seal")
        assert rejection(teams.vault.read(path, token=token)) == "PermissionDenied: permission denied"
