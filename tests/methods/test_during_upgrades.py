"""Settings of jwt, cert and ldap that an older leader would ignore wait for the cluster version; the others do not."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.clients import Client, client, is_done, rejection
from tests.support.certificates import CA, issue
from tests.support.identity_provider import RSA, pem

KEYS = {"jwt_validation_pubkeys": pem(RSA)}


@pytest.fixture
def vault(monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    with client() as vault:
        for method in ("jwt", "cert", "ldap"):
            vault.write(f"sys/auth/{method}", {"type": method})
        monkeypatch.setattr(vault.fake.replica, "cluster_version", lambda: 3)
        yield vault


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("jwt/config", KEYS | {"provider_config": {"provider": "ibmisam"}}),
        ("jwt/config", KEYS | {"oidc_response_mode": "form_post"}),
        ("jwt/config", KEYS | {"unsupported_critical_cert_extensions": "1.2.3"}),
        ("jwt/config", {"jwks_pairs": [{"jwks_url": "unused"}]}),
        ("ldap/config", {"use_pre111_group_cn_behavior": True}),
        ("ldap/config", {"url": "ldap://directory.example/dc=example,dc=org"}),
        ("ldap/config/rotate-root", {}),
    ],
)
def test_a_new_setting_waits(vault: Client, path: str, fields: dict[str, Any]) -> None:
    response = rejection(vault.write(f"auth/{path}", fields))

    assert response.startswith("Unavailable")
    assert "upgrade" in response


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("jwt/config", KEYS | {"oidc_response_mode": "query", "oidc_response_types": "code", "provider_config": {}}),
        ("ldap/config", {"use_pre111_group_cn_behavior": False, "schema": "openldap"}),
        ("cert/config", {"role_cache_size": 200}),
        ("cert/certs/web", {"certificate": issue("CN=Root", None, CA).pem}),
    ],
)
def test_an_old_setting_does_not_wait(vault: Client, path: str, fields: dict[str, Any]) -> None:
    assert is_done(vault.write(f"auth/{path}", fields))
