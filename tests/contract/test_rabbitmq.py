"""The rabbitmq engine keeps the contract with the real broker."""

import httpx
import pytest

from conclave.sdk.testing import Action, Contract, check_contract
from tests.support.harness import wait_until
from tests.support.rabbitmq import ADMIN, rabbitmq_server

pytestmark = pytest.mark.suite("contract")
COVERS = ["engine rabbitmq"]
CREDS, FIXED = "rabbitmq/creds/app", "named/creds/app"
ROLE = {"tags": "management", "vhosts": {"/": {"read": ".*"}}}
ISSUE_FIXED = Action("issue a fixed name", "GET", FIXED, is_idempotent=True)
ACTIONS = [
    Action("issue", "GET", CREDS, is_idempotent=True),
    ISSUE_FIXED,
    Action("issue a taken name", "GET", f"named/creds/{ADMIN[0]}", is_rejected=True),
    Action("revoke", "POST", "sys/leases/revoke", lease_of=FIXED, overlaps=[ISSUE_FIXED], is_idempotent=True),
]


class RabbitMq(Contract):
    dynamic_paths = (CREDS,)

    def __init__(self, address, api):
        self.address, self.api = address, api

    def set_up(self, vault):
        connection = {"connection_uri": vault.relay(self.address), "username": ADMIN[0], "password": ADMIN[1]}
        for mount, template in {"rabbitmq": "", "named": "{{.RoleName}}"}.items():
            vault.mount("rabbitmq", mount)
            vault.write(f"{mount}/config/connection", connection | {"username_template": template})
            vault.write(f"{mount}/roles/app", ROLE)
        vault.write(f"named/roles/{ADMIN[0]}", ROLE)

    def inventory(self):
        users = {each["name"]: each for each in self.api.get("users").json()}
        return users | {"permissions": self.api.get("permissions").json()}

    def logs_in(self, _path, data):
        vhosts = self.api.get("vhosts", auth=(data["username"], data["password"]))
        return vhosts.is_success and len(vhosts.json()) == 1


@pytest.fixture(scope="module")
def rabbitmq():
    with (
        rabbitmq_server() as broker,
        httpx.Client(base_url=f"{broker.address}/api", auth=ADMIN, trust_env=False, timeout=60) as api,
    ):
        wait_until(lambda: api.get("vhosts").is_success, "the broker has started")
        yield RabbitMq(broker.address, api)


@pytest.mark.parametrize("action", ACTIONS, ids=str)
def test_the_contract(rabbitmq, action):
    check_contract(rabbitmq, action)
