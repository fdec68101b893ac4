"""engines/rabbitmq, against a management API that keeps its accounts in memory."""

import asyncio
import base64
import hashlib
import re
from collections.abc import Callable, Iterator

import pytest

from conclave.core.request.outcomes import Outcome
from conclave.engines.rabbitmq.engine import DRAFT_KEPT_SECONDS, RabbitMq
from conclave.sdk.connectors import retries
from conclave.sdk.engine import Response
from tests.clients import Client, client, is_done, rejection
from tests.support.fakes import data_of
from tests.support.loops import run_until
from tests.support.outside import Asked, HttpResponse, OutsideServer, outside_server

VHOSTS = '{"/": {"configure": "", "write": "^app-", "read": ".*"}}'


class Broker:
    """The users of a broker, with their rights."""

    def __init__(self) -> None:
        self.users: dict[str, dict[str, str]] = {}
        self.rights: dict[str, dict[str, object]] = {}
        self.password = "first"

    def respond(self, asked: Asked) -> HttpResponse:
        if not asked.path.startswith("/api/"):
            return 404, {"error": "Object Not Found"}
        if asked.basic_login != ("operator", self.password):
            return 401, {"error": "not_authorised", "reason": "Login failed"}
        what, *names = asked.raw_path.removeprefix("/api/").split("/")
        if asked.method == "GET":
            return self._user(names[0]) if names else (200, [{"name": name} for name in self.users])
        if asked.method == "DELETE":
            return (204, None) if self.users.pop(names[0], None) else (404, {"error": "Object Not Found"})
        if what == "users":
            self.users[names[0]] = asked.body
            return 201, None
        if names[0] != "%2F":
            return 400, {"error": "bad_request", "reason": "vhost_or_user_not_found"}
        self.rights.setdefault(names[1], {})[what] = asked.body
        return 201, None

    def _user(self, name: str) -> HttpResponse:
        if name not in self.users:
            return 404, {"error": "Object Not Found"}
        hashed = base64.b64encode(b"salt" + hashlib.sha256(b"salt" + self.users[name]["password"].encode()).digest())
        return 200, {
            "name": name,
            "password_hash": hashed.decode(),
            "hashing_algorithm": "rabbit_password_hashing_sha256",
        }


class World:
    def __init__(self, vault: Client, broker: Broker, server: OutsideServer) -> None:
        self.vault, self.broker, self.server = vault, broker, server

    def configure(self, **fields: object) -> Outcome:
        usual = {"connection_uri": self.server.address, "username": "operator", "password": "first"}
        return self.vault.write("rabbitmq/config/connection", usual | fields)

    def credentials(self, role: str = "app") -> tuple[str, str, str]:
        response = self.vault.read(f"rabbitmq/creds/{role}")
        assert isinstance(response, Response), response
        assert response.lease is not None
        return data_of(response)["username"], data_of(response)["password"], response.lease.lease_id

    def wait(self, condition: Callable[[], bool]) -> None:
        run_until(self.vault.run, condition)


@pytest.fixture
def world() -> Iterator[World]:
    broker = Broker()
    with outside_server(broker.respond) as server, client() as vault:
        assert is_done(vault.write("sys/mounts/rabbitmq", {"type": "rabbitmq"}))
        world = World(vault, broker, server)
        assert is_done(world.configure())
        assert is_done(vault.write("rabbitmq/roles/app", {"tags": "management", "vhosts": VHOSTS}))
        yield world


def test_an_account_has_the_rights_of_its_role(world: World) -> None:
    topics = {"/": {"amq.topic": {"write": "^a", "read": ".*"}}}
    world.vault.write("rabbitmq/roles/app", {"tags": "management", "vhosts": VHOSTS, "vhost_topics": topics})

    name, password, _ = world.credentials()

    assert re.fullmatch("root-[0-9a-f-]{36}", name)
    assert world.broker.users[name] == {"password": password, "tags": "management"}
    assert world.broker.rights[name] == {
        "permissions": {"configure": "", "write": "^app-", "read": ".*"},
        "topic-permissions": {"exchange": "amq.topic", "write": "^a", "read": ".*"},
    }


def test_an_account_ends_with_its_lease(world: World) -> None:
    world.vault.write("rabbitmq/config/lease", {"ttl": "1h", "max_ttl": "24h"})
    name, _, lease = world.credentials()

    renewed = world.vault.write("sys/leases/renew", {"lease_id": lease, "increment": 7200})
    assert isinstance(renewed, Response)
    assert renewed.lease is not None
    assert renewed.lease.duration_seconds == 7200
    assert name in world.broker.users
    assert is_done(world.vault.write("sys/leases/revoke", {"lease_id": lease, "sync": True}))

    assert world.broker.users == {}


def test_a_failed_request_leaves_no_account(world: World) -> None:
    world.vault.write("rabbitmq/roles/lost", {"vhosts": {"none": {"read": ".*"}}})

    assert "vhost_or_user_not_found" in rejection(world.vault.read("rabbitmq/creds/lost"))

    world.wait(lambda: world.broker.users == {})
    assert any(asked.method == "DELETE" for asked in world.server.asked)


def test_a_revocation_names_the_cause_when_the_broker_is_away(world: World) -> None:
    _, _, lease = world.credentials()
    world.server.stop()

    said = rejection(world.vault.write("sys/leases/revoke", {"lease_id": lease, "sync": True}))

    assert "connection refused" in said
    assert "first" not in said


def test_names_and_passwords_follow_template_and_policy(world: World) -> None:
    policy = 'length = 24\nrule "charset" {\n  charset = "abc123"\n}\n'
    world.vault.write("sys/policies/password/short", {"policy": policy})
    assert is_done(
        world.configure(password_policy="short", username_template="app_{{.RoleName | uppercase}}_{{random 6}}")
    )

    name, password, _ = world.credentials()

    assert re.fullmatch("app_APP_[A-Za-z0-9]{6}", name)
    assert re.fullmatch("[abc123]{24}", password)


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"connection_uri": ""}, "missing connection_uri"),
        ({"connection_uri": "broker:15672"}, "connection_uri must be an address"),
        ({"username": ""}, "missing username"),
        ({"password": ""}, "missing password"),
        ({"password": "wrong-one"}, "401 Unauthorized"),
        ({"connection_uri": "http://127.0.0.1:1"}, "connection refused"),
        ({"username_template": "{{.Nothing}}"}, "invalid username template"),
    ],
)
def test_a_connection_that_cannot_work_is_rejected_with_its_cause(
    world: World, fields: dict[str, str], cause: str
) -> None:
    said = rejection(world.configure(**fields))

    assert cause in said
    assert "wrong-one" not in said


def test_a_password_policy_may_be_written_after_the_connection(world: World) -> None:
    assert "unknown password policy 'late'" in str(world.configure(password_policy="late"))
    assert "unknown password policy" in rejection(world.vault.read("rabbitmq/creds/app"))

    world.vault.write("sys/policies/password/late", {"policy": 'length = 8\nrule "charset" { charset = "x" }'})

    assert world.vault.data("rabbitmq/creds/app")["password"] == "x" * 8


def test_a_connection_is_not_tried_when_nobody_asks_for_it(world: World) -> None:
    assert is_done(world.configure(connection_uri="http://127.0.0.1:1", verify_connection=False))


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({}, "both tags and vhosts not specified"),
        ({"vhosts": "x"}, "vhosts"),
        ({"vhosts": "[" * 300_000}, "vhosts"),
        ({"vhosts": {"/": {"read": 7}}}, "vhosts"),
        ({"tags": "a", "vhost_topics": "[]"}, "vhost_topics"),
    ],
)
def test_a_role_that_says_nothing_useful_is_rejected(world: World, fields: dict[str, object], cause: str) -> None:
    assert cause in rejection(world.vault.write("rabbitmq/roles/bad", fields))


def test_roles_are_kept_as_they_were_written(world: World) -> None:
    assert world.vault.data("rabbitmq/roles/app") == {
        "tags": "management",
        "vhosts": {"/": {"configure": "", "write": "^app-", "read": ".*"}},
        "vhost_topics": {},
    }
    assert world.vault.keys("rabbitmq/roles") == ["app"]
    assert is_done(world.vault.delete("rabbitmq/roles/app"))
    assert rejection(world.vault.read("rabbitmq/creds/app")) == "InvalidRequest: unknown role: app"


def test_a_schedule_for_the_engines_own_password_is_rejected(world: World) -> None:
    assert "rotation_period is not supported" in rejection(world.configure(rotation_period="24h"))


@pytest.mark.parametrize("login", ["operator:hunter2@", "operator:hunter/2@"])
def test_a_password_in_the_address_is_not_quoted(world: World, login: str) -> None:
    assert "hunter" not in rejection(world.configure(connection_uri=f"http://{login}127.0.0.1:1"))


def test_an_https_address_never_falls_back_to_clear_text(world: World) -> None:
    asked = len(world.server.asked)

    assert "failed to validate" in rejection(
        world.configure(connection_uri=world.server.address.replace("http", "https"))
    )

    assert len(world.server.asked) == asked


def test_a_lease_stays_while_the_address_does_not_lead_to_the_api(world):
    revoke = f"sys/leases/revoke/{world.vault.read('rabbitmq/creds/app').lease.lease_id}"
    world.configure(connection_uri=f"{world.server.address}/wrong", verify_connection=False)
    assert "404" in rejection(world.vault.write(revoke))

    world.configure()

    assert is_done(world.vault.write(revoke))
    assert not world.broker.users


@pytest.mark.parametrize(("suffix", "cause"), [("", "already has the user"), ("/wrong", "looking up the user")])
def test_an_existing_user_is_neither_replaced_nor_deleted(world, suffix, cause):
    world.broker.users["fixed"] = {"password": "own"}
    world.configure(username_template="fixed", connection_uri=world.server.address + suffix, verify_connection=False)

    assert cause in rejection(world.vault.read("rabbitmq/creds/app"))

    assert {asked.method for asked in world.server.asked} == {"GET"}


def test_only_one_of_several_requests_gets_a_fixed_name(world):
    world.configure(username_template="fixed")

    async def at_once():
        return await asyncio.gather(*(world.vault.fake.read("rabbitmq/creds/app") for _ in range(3)))

    (served,) = [each for each in world.vault.run(at_once()) if isinstance(each, Response)]
    assert world.broker.users["fixed"]["password"] == data_of(served)["password"]


def test_an_earlier_lease_leaves_the_account_of_a_later_one(world):
    world.configure(username_template="fixed")
    earlier = world.credentials()[2]
    world.broker.users.clear()
    later = world.credentials()[2]

    for lease, left in ((earlier, ["fixed"]), (later, [])):
        assert is_done(world.vault.write("sys/leases/revoke", {"lease_id": lease, "sync": True}))
        assert list(world.broker.users) == left


def test_a_repeated_rollback_leaves_a_user_that_somebody_has_created_since(world):
    world.configure(username_template="fixed")
    world.vault.write("rabbitmq/roles/lost", {"vhosts": {"none": {"read": ".*"}}})
    world.vault.read("rabbitmq/creds/lost")
    world.wait(lambda: not world.broker.users)
    world.broker.users["fixed"] = {"password": "own"}

    world.vault.fake.clock.advance(200)
    world.vault.run(world.vault.fake.vault.jobs.catch_up())

    assert world.broker.users == {"fixed": {"password": "own"}}


def test_only_the_password_of_a_failed_request_is_kept_until_a_sweep(world):
    world.configure(username_template="{{.RoleName}}")
    world.vault.write("rabbitmq/roles/lost", {"vhosts": {"none": {"read": ".*"}}})
    world.vault.read("rabbitmq/creds/lost")
    world.credentials()
    uuid = world.vault.data("sys/mounts/rabbitmq")["uuid"]
    view = world.vault.fake.view()
    storage = view.mount_storage(uuid)
    (name,) = storage.list("draft")

    for seconds, is_kept in ((3600, True), (DRAFT_KEPT_SECONDS, False)):
        RabbitMq().sweep(storage, f"draft/{name}", view.now_ns + seconds * 10**9)
        assert storage.exists("draft/") == is_kept


@pytest.mark.parametrize("status", [429, 503])
def test_a_broker_that_stays_busy_is_unavailable(world, monkeypatch, status):
    monkeypatch.setattr(retries, "FIRST_PAUSE_SECONDS", 0)
    world.server.respond = lambda _: (status, None)

    assert rejection(world.vault.read("rabbitmq/creds/app")).startswith("Unavailable")
