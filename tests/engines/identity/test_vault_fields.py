"""The fields and routes of identities that only Vault has."""

import pytest

from tests.clients import is_done, rejection
from tests.engines.identity.company import Company


def test_an_external_id_names_one_entity(company: Company) -> None:
    vault = company.vault
    made = company.put("identity/entity", name="first", external_id="E1")["id"]

    company.put("identity/entity", name="renamed", external_id=" E1\n")

    shown = vault.data(f"identity/entity/id/{made}")
    assert (shown["name"], shown["external_id"]) == ("renamed", "E1")
    assert "external_id is already in use" in rejection(
        vault.write("identity/entity/name/alice", {"external_id": "E1"})
    )


def test_an_external_id_is_free_after_a_change_or_a_deletion(company: Company) -> None:
    company.put("identity/entity/name/bob", external_id="E1")
    company.put("identity/entity/name/bob", external_id="E2")
    assert is_done(company.vault.write("identity/entity/name/alice", {"external_id": "E1"}))

    company.vault.delete("identity/entity/name/bob")

    assert is_done(company.vault.write("identity/entity/name/alice", {"external_id": "E2"}))


@pytest.mark.parametrize("field", ["external_id", "issuer"])
def test_an_alias_keeps_the_external_id_and_issuer_of_its_creation(company: Company, field: str) -> None:
    made = company.put("identity/entity-alias", name="bob", mount_accessor=company.accessor, **{field: "one"})
    path = f"identity/entity-alias/id/{made['id']}"

    company.put(path, name="rob")
    company.put(path, **{field: "one"})

    assert f"changes to {field} after" in rejection(company.vault.write(path, {field: "two"}))
    assert company.vault.data(path)[field] == "one"


def test_a_persona_is_an_alias(company: Company) -> None:
    vault = company.vault
    made = company.put("identity/persona", name="bob", mount_accessor=company.accessor)["id"]

    company.put(f"identity/persona/id/{made}", name="rob")

    assert vault.data(f"identity/persona/id/{made}")["name"] == "rob"
    assert vault.keys("identity/persona/id") == vault.keys("identity/entity-alias/id")
    vault.delete(f"identity/persona/id/{made}")
    assert made not in vault.keys("identity/entity-alias/id")


@pytest.mark.parametrize(
    ("path", "field", "rejected", "accepted"),
    [
        ("entity", "scim_client_id", "a", ""),
        ("group", "scim_client_id", "a", ""),
        ("mfa/method/totp", "enable_self_enrollment", True, False),
    ],
)
def test_features_of_the_enterprise_edition_are_rejected(
    company: Company, path: str, field: str, rejected: object, accepted: object
) -> None:
    more = {"issuer": "Corp"} if "mfa" in path else {}

    assert field in rejection(company.vault.write(f"identity/{path}", more | {field: rejected}))
    assert company.put(f"identity/{path}", **more, **{field: accepted})
