"""A question that is slightly wrong gets the right answer or a warning."""

import pytest

from conclave.testing.server import Server


@pytest.fixture
def vault(tmp_path):
    with Server() as server:
        server.write("sys/audit/file", {"type": "file", "options": {"file_path": str(tmp_path / "audit.log")}})
        server.mount("kv-v2", "secret")
        server.mount("kv", "old")
        for path in "secret/data/pay/api", "old/pay/api":
            server.write(path, {"data": {"a": "1"}})
        yield server


def search(vault, **fields):
    return vault.read("sys/audit-search", query=fields).data


@pytest.mark.slow
def test_a_doubled_slash_counts_as_one(vault):
    assert vault.write("sys/access/who", {"path": "secret//pay/api"}).data["path"] == "secret/data/pay/api"
    assert search(vault, path="secret//pay/api")["requests"]


@pytest.mark.slow
@pytest.mark.parametrize("path", ["secret/pay", "secret/Pay/api", "old/pay/apii"])
def test_an_empty_search_says_that_there_is_no_such_secret(vault, path):
    assert "no secret" in search(vault, path=path)["incomplete"][0]


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{"path": "secret/pya/"}, {"path": "secret/pay/api", "operation": "update"}])
def test_an_empty_search_for_a_folder_or_an_update_has_a_warning(vault, fields):
    assert vault.read("sys/audit-search", query=fields).warnings


def test_an_allowed_kv_path_says_that_the_literal_request_fails(vault):
    assert "as you typed it fails" in str(vault.write("sys/policies/explain", {"path": "secret/pay/api"}).warnings)


@pytest.mark.parametrize("route", ["sys/access/who", "sys/policies/access"])
def test_holders_of_a_missing_secret_come_with_a_warning_for_its_readers(vault, route):
    def is_warned(client, path):
        return "no secret" in str(client.write(route, {"path": path}).warnings)

    assert all(is_warned(vault, path) for path in ("secret/pay", "secret/Pay/api", "old/pay"))
    assert not any(is_warned(vault, path) for path in ("secret/pay/api", "old/pay/api", "secret/config"))
    assert not is_warned(vault.with_policy('path "sys/*" { capabilities = ["update"] }'), "secret/pay")
