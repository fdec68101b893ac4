"""A plugin's call while nodes fail and tokens end. The nodes are stubs."""

import threading
import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest

from conclave.agent import config
from conclave.agent.auth.auto_auth import AutoAuth
from conclave.agent.errors import SECONDARY, AgentError
from conclave.agent.failover import Failover, Nodes, State
from conclave.agent.metrics import Metrics
from conclave.agent.upstream import TlsContextCache, Upstream
from conclave.client.errors import Rejected
from conclave.client.settings import Settings
from conclave.kubernetes.plugins import vault as module
from conclave.kubernetes.plugins.vault import Vault
from tests.support.outside import outside_server

DONE = (200, {"data": {"done": True}})
SEALED = (503, {"errors": ["Vault is sealed"]})


@pytest.fixture
def stand(tmp_path):
    (tmp_path / "role").write_text("role")
    with ExitStack() as stack:
        active, standby = stubs = [stack.enter_context(outside_server(lambda _: DONE)) for _ in range(2)]
        upstreams = {stub.address: Upstream(TlsContextCache(Settings(stub.address))) for stub in stubs}
        nodes = Nodes(list(upstreams.values()))
        for member, state in zip(nodes.members, (State.ACTIVE, State.STANDBY), strict=True):
            nodes.record(member, state, "")
        failover = Failover(upstreams[active.address].trust, nodes, upstreams)
        method = config.Method("approle", config.AppRole(str(tmp_path / "role")), min_backoff_seconds=60)
        auth = AutoAuth(config.AutoAuth(method), failover, Metrics("test"), is_urgent=True)
        auth.token = "first"
        yield SimpleNamespace(vault=Vault(failover, auth), auth=auth, nodes=nodes, active=active, standby=standby)


@pytest.mark.parametrize("status", [429, 500, 503])
def test_a_node_that_cannot_serve_is_passed_over(stand, status):
    stand.active.respond = lambda _: (status, {"errors": ["not now"]})

    assert stand.vault.call("PUT", "a") == {"done": True}
    assert len(stand.standby.asked) == 1


def test_a_frozen_node_is_passed_over_and_then_avoided(stand, monkeypatch):
    thawed = threading.Event()
    stand.active.respond = lambda _: thawed.wait(60) and DONE
    monkeypatch.setattr(module, "FIRST_ATTEMPT_SECONDS", 0.1)

    result = stand.vault.call("PUT", "a")
    thawed.set()

    assert result == {"done": True}
    assert stand.nodes.members[0].state is State.DOWN


def test_a_call_outlasts_a_switchover(stand):
    disabled = (400, {"errors": [SECONDARY]})
    responses = [disabled, disabled, DONE]
    stand.active.respond = lambda _: disabled
    stand.standby.respond = lambda _: responses.pop(0)

    assert stand.vault.call("PUT", "a") == {"done": True}
    assert stand.nodes.members[0].state is State.SECONDARY


def test_a_call_outlasts_an_election(stand):
    responses = [(503, {"errors": ["no leader"]})] * 3 + [DONE]
    stand.active.stop()
    stand.standby.respond = lambda _: responses.pop(0)

    assert stand.vault.call("PUT", "a") == {"done": True}


@pytest.mark.parametrize(("status", "reason"), [(400, "too long"), (403, "permission denied"), (404, "no handler")])
def test_a_refusal_is_not_repeated(stand, status, reason):
    stand.active.respond = lambda _: (status, {"errors": [reason]})

    with pytest.raises(Rejected, match=reason):
        stand.vault.call("PUT", "a")

    assert (len(stand.active.asked), len(stand.standby.asked)) == (1, 0)


def test_a_call_ends_at_its_deadline_with_the_reason(stand):
    stand.active.respond = stand.standby.respond = lambda _: SEALED

    with pytest.raises(AgentError, match=r"^the vault is unavailable: http://127.0.0.1:\d+: "):
        stand.vault.call("PUT", "a", deadline=time.monotonic() + 0.2)


def test_during_a_long_outage_each_node_is_asked_once(stand):
    stand.active.respond = stand.standby.respond = lambda _: SEALED
    for member in stand.nodes.members:
        stand.nodes.report_failed(member, "sealed")
    stand.nodes.down_since -= module.PATIENCE_SECONDS

    with pytest.raises(AgentError, match="Vault is sealed"):
        stand.vault.call("PUT", "a")

    assert (len(stand.active.asked), len(stand.standby.asked)) == (1, 1)


def test_a_rejected_login_fails_the_call_and_backs_off(stand):
    stand.auth.token = ""
    stand.active.respond = lambda _: (400, {"errors": ["invalid role or secret ID"]})

    retry_at = stand.auth.step()

    with pytest.raises(AgentError, match=r"cannot log in: .* invalid role or secret ID"):
        stand.vault.call("PUT", "a")
    assert retry_at > time.time() + 10


def test_a_login_does_not_back_off_while_the_vault_is_sealed(stand):
    stand.active.respond = stand.standby.respond = lambda _: SEALED

    assert stand.auth.step() <= time.time() + 1
