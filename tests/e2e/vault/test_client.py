"""The everyday commands."""

from pathlib import Path

import pytest

from tests.e2e.vault.pairs import Pair
from tests.support.harness import wait_until

pytestmark = pytest.mark.suite("vault")
READER = 'path "secret/data/*" { capabilities = ["read", "subscribe"] \n subscribe_event_types = ["*"] }'


def test_a_secret_is_written_changed_and_rolled_back(pair: Pair) -> None:
    pair.run("kv", "put", "secret/app", "a=1")
    pair.run("kv", "patch", "secret/app", "b=2")
    patched = pair.json("kv get", "secret/app")
    pair.run("kv", "rollback", "-version=1", "secret/app")

    assert patched["data"]["data"] == {"a": "1", "b": "2"}
    assert pair.json("kv get", "secret/app")["data"]["data"] == {"a": "1"}
    assert "app" in pair.json("kv list", "secret")


def test_versioning_is_enabled_on_a_mount_with_secrets(pair: Pair) -> None:
    pair.run("secrets", "enable", "-path=flat", "kv")
    pair.run("kv", "put", "flat/team/app", "a=1")

    pair.run("kv", "enable-versioning", "flat/")
    wait_until(lambda: pair.node.request("GET", "flat/data/team/app", token=pair.token)[0] == 200, "it is upgraded")

    found = pair.json("kv get", "flat/team/app")["data"]
    assert (found["data"], found["metadata"]["version"]) == ({"a": "1"}, 1)


def test_only_a_dead_token_is_called_invalid(pair: Pair) -> None:
    pair.run("policy", "write", "reader", "-", stdin=READER)
    auth = pair.json("token create", "-policy=reader")["auth"]
    token = auth["client_token"]

    rights = pair.run("token", "capabilities", "-accessor", auth["accessor"], "secret/data/app")
    denied = pair.run("read", "sys/mounts", token=token, code=2)
    pair.run("token", "revoke", token)
    dead = pair.run("read", "sys/mounts", token=token, code=2)

    assert rights.strip() == "read, subscribe"
    assert ("permission denied" in denied, "invalid token" in denied, "invalid token" in dead) == (True, False, True)


def test_a_user_logs_in_and_renews(pair: Pair) -> None:
    pair.run("auth", "enable", "userpass")
    pair.run("write", "auth/userpass/users/ann", "password=correct horse", "token_ttl=1h", "token_max_ttl=2h")

    login = pair.json("login", "-no-store", "-method=userpass", "username=ann", "password=correct horse")
    token = login["auth"]["client_token"]

    assert pair.json("token renew", token=token)["auth"]["lease_duration"] == 3600
    pair.run("token", "renew", "-increment=9h", "-fail-if-not-fulfilled", token=token, code=1)


def test_an_ssh_authority_is_not_replaced(pair: Pair) -> None:
    pair.run("secrets", "enable", "ssh")
    generate = ("ssh/config/ca", "generate_signing_key=true", "key_type=ed25519")
    key = pair.run("write", "-field=public_key", *generate)

    assert "already configured" in pair.run("write", *generate, code=2)
    assert pair.run("read", "-field=public_key", "ssh/config/ca") == key


def test_a_certificate_is_issued_within_the_name_constraints(pair: Pair) -> None:
    pair.run("secrets", "enable", "pki")
    pair.run(
        "write", "pki/root/generate/internal", "common_name=Root", "key_type=ec", "permitted_dns_domains=a.example"
    )
    pair.run("write", "pki/roles/any", "allow_any_name=true", "key_type=ec", "ttl=1h")

    issued = pair.json("write", "pki/issue/any", "common_name=www.a.example")["data"]

    assert issued["authority_key_id"]
    pair.run("write", "pki/issue/any", "common_name=www.b.example", code=2)


def test_the_built_in_plugins_are_listed_and_reloaded(pair: Pair) -> None:
    assert "postgresql-database-plugin" in pair.run("plugin", "list", "database")
    assert "builtin" in pair.run("plugin", "info", "database", "postgresql-database-plugin")
    assert "Success" in pair.run("plugin", "reload", "-plugin=kv")


def test_an_engine_is_enabled_by_its_older_name(pair: Pair) -> None:
    pair.run("secrets", "enable", "openldap")

    assert "openldap/" in pair.json("secrets list")


def test_the_cluster_is_shown_and_saved(pair: Pair, tmp_path: Path) -> None:
    pair.run("operator", "raft", "snapshot", "save", str(tmp_path / "saved.snap"))
    pair.run("operator", "usage")

    assert (tmp_path / "saved.snap").stat().st_size > 0
    assert pair.json("status")["sealed"] is False
    assert "leader" in pair.run("operator", "raft", "list-peers")
