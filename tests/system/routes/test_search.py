"""sys/search: how words match, who may ask, and what the rest of a request's path does with it."""

import json

import pytest

from conclave.core.search import searching
from conclave.sdk.errors import PermissionDenied
from tests.clients import DEAD_TOKEN, client, rejection
from tests.core.search.searches import found, page, put, token_with
from tests.support.fakes import data_of
from tests.support.teams import Within, started_teams, token_for

ALL = {"secret/*": "list read"}
WRAPPED_READ = 'capabilities = ["read"]\nmin_wrapping_ttl = "1m"'


@pytest.fixture
def vault():
    with client() as vault:
        put(vault, "shop/orders-db", user="shop", Password="hunter2")
        put(vault, "hr/payroll", token="abc")
        vault.write("secret/metadata/shop/orders-db", {"custom_metadata": {"owner": "Ann", "tier": "1"}})
        yield vault


def test_a_result_says_where_the_words_occur(vault):
    matches = {"path": True, "keys": ["Password"], "custom_metadata": {"owner": "Ann"}}

    assert page(vault, "ORDERS passw ann") == {
        "results": [{"mount": "secret/", "path": "shop/orders-db", "version": 2, "matches": matches}],
        "next": "",
    }


@pytest.mark.parametrize("query", ["hunter2", "orders token", "dbowner", "userpassword"])
def test_values_and_parts_of_different_texts_do_not_match(vault, query):
    assert found(vault, query) == []


@pytest.mark.parametrize(
    ("name", "query"),
    [
        ("Straße", "STRASSE"),
        ("caf\u00e9", "CAFE\u0301"),
        ("cafe\u0301", "CAF\u00c9"),
        ("\u0130zmir", "izmir"),
        ("ΟΔΟΣ", "οδος"),
        ("vpn", "\uff36\uff30\uff2e"),
        ("vpn", "\ufeff\u00a0vpn\u200b\r\n"),
        ("two words", "secret/two words"),
        ("50%.*[", "%.*["),
    ],
)
def test_case_and_equivalent_forms_do_not_matter(vault, name, query):
    put(vault, name)

    assert found(vault, query) == [f"secret/{name}"]


def test_a_secret_without_an_object_has_no_keys(vault):
    data_of(vault.write("secret/data/empty", {"data": None}))

    assert page(vault, "empty")["results"][0]["matches"] == {"path": True, "keys": [], "custom_metadata": {}}


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({}, "missing query"),
        ({"query": " \u200b "}, "missing query"),
        ({"query": "x" * 1025}, "a query has at most 1024 characters"),
        ({"query": " ".join("abcdefghijklmnopq")}, "a query has at most 16 words"),
        ({"query": "a", "limit": "1001"}, "limit must be between 1 and 1000"),
        ({"query": "a", "limit": "-1"}, "limit must be between 1 and 1000"),
    ],
)
def test_a_bad_search_is_rejected(vault, fields, message):
    assert rejection(vault.read("sys/search", query=fields)) == f"InvalidRequest: {message}"


def test_a_page_with_many_bytes_ends_early(vault, monkeypatch):
    monkeypatch.setattr(searching, "PAGE_BYTES_MAX", 5)

    assert page(vault, "secret")["next"] == "secret/hr/payroll"
    assert found(vault, "secret", after="secret/hr/payroll") == ["secret/shop/orders-db"]


@pytest.mark.parametrize(
    ("rules", "path", "paths"),
    [
        ({"nowhere": "read"}, "", []),
        ({"secret/metadata/shop/*": "list"}, "", ["shop/orders-db"]),
        ({"secret/data/hr/payroll": "read"}, "", ["hr/payroll"]),
        ({"secret/data/*": "read"}, "", []),
        ({"secret/data/*": "read"}, "secret/hr/payroll", ["hr/payroll"]),
        ({"secret/metadata/+/*": "list"}, "", []),
        ({"secret/metadata/+/*": "list"}, "/secret/hr/", ["hr/payroll"]),
        ({"secret/metadata/*": "list", "secret/metadata/hr/*": "deny"}, "", ["shop/orders-db"]),
        ({"secret/metadata/": "list"}, "", []),
        ({"secret/metadata/": "scan"}, "", ["hr/payroll", "shop/orders-db"]),
    ],
)
def test_a_token_finds_only_names_that_it_can_reach(vault, rules, path, paths):
    token = token_with(vault, rules)

    assert found(vault, "secret", path=path, token=token) == [f"secret/{each}" for each in paths]


def test_a_token_that_can_know_no_name_builds_no_index(vault):
    found(vault, "db", token=token_with(vault, {"secret/data/*": "read"}))

    assert vault.fake.vault.search_indexes.size_bytes == 0


def test_a_search_needs_a_valid_token(vault):
    assert isinstance(vault.read("sys/search", query={"query": "db"}, token=""), PermissionDenied)
    assert rejection(vault.read("sys/search", query={"query": "db"}, token="hvs.none")) == DEAD_TOKEN


@pytest.mark.parametrize(
    ("rule", "is_allowed"),
    [
        ({}, True),
        ({"sys/*": "list"}, True),
        ({"sys/search": "deny"}, False),
        ({"sys/*": "deny"}, False),
        ({"sys/search": WRAPPED_READ}, False),
        ({"sys/search": 'capabilities = ["read"]\nrequired_parameters = ["path"]'}, False),
    ],
)
def test_a_policy_can_restrict_the_search_itself_and_explain_agrees(vault, rule, is_allowed):
    token = token_with(vault, ALL | rule)

    outcome = vault.read("sys/search", query={"query": "db"}, token=token)

    assert isinstance(outcome, PermissionDenied) != is_allowed
    assert data_of(vault.write("sys/policies/explain", {"path": "sys/search", "token": token}))["allowed"] == is_allowed


def test_keys_that_must_be_read_wrapped_need_a_wrapped_search(vault):
    token = token_with(vault, {"secret/metadata/*": "list", "secret/data/*": WRAPPED_READ})

    wrapped = vault.read("sys/search", query={"query": "password"}, token=token, wrap_ttl_seconds=60)

    assert found(vault, "password", token=token) == []
    unwrapped = data_of(vault.write("sys/wrapping/unwrap", token=wrapped.wrap_info.token))
    assert [each["path"] for each in unwrapped["results"]] == ["shop/orders-db"]


def test_keys_are_hidden_if_reading_needs_parameters(vault):
    rule = 'capabilities = ["read"]\nrequired_parameters = ["version"]'
    token = token_with(vault, {"secret/metadata/*": "list", "secret/data/*": rule})

    assert found(vault, "password", token=token) == []


def test_a_search_is_one_use_of_a_token(vault):
    token = token_with(vault, ALL, num_uses=2)

    assert [found(vault, "db", token=token) for _ in range(2)] == [["secret/shop/orders-db"]] * 2
    assert rejection(vault.read("sys/search", query={"query": "db"}, token=token)) == DEAD_TOKEN


def test_the_audit_log_has_the_token_but_neither_query_nor_results(vault, tmp_path):
    log = tmp_path / "audit.log"
    token = token_with(vault, ALL)
    vault.write("sys/audit/file", {"type": "file", "options": {"file_path": str(log)}})

    assert found(vault, "orders passw ann", token=token)

    records = [json.loads(line) for line in log.read_text().splitlines() if "sys/search" in line]
    assert [each["auth"]["policies"] for each in records] == [["searcher"]] * 2
    assert records[1]["response"]["data"]["results"][0]["path"].startswith("hmac-sha256:")
    assert not any(text in log.read_text() for text in ("orders", "Password", "Ann"))


def test_a_rate_limit_counts_searches(vault):
    data_of(vault.write("sys/quotas/rate-limit/search", {"path": "sys/search", "rate": 1, "interval": "1h"}))

    found(vault, "db")

    assert rejection(vault.read("sys/search", query={"query": "db"})).startswith("TooManyRequests")


def test_a_search_stays_in_its_namespace():
    with started_teams() as teams:
        vault, team, app = teams.vault, Within(teams.vault, "team/"), Within(teams.vault, "team/app/")
        for path in ("team/kv/outer", "team/app/kv/open/inner", "team/app/kv/closed/inner"):
            vault.write(path, {"k": "v"})
        token = token_for(vault, "team/", "kv/*", "app/kv/open/*")

        assert found(vault, "kv") == []
        assert found(team, "kv", token=token) == ["kv/a", "kv/outer"]
        assert found(app, "kv", token=token) == ["kv/open/inner"]


@pytest.mark.parametrize("namespace", ["", "team/"])
def test_a_token_cannot_search_above_its_namespace(namespace):
    with started_teams() as teams:
        token = token_for(teams.vault, "team/app/", "*")

        outcome = Within(teams.vault, namespace).read("sys/search", query={"query": "kv"}, token=token)

        assert isinstance(outcome, PermissionDenied)


@pytest.mark.parametrize(
    "typed",
    [
        "secret/Stage 1/shop/db",
        "Stage 1/shop/db",
        "secret/Stage 1/",
        "/secret/Stage 1/shop/db",
        "secret/data/Stage 1/shop/db",
        "/v1/secret/metadata/Stage 1/shop/db",
        "https://vault.example.com/ui/secret/data/Stage%201/shop/db?view=edit",
    ],
)
def test_a_typed_path_is_known_in_each_usual_spelling(vault, typed):
    put(vault, "Stage 1/shop/db")
    put(vault, "Stage 1/hr/db")
    token = token_with(vault, {"secret/data/+/shop/*": "read", "secret/metadata/+/shop/*": "list"})

    assert found(vault, typed, token=token) == ["secret/Stage 1/shop/db"]
    assert found(vault, "secret/data/Stage 1/hr/db", token=token) == []


def test_a_folder_named_data_comes_before_the_spelling_of_the_api(vault):
    assert found(vault, "db", path="secret/data/shop/*") == ["secret/shop/orders-db"]
    put(vault, "data/shop/db")

    assert found(vault, "db", path="secret/data/shop/") == ["secret/data/shop/db"]


@pytest.mark.parametrize(
    ("rules", "path", "unknown"),
    [
        ({"secret/metadata/+/shop/*": "list"}, "", ["secret/+/"]),
        ({"secret/metadata/+/shop/*": "list"}, "secret/staging/", None),
        ({"secret/metadata/eu/+/+/*": "list"}, "secret/eu/a/", ["secret/eu/a/+/"]),
        ({"secret/metadata/+/+/shop/*": "list", "secret/metadata/": "list"}, "", ["secret/+/+/"]),
        ({"secret/metadata/+/shop/*": "list", "secret/metadata/": "list"}, "", None),
        ({"secret/data/+/private/*": "deny", "secret/+/shop/*": "list"}, "", None),
    ],
)
def test_a_search_names_the_granted_folders_that_it_cannot_know(vault, rules, path, unknown):
    assert page(vault, "db", path=path, token=token_with(vault, rules)).get("unknown_folders") == unknown
