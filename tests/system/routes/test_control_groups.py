"""Control groups in Vault's form, and sys/config/control-group. tests/core/request/test_approvals.py has the other routes."""

import pytest

from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.testing.server import Server
from tests.support.approval_team import SECRET, Team, ask, held

CONFIG = "sys/config/control-group"


@pytest.fixture
def team():
    with Server() as server:
        yield Team(server)


def guard(team, groups='group_names = ["leads"]', controlled=""):
    factor = f'factor "second person" {{ {controlled} identity {{ {groups}, approvals = 1 }} }}'
    return team.policy("guard", f'path "secret/*" {{ capabilities = ["read"], control_group = {{ {factor} }} }}')


def test_a_factor_without_controlled_capabilities_holds_a_read_until_its_approval(team):
    guard(team)

    info = team.approved(team.carol.read(SECRET))

    assert team.unwrap(info).data["data"] == {"password": "hunter2"}


def test_only_the_members_of_a_group_that_is_named_by_its_id_approve(team):
    guard(team, f'group_ids = ["{team.server.read("identity/group/name/leads").data["id"]}"]')
    info = held(team.alice.read(SECRET))

    assert ask(team.carol, "authorize", info) == {"approved": False}
    assert ask(team.bob, "authorize", info) == {"approved": True}
    assert ask(team.bob, "request", info)["factors"][0]["group_names"] == ["leads"]


def test_max_ttl_limits_new_requests_until_it_is_deleted(team):
    team.server.write(CONFIG, {"max_ttl": "10m"})
    limited = held(team.carol.read(SECRET)).ttl, team.server.read(CONFIG).data
    team.server.delete(CONFIG)

    assert limited == (600, {"max_ttl": 600})
    assert (held(team.carol.read(SECRET)).ttl, team.server.read(CONFIG).data) == (3600, {"max_ttl": 0})


def test_max_ttl_does_not_extend_the_ttl_of_a_rule(team):
    team.server.write(CONFIG, {"max_ttl": "4h"})

    assert held(team.carol.read(SECRET)).ttl == 3600


@pytest.mark.parametrize("max_ttl", ["soon", -1])
def test_an_invalid_max_ttl_is_rejected(team, max_ttl):
    with pytest.raises(InvalidRequest):
        team.server.write(CONFIG, {"max_ttl": max_ttl})


def test_a_namespace_cannot_change_the_settings(team):
    team.server.write("sys/namespaces/shop")

    with pytest.raises(RequestError, match="only available in root namespace"):
        team.server.in_namespace("shop").write(CONFIG, {"max_ttl": 1})
