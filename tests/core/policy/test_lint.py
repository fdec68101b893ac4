"""Rules that cannot match."""

import pytest

from conclave.core.policy.lint import KV_V2_DIRECTORIES
from conclave.engines.kv.v2 import Kv
from tests.clients import client, is_done


def warnings(path: str, **query: str) -> list[str]:
    with client() as vault:
        text = f'path "{path}" {{ capabilities = ["read"] }}'
        assert is_done(vault.write("sys/policies/acl/p", {"policy": text}))
        return list(vault.data("sys/policies/acl/p", query=query).get("findings", []))


@pytest.mark.parametrize(
    ("path", "advice"),
    [
        ("secret/app/*", 'write "secret/data/app/*"'),
        ("secret/database", 'write "secret/data/database"'),
        ("secret/app-{{identity.entity.id}}", 'write "secret/data/app-{{identity.entity.id}}"'),
        ("/v1/secret/data/app", 'write "secret/data/app"'),
        ("secrets/*", "nothing is mounted there"),
        ("auth/ldap/+/x", "nothing is mounted there"),
    ],
)
def test_a_rule_that_cannot_match_is_stored_with_a_warning(path: str, advice: str) -> None:
    (warning,) = warnings(path, check="all")

    assert warning.startswith("line 1: ")
    assert warning.endswith(advice)


@pytest.mark.parametrize(
    "path", ["*", "sec*", "+/data/x", "secret/*", "secret/+/x", "secret/d*", "auth/+/login", "{{identity.entity.id}}/*"]
)
def test_a_rule_that_may_match_has_no_warning(path: str) -> None:
    assert warnings(path, check="all") == []


def test_warnings_come_only_on_request() -> None:
    assert warnings("secret/app") == warnings("nothing/*", check="paths") == []


def test_the_directories_are_those_of_the_engine() -> None:
    assert {each.pattern.partition("/")[0] for each in Kv.declarations()} == {*KV_V2_DIRECTORIES, "{path...}"}


@pytest.mark.parametrize(
    "half", ['capabilities = ["subscribe"]', 'capabilities = ["read"] subscribe_event_types = ["*"]']
)
def test_a_rule_for_events_needs_the_capability_and_types(half: str) -> None:
    with client() as vault:
        vault.write("sys/policies/acl/p", {"policy": f'path "secret/data/*" {{ {half} }}'})

        (warning,) = vault.data("sys/policies/acl/p", query={"check": "all"})["findings"]

    assert "grants no events" in warning
