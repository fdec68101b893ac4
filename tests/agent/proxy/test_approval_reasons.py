"""The reason for an approval passes through a proxy."""

import pytest

from conclave.agent.upstream import Request
from tests.agent.stand import LISTENER, upstream
from tests.support.approvals import Office
from tests.support.harness import conclave

pytestmark = pytest.mark.servers


def test_an_encoded_or_plain_reason_reaches_the_approvers(server, agents):
    office = Office(server.address, "root")
    office.guard(requires_reason=True)
    agents.start(
        program=conclave("proxy"), vault=server.block, listener=[LISTENER], api_proxy={"use_auto_auth_token": True}
    )
    proxy = upstream(f"http://{agents.place()}")

    for reason in ("St%C3%B6rung", "Störung".encode().decode("latin-1")):
        headers = {"x-vault-token": office.alice, "x-conclave-approval-reason": reason}
        proxy.send(Request("GET", f"/v1/{office.secret}", headers))

    assert [office.decide(each, "request").data["reason"] for each in office.inbox()] == ["Störung"] * 2
