"""Logins, and the work of the active node."""

import json
import re

import pytest

from tests.e2e.backup.archives import write
from tests.support.harness import wait_until
from tests.support.manual import USER
from tests.support.providers.github import github_server
from tests.support.receivers import receiving, response

pytestmark = pytest.mark.suite("emergencies")


def test_key_shares_let_an_administrator_back_in(deploy, tmp_path):
    cluster, operator = deploy("locked-out")
    node, usual = operator.node, operator.node.more_config
    for token in (operator.token, cluster.token):
        write(cluster, "auth/token/revoke", token=token)
    (tmp_path / "FILE").write_text("new-password")
    for _ in range(5):
        node.request("POST", f"auth/userpass/login/{USER}", {"password": "a-wrong-guess"})

    operator.sees("token", "invalid token")
    assert "active" in operator.run("conclave status")
    node.configure(more_config=operator.setting() + usual)
    operator.run("reload")
    wait_until(lambda: node.request("GET", "sys/generate-root/attempt")[0] == 200, "it has reloaded")
    root = operator.run("-init", "-nonce", "-decode").strip()
    node.configure(more_config=usual)
    operator.token, operator.variables["LOGIN"] = "", root
    operator.run("reload", "login", "password=", NAME=USER)
    login = f"conclave login -method=userpass username={USER} password=new-password"
    operator.type(login, code=2)
    accessor = re.search(r"auth_userpass_\w+", operator.run("read sys/locked-users"))[0]
    operator.run("unlock", MOUNT_ACCESSOR=accessor, NAME=USER)
    operator.type(login)
    operator.run("token revoke", ROOT_TOKEN=root)

    operator.sees_health()
    assert node.request("GET", "sys/mounts", token=root)[0] == 403
    assert (node.log.read_text().count("locked out"), "a-wrong-guess" in node.log.read_text()) == (1, False)


def test_an_expired_secret_gets_a_new_date(deploy):
    cluster, operator = deploy("secrets-overdue")
    operator.run("patch", DATE="2020-01-01T00:00:00Z", PATH="secret/app")
    write(cluster, "sys/reports/config", metrics_interval="1h")

    assert "app" in operator.sees("overdue", "found 1")
    assert "app" in operator.run("report")
    operator.run("patch", DATE="2100-01-01T00:00:00Z", PATH="secret/app")
    write(cluster, "sys/reports/config", metrics_interval="2h")  # A change counts at once.

    operator.sees_health()


def test_a_webhook_skips_the_event_that_its_receiver_rejects(deploy, stack):
    receiver = stack.enter_context(receiving())
    cluster, operator = deploy("webhook-fails", more_config='webhooks { allowed_addresses = ["127.0.0.1"] }')
    receiver.response = response(501)
    operator.type(
        f"conclave write sys/events/webhooks/deploy url={receiver.url} event_types='kv-v2/*' paths='secret/*'"
    )
    write(cluster, "secret/data/app", data={})

    assert "status 501" in operator.sees("webhook", "deploy does not deliver")
    failing = re.search(r"failing_id +(\S+)", operator.run("/status", NAME="deploy"))[1]
    operator.run("/skip", NAME="deploy", FAILING_ID=failing)
    receiver.response = response(200)
    operator.run("/resume", "max_bytes", NAME="deploy")

    wait_until(lambda: receiver.requests[-1].type == "webhook/gap", "the gap is sent")
    operator.sees_health()


def test_leases_and_rotations_fail_while_their_database_is_down(deploy, postgresql):
    cluster, operator = deploy("external-system-fails")
    postgresql.execute("CREATE ROLE app LOGIN")
    write(cluster, "sys/mounts/database", type="database")
    connection = {"plugin_name": "postgresql-database-plugin", "connection_url": postgresql.url(), "allowed_roles": "*"}
    write(cluster, "database/config/pg", username=postgresql.ADMIN[0], password=postgresql.ADMIN[1], **connection)
    write(cluster, "database/roles/ROLE", db_name="pg", creation_statements='CREATE ROLE "{{name}}"')
    write(cluster, "database/static-roles/app", db_name="pg", username="app", rotation_period=5)
    lease = json.loads(operator.type("conclave read -format=json database/creds/ROLE"))["lease_id"]
    postgresql.crash()
    operator.type(f"conclave lease revoke {lease}")

    assert lease in operator.sees("leases", "refused", beside=["rotation"])
    operator.run("type=irrevocable", "lease revoke")
    assert "connection_url" in operator.sees("rotation", "refused")
    postgresql.resume()

    operator.sees_health()


def test_logins_fail_while_their_provider_does(deploy, stack):
    cluster, operator = deploy("external-system-fails")
    provider = stack.enter_context(github_server())
    write(cluster, "sys/auth/github", type="github")
    write(cluster, "auth/github/config", organization="acme", base_url=provider.address)
    provider.failures = [(503, {})] * 100
    for _ in range(3):
        operator.node.request("POST", "auth/github/login", {"token": provider.token})

    assert provider.address in operator.sees("provider", "auth/github/")
    operator.run("/config", MOUNT="github")
    provider.failures.clear()
    operator.node.request("POST", "auth/github/login", {"token": provider.token})

    operator.sees_health()
