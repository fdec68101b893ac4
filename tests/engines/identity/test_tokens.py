"""Identity tokens: keys, rotation, templates and introspection."""

import asyncio
import base64
from typing import Any

import pytest

from conclave.engines.identity.oidc.keys import RETIRED_MAX
from conclave.sdk.key_pairs import ALGORITHMS
from tests.clients import rejection
from tests.engines.identity.company import Company

OIDC = "identity/oidc"
KEY, ROLE = f"{OIDC}/key/k", f"{OIDC}/role/r"


@pytest.fixture(autouse=True)
def role(company: Company) -> None:
    company.put(KEY, algorithm="EdDSA", allowed_client_ids="app", verification_ttl="2h")
    company.put(ROLE, key="k", client_id="app", ttl="1h")


def signed(company: Company) -> str:
    return str(company.vault.data(f"{OIDC}/token/r", token=company.token)["token"])


def key_ids(company: Company) -> list[str]:
    return [key["kid"] for key in company.vault.data(f"{OIDC}/.well-known/keys", token="")["keys"]]


def verdict(company: Company, token: str, **more: str) -> str:
    response = company.put(f"{OIDC}/introspect", token=token, **more)
    return "active" if response["active"] else str(response["error"])


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_tokens_from_before_and_after_a_change_of_algorithm_are_valid(company: Company, algorithm: str) -> None:
    before = signed(company)

    company.put(KEY, algorithm=algorithm)

    assert company.vault.data(f"{OIDC}/.well-known/keys")["keys"][0]["alg"] == algorithm
    for token in (before, signed(company)):
        claims = company.verified(token, OIDC, "app")
        assert (claims["sub"], claims["exp"] - claims["iat"]) == (company.alice, 3600)
        assert verdict(company, token) == "active"


def test_the_schedule_moves_to_the_next_key_and_the_old_one_expires(company: Company) -> None:
    for _ in range(2):
        current, following = key_ids(company)

        company.wait(86_401)
        company.vault.fake.vault.jobs._wake.set()
        while key_ids(company)[0] == current:
            company.vault.run(asyncio.sleep(0.001))

        assert key_ids(company)[::2] == [following, current]
        company.wait(7200)
        assert current not in key_ids(company)


def test_rotations_are_limited_but_a_leaked_key_can_always_be_dropped(company: Company) -> None:
    for _ in range(RETIRED_MAX):
        company.put(f"{KEY}/rotate")
    token = signed(company)

    assert "old public keys" in rejection(company.vault.write(f"{KEY}/rotate"))
    company.put(f"{KEY}/rotate", verification_ttl=0)
    assert "signature" in verdict(company, token)


def test_introspection_names_the_reason(company: Company) -> None:
    token = signed(company)

    assert "three parts" in verdict(company, "nonsense")
    assert "signature" in verdict(company, token[:-10] + "A" * 10)
    assert "(aud)" in verdict(company, token, client_id="other")
    company.put("identity/entity/name/alice", disabled=True)
    assert "disabled" in verdict(company, token)
    company.wait(3600)
    assert "(exp)" in verdict(company, token)
    company.put(f"{OIDC}/config", issuer="https://example.com")
    assert "(iss)" in verdict(company, token)


@pytest.mark.parametrize(
    ("template", "value"),
    [
        ('{"x": {"y": {{ identity.entity.name }}}}', {"y": "alice"}),
        ('\ufeff{"x":\r\n{{identity.entity.metadata}}}\r\n', {"team": "red"}),
        (base64.b64encode('{"x": {{identity.entity.metadata.team}}}'.encode("utf-16")).decode(), "red"),
        ("y={{time.now}}, x={{identity.entity.groups.names}}", ["ops", "staff"]),
        ('{"x":"{{identity.entity.groups.names}}"}', ["ops", "staff"]),
        ("x={{identity.entity.metadata.missing}}", ""),
        ("x={{identity.entity.aliases.ACCESSOR.metadata.username}}", "alice"),
        ("x={{identity.entity.aliases.other.custom_metadata}}", {}),
    ],
)
def test_a_template_adds_claims(company: Company, template: str, value: Any) -> None:
    company.put(ROLE, template=template.replace("ACCESSOR", company.accessor))

    assert company.verified(signed(company), OIDC, "app")["x"] == value


@pytest.mark.parametrize("is_encoded", [False, True])
def test_a_template_keeps_its_last_line_break(company: Company, is_encoded: bool) -> None:
    template = '{"x": {{identity.entity.name}}}\n'

    company.put(ROLE, template=base64.b64encode(template.encode()).decode() if is_encoded else template)

    assert company.vault.data(ROLE)["template"] == template


def test_a_template_can_delay_a_token(company: Company) -> None:
    company.put(ROLE, template="nbf={{time.now.plus.1.5m}}")
    token = signed(company)

    assert "(nbf)" in verdict(company, token)
    company.wait(90)
    assert verdict(company, token) == "active"


def test_metadata_cannot_set_reserved_claims_or_exceed_the_limit(company: Company) -> None:
    company.put(ROLE, template="{{identity.entity.metadata}}")
    company.put("identity/entity/name/alice", metadata={"sub": "root", "nonce": "n", "x": '","y":"{{time.now}}'})

    claims = company.verified(signed(company), OIDC, "app")

    assert (claims["sub"], claims.get("nonce"), claims["x"]) == (company.alice, None, '","y":"{{time.now}}')
    company.put("identity/entity/name/alice", metadata={"x": "x" * 50_000})
    assert "at most 44 KiB" in rejection(company.vault.read(f"{OIDC}/token/r", token=company.token))


@pytest.mark.parametrize(
    ("path", "fields", "reason"),
    [
        (ROLE, {"template": '{"sub": 1}'}, "not allowed"),
        (ROLE, {"template": '{"x": "of {{identity.entity.metadata}}"}'}, "whole values"),
        (ROLE, {"template": '{"x": ["a"{{identity.entity.name}}"b"]}'}, "whole values"),
        (ROLE, {"template": '{"{{identity.entity.name}}": 1}'}, "whole values"),
        (ROLE, {"template": "{ {{identity.entity.name}}: 1}"}, "whole values"),
        (ROLE, {"template": "[" * 8000}, "one object"),
        (ROLE, {"template": "x={{time.now.plus.soon}}"}, "unknown placeholder"),
        (ROLE, {"ttl": "3h"}, "verification_ttl"),
        (ROLE, {"key": "a/"}, "cannot find key"),
        (KEY, {"verification_ttl": "1m"}, "roles with a token ttl"),
        (KEY, {"rotation_period": "59s"}, "one minute"),
        (KEY, {"rotation_period": "1m"}, "10x"),
        (KEY, {"rotation_period": "2000000h"}, "rotation_period"),
        (KEY, {"algorithm": "HS256"}, "unknown signing algorithm"),
        (f"{OIDC}/config", {"issuer": "https://example.com/path"}, "invalid issuer"),
    ],
)
def test_an_invalid_setting_changes_nothing(company: Company, path: str, fields: Any, reason: str) -> None:
    before = company.vault.data(path)

    assert reason in rejection(company.vault.write(path, fields))
    assert company.vault.data(path) == before


def test_a_key_signs_only_for_its_client_ids(company: Company) -> None:
    company.put(KEY, allowed_client_ids="")

    assert "allowed client ID" in rejection(company.vault.read(f"{OIDC}/token/r", token=company.token))


def test_a_key_is_deleted_after_its_role_has_moved_to_the_built_in_one(company: Company) -> None:
    assert "these roles: r" in rejection(company.vault.delete(KEY))

    company.put(ROLE, key="default")
    company.vault.delete(KEY)

    assert company.vault.keys(f"{OIDC}/key") == ["default"]
    assert verdict(company, signed(company)) == "active"


def test_a_new_record_needs_the_capability_create(company: Company) -> None:
    assert "permission denied" in rejection(company.vault.write(f"{OIDC}/scope/new", token=company.token))
