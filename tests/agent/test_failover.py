"""Several addresses: which node gets a request, and when it goes on to the next."""

from contextlib import ExitStack

import pytest

from conclave.agent.errors import is_final
from conclave.agent.failover import Failover, Nodes
from conclave.client.errors import CommandError, Rejected
from conclave.core.state.role import PATH_DISABLED
from tests.agent.stand import upstream
from tests.support.outside import outside_server

SEALED = (503, {"errors": ["Vault is sealed"]})
DISABLED = (400, {"errors": [PATH_DISABLED]})


def node(health, response=(200, {"data": {}})):
    return lambda asked: (health, {"initialized": True}) if asked.path == "/v1/sys/health" else response


def requests(stub):
    return [asked.path for asked in stub.asked if asked.path != "/v1/sys/health"]


def check(failover):
    for member in failover.nodes.members:
        member.step()


@pytest.fixture
def stubs():
    with ExitStack() as stack:
        yield [stack.enter_context(outside_server(node(health))) for health in (429, 200, 503)]


@pytest.fixture
def failover(stubs):
    upstreams = {stub.address: upstream(stub.address) for stub in stubs}
    nodes = Nodes(list(upstreams.values()))
    for member in nodes.members:
        member.step()
    return Failover(upstreams[stubs[0].address].trust, nodes, upstreams)


def test_the_active_node_is_preferred(stubs, failover):
    failover.call("PUT", "a")

    assert [requests(stub) for stub in stubs] == [[], ["/v1/a"], []]


def test_requests_follow_an_election(stubs, failover):
    stubs[1].respond, stubs[2].respond = node(429), node(200)
    check(failover)

    failover.call("PUT", "a")

    assert [requests(stub) for stub in stubs] == [[], [], ["/v1/a"]]


def test_a_request_that_was_not_sent_goes_to_a_standby(stubs, failover):
    stubs[1].stop()

    failover.call("PUT", "a")

    assert requests(stubs[0]) == ["/v1/a"]


def test_a_sealed_node_is_passed_over_and_then_avoided(stubs, failover):
    stubs[1].respond = node(503, SEALED)

    failover.call("PUT", "a")
    failover.call("PUT", "b")

    assert [requests(stub) for stub in stubs] == [["/v1/a", "/v1/b"], ["/v1/a"], []]


def test_a_write_with_an_unknown_outcome_is_not_repeated(stubs, failover):
    stubs[1].respond = node(200, (503, {"errors": ["leadership lost"]}))

    with pytest.raises(Rejected, match="leadership lost"):
        failover.call("PUT", "a")

    assert requests(stubs[0]) == []


def test_a_request_without_a_response_is_not_repeated_but_the_next_avoids_the_node(stubs, failover):
    def hang_up(_):
        raise ConnectionResetError

    stubs[1].respond = hang_up

    with pytest.raises(CommandError, match="no response"):
        failover.call("PUT", "a")
    failover.call("PUT", "b")

    assert requests(stubs[0]) == ["/v1/b"]


def test_a_request_finds_the_new_primary_before_a_health_check_does(stubs, failover):
    stubs[2].respond = node(472, DISABLED)
    check(failover)
    stubs[0].respond = stubs[1].respond = node(472, DISABLED)
    stubs[2].respond = node(200)

    failover.call("PUT", "a")

    assert [requests(stub) for stub in stubs] == [["/v1/a"]] * 3


def test_no_request_waits_for_a_lost_region_while_a_secondary_responds(stubs, failover):
    stubs[0].respond = stubs[1].respond = node(504)
    stubs[2].respond = node(472, DISABLED)
    check(failover)

    with pytest.raises(Rejected, match="DR secondary") as caught:
        failover.call("PUT", "a")

    assert not is_final(caught.value)
    assert failover.nodes.down_since
    assert [requests(stub) for stub in stubs] == [[], [], ["/v1/a"]]


def test_an_old_primary_that_returns_gets_no_requests(stubs, failover):
    stubs[1].respond, stubs[2].respond = node(504), node(200)
    check(failover)
    stubs[1].respond = node(200)
    check(failover)

    failover.call("PUT", "a")

    assert [requests(stub) for stub in stubs] == [[], [], ["/v1/a"]]


def test_an_error_that_only_quotes_a_secondary_is_final(stubs, failover):
    stubs[1].respond = node(200, (400, {"errors": [f"unknown role: {PATH_DISABLED}"]}))

    with pytest.raises(Rejected, match="400"):
        failover.call("PUT", "a")

    assert requests(stubs[0]) == []


@pytest.mark.servers
def test_an_agent_logs_in_although_its_first_address_is_down(agents, server, stub):
    stub.stop()
    sinks = [{"type": "file", "config": {"path": "token"}}]

    agents.once(
        vault={"addresses": [stub.address, server.address]}, auto_auth={"method": [agents.method], "sink": sinks}
    )

    assert agents.text("token") == "root"


@pytest.mark.parametrize("status", [403, 404])
def test_a_request_that_a_proxy_does_not_pass_on_goes_to_the_next_node(stubs, failover, status):
    stubs[1].respond = lambda _: (status, {"message": "no route"})

    failover.call("PUT", "a")

    assert requests(stubs[0]) == ["/v1/a"]


def test_a_proxys_success_makes_no_node_active(stubs, failover):
    stubs[1].respond = lambda _: (200, {"status": "ok"})

    check(failover)

    assert not failover.nodes.has_active
