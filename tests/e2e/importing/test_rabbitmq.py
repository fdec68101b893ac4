"""The rabbitmq engine, with a real broker."""

import json

import pytest

from tests.e2e.importing.accounts import differences, renew, revoke
from tests.support.harness import wait_until
from tests.support.rabbitmq import ADMIN, rabbitmq_server

pytestmark = pytest.mark.suite("import")
RIGHTS = {"configure": "", "write": "^app-", "read": ".*"}
TOPICS = {"/": {"amq.topic": {"write": "^a", "read": ".*"}}}


@pytest.fixture(scope="module")
def broker():
    with rabbitmq_server() as server:
        wait_until(lambda: server.get("users").is_success, "the broker takes logins")
        yield server


@pytest.fixture(scope="module")
def moved(move, broker):
    source, login = move.source, {"username": ADMIN[0], "password": ADMIN[1]}
    source.write("sys/mounts/mq", type="rabbitmq")
    source.write("mq/config/connection", connection_uri=broker.address, username_template="u-{{random 9}}", **login)
    source.write("mq/config/lease", ttl="1h", max_ttl="9h")
    source.write("mq/roles/app", tags="management", vhosts=json.dumps({"/": RIGHTS}), vhost_topics=json.dumps(TOPICS))
    move.leased = source.call("GET", "mq/creds/app")
    move.run()
    return move


@pytest.mark.parametrize("path", ["mq/config/lease", "mq/roles/app"])
def test_settings_are_the_same(moved, path):
    assert differences(moved, path) == {}
    assert moved.findings("mq/") == {}


def test_a_lease_is_renewed_and_its_revocation_deletes_the_account(moved, broker):
    login = moved.leased["data"]["username"], moved.leased["data"]["password"]
    assert renew(moved.target, moved.leased, 7200) == 7200
    assert broker.get("whoami", login).is_success

    revoke(moved.target, moved.leased)

    assert broker.get(f"users/{login[0]}").status_code == 404


def test_a_new_account_has_the_name_and_rights_of_its_role(moved, broker):
    name = moved.target.read("mq/creds/app")["username"]

    assert name.startswith("u-")
    assert broker.get(f"users/{name}/permissions").json() == [{"user": name, "vhost": "/", **RIGHTS}]
