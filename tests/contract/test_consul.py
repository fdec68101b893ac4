"""The consul engine keeps the contract with the real Consul, and with only the right that its guide names."""

import pytest

from conclave.sdk.connectors.http_client import Reply
from conclave.sdk.testing import Action, Contract, check_contract
from tests.support.database_servers import running
from tests.support.providers.acl_mocks import ConsulMock
from tests.support.providers.services import ConsulServer

pytestmark = pytest.mark.suite("contract")
COVERS = ["engine consul"]
CREDS = "consul/creds/app"
THROTTLED = Reply(503, "Service Unavailable", ConsulMock.THROTTLED[1])
ACTIONS = [
    Action("issue", "GET", CREDS),
    Action.revoke(CREDS, is_idempotent=True),
    Action("expire", lease_of=CREDS, after_seconds=3601),
]


class Consul(Contract):
    dynamic_paths = (CREDS,)

    def __init__(self, server):
        self.server = server
        server.call("PUT", "acl/policy", {"Name": "mount", "Rules": 'acl = "write"'}).raise_for_status()
        self.token = server.call("PUT", "acl/token", {"Policies": [{"Name": "mount"}]}).json()["SecretID"]

    def set_up(self, vault):
        vault.mount("consul")
        address = vault.relay(self.server.address, throttled=THROTTLED)
        vault.write("consul/config/access", {"address": address, "token": self.token})
        vault.write("consul/roles/app", {"consul_policies": "reader", "ttl": "1h"})

    def inventory(self):
        return {each["AccessorID"]: each for each in self.server.call("GET", "acl/tokens").json()}

    def logs_in(self, _path, data):
        return self.server.token(data["token"]) is not None


@pytest.fixture(scope="module")
def consul():
    with running(ConsulServer()) as server:
        yield Consul(server)


@pytest.mark.parametrize("action", ACTIONS, ids=str)
def test_the_contract(consul, action):
    check_contract(consul, action)
