"""A record names the policies that granted its request, and only the data that its handler got."""

import json

import pytest

from conclave.core.audit.records import request_data
from conclave.sdk.engine import Operation, Request
from conclave.sdk.testing import Server
from tests.core.request.test_spellings import READ, approval, outcome, rule

POLICIES = {
    "reader": rule("kv/*", READ),
    "writer": rule("kv/*"),
    "narrow": rule("kv/own", READ),
    "guarded": approval("kv/held"),
    "outranked": rule("k*"),
}


@pytest.fixture
def vault(tmp_path):
    with Server() as server:
        server.mount("kv")
        server.enable_auth("userpass")
        server.write("identity/group/name/leads")
        for name, text in POLICIES.items():
            server.write(f"sys/policy/{name}", {"policy": text})
        server.write("auth/userpass/users/a", {"password": "a", "policies": list(POLICIES)})
        server.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "log")}})
        yield server


def last_auth(directory):
    return json.loads((directory / "log").read_text().splitlines()[-1])["auth"]


def test_each_request_of_a_token_names_only_the_policies_that_grant_it(vault, tmp_path):
    client = vault.login("auth/userpass/login/a", {"password": "a"})

    for sender, method, path, names in 2 * [
        (client, "write", "kv/a", ["writer"]),
        (client, "read", "kv/a", ["reader", "writer"]),
        (client, "read", "kv/own", ["narrow"]),
        (client, "write", "kv/own", []),
        (client, "write", "kv/held", ["guarded"]),
        (client, "read", "auth/token/lookup-self", ["default"]),
        (vault, "read", "kv/a", ["root"]),
    ]:
        outcome(sender, method, path, {"a": "b"} if method == "write" else None)

        found = last_auth(tmp_path)["policy_results"].get("granting_policies", [])
        assert found == [{"name": name, "namespace_id": "root", "type": "acl"} for name in names]


def test_the_policies_of_an_identity_are_shown_even_if_the_token_has_them_too(vault, tmp_path):
    client = vault.login("auth/userpass/login/a", {"password": "a"})
    entity = client.read("auth/token/lookup-self").data["entity_id"]
    assert "identity_policies" not in last_auth(tmp_path)

    vault.write(f"identity/entity/id/{entity}", {"policies": ["reader"]})

    client.read("auth/token/lookup-self")
    assert last_auth(tmp_path)["identity_policies"] == ["reader"]
    vault.login("auth/userpass/login/a", {"password": "a"})
    assert last_auth(tmp_path)["identity_policies"] == ["reader"]


@pytest.mark.parametrize(
    ("operation", "upload", "is_recorded"),
    [
        (Operation.UPDATE, None, False),
        (Operation.PATCH, None, False),
        (Operation.UPDATE, object(), True),
        (Operation.READ, None, True),
        (Operation.LIST, None, True),
        (Operation.DELETE, None, True),
    ],
)
def test_a_query_is_data_only_where_handlers_read_it(operation, upload, is_recorded):
    request = Request("id", operation, "a", query={"ttl": "5m"}, upload=upload)

    assert request_data(request) == ({"ttl": "5m"} if is_recorded else {})
