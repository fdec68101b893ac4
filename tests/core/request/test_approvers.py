"""Whose approvals count. The leads are alice, bob and the disabled dave; erin is in a subgroup; `old` was merged into bob."""

import pytest

from conclave.core.policy.control_groups import Factor
from conclave.core.request.approvals.approvers import Approvers
from conclave.core.request.approvals.records import Approval, Decision, HeldRequest, Requester
from conclave.core.tokens.store import TokenRecord
from conclave.testing.server import Server
from tests.support.approval_team import Team, merge

LEAD, TWO_LEADS, DEPUTY = (Factor("f", (), (name,), n) for name, n in (("LEADS", 1), ("leads", 2), ("deputies", 1)))


@pytest.fixture(scope="module")
def team():
    with Server() as server:
        team = Team(server)
        for name in ("dave", "erin", "old", "gone"):
            team.person(name, server)
        ids = team.ids
        team.leads("alice", "bob", "dave", "gone")
        group = server.write("identity/group", {"name": "Deputies", "member_entity_ids": [ids["erin"]]})
        ids.update(deputies=group.data["id"], nobody="")
        server.write("identity/group/name/leads", {"member_group_ids": [ids["deputies"]]})
        server.write(f"identity/entity/id/{ids['dave']}", {"disabled": True})
        server.delete(f"identity/entity/id/{ids['gone']}")
        merge(team, "old", "bob")
        yield team


def token(team, names):
    """Return a token of the first person, which the others have created."""
    own, *creators = (team.ids[each] for each in names.split())
    return TokenRecord("", "", [], "", 0, entity_id=own, creator_ids=tuple(creators))


def approvers(team, requester="carol", approved="", denied="", factors=(LEAD,)):
    sender = token(team, requester)
    approvals = tuple(Decision(team.ids[each], "") for each in approved.split())
    denial = Decision(team.ids[denied], "") if denied else None
    by = Requester("", "", "", sender.entity_id, sender.creator_ids)
    return Approvers(HeldRequest(team.fake.view(), None, Approval("read", {}, by, factors, 0, approvals, denial)))


@pytest.mark.parametrize(
    ("requester", "approved", "count"),
    [
        ("carol", "alice bob erin", 3),
        ("carol", "bob bob old", 1),
        ("alice", "alice carol dave gone nobody", 0),
        ("carol alice old", "alice bob", 0),
        ("old", "bob", 0),
        ("bob", "old", 0),
    ],
)
def test_each_enabled_member_counts_once_unless_the_request_is_their_own(team, requester, approved, count):
    assert approvers(team, requester, approved).count(LEAD) == count


@pytest.mark.parametrize(
    ("approved", "denied", "is_approved"),
    [
        ("bob erin", "", True),
        ("alice bob erin", "", True),
        ("alice bob", "", False),
        ("erin", "", False),
        ("bob erin", "gone", False),
    ],
)
def test_a_request_needs_all_its_factors_and_no_denial(team, approved, denied, is_approved):
    assert approvers(team, "carol", approved, denied, (TWO_LEADS, DEPUTY)).is_approved == is_approved


def test_a_factor_names_a_group_by_its_whole_name_or_its_id(team):
    factors = Factor("f", (), ("lead", "leadship"), 1), Factor("g", (), (), 1, (team.ids["deputies"],))

    found = approvers(team, factors=factors)

    assert [each for each in team.ids if found.is_member(token(team, each))] == ["erin"]


@pytest.mark.parametrize(
    ("requester", "approver", "is_excluded"),
    [
        ("carol", "bob", False),
        ("bob", "old", True),
        ("carol bob", "bob", True),
        ("old", "alice bob", True),
        ("bob", "alice old", True),
        ("carol alice", "bob alice", False),
        ("nobody alice", "bob alice", True),
    ],
)
def test_a_token_of_the_requester_or_from_the_requester_is_excluded(team, requester, approver, is_excluded):
    assert approvers(team, requester).is_excluded(token(team, approver)) == is_excluded


@pytest.mark.parametrize(
    ("role", "question"),
    [("requester", Approvers.is_requester), ("approved", Approvers.has_approved), ("denied", Approvers.has_denied)],
)
def test_a_person_is_recognized_after_a_merge(team, role, question):
    found = approvers(team, **{role: "old"})

    assert [each for each in team.ids if question(found, token(team, each))] == ["bob", "old"]
    assert not any(question(approvers(team, "nobody bob"), token(team, each)) for each in team.ids)
