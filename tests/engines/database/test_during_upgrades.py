"""MySQL addresses that a leader of the previous release could not use wait for the upgrade. Nothing is contacted."""

import pytest

from conclave.cluster.features import PROTOCOL
from conclave.core.node.execution import Execution
from conclave.sdk.engine import Response
from conclave.sdk.errors import Unavailable
from tests.clients import client

NEW = [
    "u:p@tcp4(db:1)/",
    "u:p@tcp/a",
    "u:p@tcp([::1])/",
    "u:p@tcp(db:)/",
    "u:p@tcp(db)/a%2Fb",
    "\ufeffu:p@/",
    "u:p@/a\r\n",
]
RELEASED = ["u:p%@tcp(db:1)/a", "u:p@tcp([::1]:1)/", "u:p@(db)/", "u:p@/a?loc=Europe%2FBerlin\n", "u:p@unix(/a:b)/"]


def test_only_new_forms_of_a_mysql_address_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    with client() as vault:
        vault.write("sys/mounts/database", {"type": "database"})

        def waiting(version: int) -> list[str]:
            monkeypatch.setattr(Execution, "cluster_version", version)
            fields = {"plugin_name": "mysql-database-plugin", "verify_connection": False}
            outcomes = {
                url: vault.write("database/config/a", fields | {"connection_url": url}) for url in NEW + RELEASED
            }
            assert all(isinstance(each, Response | Unavailable) for each in outcomes.values())
            return [url for url, outcome in outcomes.items() if isinstance(outcome, Unavailable)]

        assert waiting(3) == NEW
        assert waiting(PROTOCOL) == []
