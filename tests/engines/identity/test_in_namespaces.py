"""Login MFA, identity tokens and the OpenID provider below the root namespace."""

from typing import Any

import pytest

from tests.clients import auth_of
from tests.engines.identity.company import Company, request_id
from tests.engines.identity.test_mfa import RULE, App, validate
from tests.engines.identity.test_provider import OIDC, PROVIDER, Application, userinfo
from tests.support.teams import Within


@pytest.fixture
def team(company: Company) -> Company:
    company.put("sys/namespaces/team")
    team = Company(Within(company.vault, "team/"))
    team.put(f"{OIDC}/key/k", algorithm="ES256", allowed_client_ids="*")
    return team


def test_an_enforcement_applies_to_its_namespace_only(company: Company, team: Company) -> None:
    phone = App(team, "phone")
    team.put(RULE, mfa_method_ids=phone.id, auth_method_types="userpass")

    assert auth_of(validate(team, request_id(team.login()), phone.code())).entity_id == team.alice
    assert auth_of(company.login()).client_token
    assert team.vault.data(RULE)["namespace_path"] == "team/"


def test_an_identity_token_names_its_namespace(company: Company, team: Company) -> None:
    team.put(f"{OIDC}/role/r", key="k", client_id="app", ttl="1h")

    token = team.vault.data(f"{OIDC}/token/r", token=team.token)["token"]

    claims = team.verified(token, OIDC, "app")
    assert claims["iss"].endswith("/v1/team/identity/oidc")
    assert claims["namespace"] == company.vault.data("sys/namespaces/team")["id"]
    assert [each.put(f"{OIDC}/introspect", token=token)["active"] for each in (team, company)] == [True, False]


def test_the_provider_serves_at_the_path_of_its_namespace(company: Company, team: Company) -> None:
    team.put(f"{OIDC}/assignment/staff", group_ids=team.staff)
    for each in (team, company):
        each.put(PROVIDER, allowed_client_ids="*", issuer="https://example.com")
    app = Application(team, "app")

    tokens: Any = app.exchange(app.authorize()["code"])

    assert team.verified(tokens["id_token"], PROVIDER, app.id)["iss"] == f"https://example.com/v1/team/{PROVIDER}"
    assert userinfo(company, tokens["access_token"], f"team/{PROVIDER}") == {"sub": team.alice}
    assert userinfo(company, tokens["access_token"])["error"] == "invalid_token"


def test_a_token_about_a_client_names_its_namespace(company: Company, team: Company) -> None:
    team.put(f"{OIDC}/assignment/staff")
    team.put(PROVIDER, allowed_client_ids="*", issuer="https://example.com")
    service = Application(team, "service", client_credentials=True)

    token = service.exchange("", grant_type="client_credentials", scope="openid")["access_token"]

    assert team.verified(token, PROVIDER, service.id)["namespace"] == company.vault.data("sys/namespaces/team")["id"]
