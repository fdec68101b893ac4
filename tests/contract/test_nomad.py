"""The nomad engine keeps the contract with the real Nomad."""

import pytest

from conclave.sdk.connectors.http_client import Reply
from conclave.sdk.testing import Action, Contract, check_contract
from tests.support.database_servers import running
from tests.support.providers.acl_mocks import NomadMock
from tests.support.providers.services import MANAGEMENT_TOKEN, NomadServer

pytestmark = pytest.mark.suite("contract")
COVERS = ["engine nomad"]
CREDS = "nomad/creds/app"
THROTTLED = Reply(429, "Too Many Requests", NomadMock.THROTTLED[1])
ACTIONS = [
    Action("issue", "GET", CREDS),
    Action("issue a global token", "GET", "nomad/creds/global"),
    Action.revoke(CREDS, is_idempotent=True),
]


class Nomad(Contract):
    dynamic_paths = (CREDS,)

    def __init__(self, server):
        self.server = server

    def set_up(self, vault):
        vault.mount("nomad")
        address = vault.relay(self.server.address, throttled=THROTTLED)
        vault.write("nomad/config/access", {"address": address, "token": MANAGEMENT_TOKEN})
        vault.write("nomad/role/app", {"policies": "reader"})
        vault.write("nomad/role/global", {"policies": "reader", "global": True})

    def inventory(self):
        return {each["AccessorID"]: each for each in self.server.call("GET", "acl/tokens").json()}

    def logs_in(self, _path, data):
        return self.server.token(data["secret_id"]) is not None


@pytest.fixture(scope="module")
def nomad():
    with running(NomadServer()) as server:
        yield Nomad(server)


@pytest.mark.parametrize("action", ACTIONS, ids=str)
def test_the_contract(nomad, action):
    check_contract(nomad, action)
