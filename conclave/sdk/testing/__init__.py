"""A server in memory for the tests of plugins. `docs/guides/plugins/testing.md` is the guide.

    with Server(engines=[Greetings]) as vault:
        vault.mount("greetings")
        vault.write("greetings/people/ada", {"text": "good morning"})

The line `pytest_plugins = ["conclave.sdk.testing"]` in a conftest.py adds the fixtures `vault` and `conclave_server`, a real
server for the tests of applications. Without that line, pytest loads nothing of Conclave.

The server is built from the layers above the SDK, so its code is in `conclave/testing/`. PYTEST_DONT_REWRITE keeps pytest
from warning if this module is imported before that line.
"""

from conclave.testing.client import Client
from conclave.testing.contract.decisions import check_decisions
from conclave.testing.contract.declaration import Action, Contract
from conclave.testing.contract.growth import check_growth
from conclave.testing.contract.server import ContractServer
from conclave.testing.contract.strangers import check_public_routes
from conclave.testing.contract.trials import check_contract
from conclave.testing.events import Event
from conclave.testing.server import Server

__all__ = [
    "Action",
    "Client",
    "Contract",
    "ContractServer",
    "Event",
    "Server",
    "check_contract",
    "check_decisions",
    "check_growth",
    "check_public_routes",
]

pytest_plugins = ["conclave.testing.fixtures"]
