"""`config/acme`, and the role and issuer behind each directory."""

from typing import Any

import pytest

from conclave.sdk.engine import Response
from tests.clients import rejection
from tests.e2e.acme.conftest import API, NAME, ROLE, Authority


@pytest.fixture(autouse=True)
def _second_issuer(ca: Authority) -> None:
    ca.write("root/generate/internal", common_name="Second", issuer_name="second", key_type="ec", ttl="9000h")
    ca.write("roles/ops", **ROLE, ou="Ops", issuer_ref="second")
    ca.write("roles/unstored", no_store=True)


@pytest.mark.parametrize(
    ("directory", "policy", "issuer", "has_role"),
    [
        ("", "sign-verbatim", "First", False),
        ("", "role:ops", "Second", True),
        ("issuer/second/", "sign-verbatim", "Second", False),
        ("issuer/first/", "role:ops", "First", True),
        ("roles/ops/", "forbid", "Second", True),
        ("issuer/first/roles/ops/", "forbid", "First", True),
    ],
)
def test_a_directory_decides_issuer_and_role(
    ca: Authority, directory: str, policy: str, issuer: str, has_role: bool
) -> None:
    ca.write("config/acme", default_directory_policy=policy)

    certificate = ca.account(directory).obtain(NAME)

    assert certificate.issuer.rfc4514_string() == f"CN={issuer}"
    assert ("OU=Ops" in certificate.subject.rfc4514_string()) is has_role


@pytest.mark.parametrize(
    ("directory", "fields", "status"),
    [
        ("", {"enabled": False}, 404),
        ("", {"default_directory_policy": "forbid"}, 403),
        ("issuer/first/", {"default_directory_policy": "forbid"}, 403),
        ("roles/ops/", {"allowed_roles": "web"}, 403),
        ("issuer/second/", {"allowed_issuers": "default"}, 403),
        ("issuer/first/", {"allowed_issuers": "default"}, 200),
        ("roles/ops/", {"allowed_issuers": "first"}, 200),
        ("roles/unknown/", {}, 400),
        ("roles/unstored/", {}, 400),
        ("issuer/unknown/", {}, 400),
    ],
)
def test_the_settings_close_directories(ca: Authority, directory: str, fields: dict[str, Any], status: int) -> None:
    ca.write("config/acme", **fields)

    assert ca.send("GET", f"{API}pki/{directory}acme/directory").status == status


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"eab_policy": "sometimes"}, "invalid eab policy"),
        ({"default_directory_policy": "role:"}, "invalid default_directory_policy"),
        ({"default_directory_policy": "role:unstored"}, "no_store"),
        ({"default_directory_policy": "role:web", "allowed_roles": "ops"}, "must be in allowed_roles"),
        ({"allowed_roles": "web,*"}, "either '*' or"),
        ({"allowed_roles": ["a//"]}, "does not exist"),
        ({"allowed_issuers": ["a//"]}, "unable to find PKI issuer"),
        ({"dns_resolver": "dns.test:53"}, "IP:port"),
        ({"dns_resolver": "127.0.0.1"}, "IP:port"),
        ({"max_ttl": 0}, "greater than 0"),
    ],
)
def test_invalid_settings_change_nothing(ca: Authority, fields: dict[str, Any], message: str) -> None:
    before = ca.vault.data("pki/config/acme")

    assert message in rejection(ca.vault.write("pki/config/acme", fields))
    assert ca.vault.data("pki/config/acme") == before


def test_acme_can_be_disabled_after_its_role_was_deleted(ca: Authority) -> None:
    ca.write("config/acme", default_directory_policy="role:ops")
    ca.vault.delete("pki/roles/ops")

    assert ca.write("config/acme", enabled=False)["enabled"] is False


def test_the_operator_learns_of_a_missing_address_and_missing_headers(ca: Authority) -> None:
    ca.vault.write("sys/mounts/new", {"type": "pki"})
    early = rejection(ca.vault.write("new/config/acme", {"enabled": True}))
    assert early.startswith("InvalidReference"), "Terraform repeats the request only after the status 500"
    assert "config/cluster" in early
    ca.vault.write("new/config/cluster", {"path": API + "new"})

    enabled = ca.vault.write("new/config/acme", {"enabled": True})

    assert isinstance(enabled, Response)
    assert "Link, Location, Replay-Nonce" in enabled.warnings[0]
