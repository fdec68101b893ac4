"""What is stored of a guarded request, for how long, and what its release runs."""

from hashlib import blake2b

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec import msgpack, structs

from conclave.core.request.approvals import holding, records
from conclave.core.request.approvals.records import BODY_BYTES_MAX, find_request
from conclave.core.request.authorization import NeedsLeader
from conclave.core.request.request_audit import DeferredAudit
from conclave.sdk.engine import Operation, Request
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, TooLarge, TooManyRequests
from conclave.storage.errors import LimitExceeded
from conclave.testing.server import Server
from tests.clients import rejection
from tests.support.approval_team import SECRET, UNWRAP, Team, ask, child, held
from tests.support.fakes import request_for
from tests.support.scripted import Scripted, raising, routed


@pytest.fixture
def team():
    with Server(engines=[Scripted]) as server:
        yield Team(server)


def send(team, path=SECRET, operation=Operation.UPDATE, **more):
    return team.server._running.send(structs.replace(request_for(operation, path, token=team.alice.token), **more))


def entityless(team, **fields):
    return child(team.server, policies=["common", "guard"], **fields)


# -- holding --


def test_a_node_that_cannot_write_leaves_a_guarded_request_to_the_leader(team):
    with pytest.raises(NeedsLeader):
        team.fake.pipeline.serve(*routed(team, Operation.READ, SECRET, token=team.alice.token), DeferredAudit())


def test_a_held_request_is_recorded_under_its_requester(team):
    audit = DeferredAudit(is_audited=True)

    held(team.fake.pipeline.serve(*routed(team, Operation.READ, SECRET, token=team.alice.token), audit, "an attempt"))

    assert audit.subject.token.entity_id == team.ids["alice"]


def test_only_a_request_with_a_route_and_an_object_of_256_kib_is_held(team):
    assert BODY_BYTES_MAX == 256 * 1024
    assert held(send(team, body=b"{}".ljust(BODY_BYTES_MAX)))
    assert isinstance(send(team, body=b"{}".ljust(BODY_BYTES_MAX + 1)), TooLarge)
    assert isinstance(send(team, operation=Operation.DELETE, body=b"[]"), InvalidRequest)
    team.guard("unknown/*")
    assert isinstance(send(team, "unknown/a"), NotFound)


def test_a_request_beyond_a_limit_of_the_storage_is_too_large(team, monkeypatch):
    monkeypatch.setattr(records.HeldRequest, "put", raising(LimitExceeded("too long")))

    assert rejection(send(team)) == "TooLarge: too long"


def test_a_required_reason_is_needed_to_hold_and_to_release(team):
    earlier = team.approved(team.alice.read(SECRET))

    team.guard(more="require_reason = true")

    with pytest.raises(InvalidRequest, match="reason"):
        team.alice.read(SECRET)
    with pytest.raises(PermissionDenied, match="needs a reason now"):
        team.unwrap(earlier)
    assert team.unwrap(team.approved(send(team, operation=Operation.READ, approval_reason="why"))).data


def test_the_shortest_limit_decides_how_long_a_request_waits(team):
    assert held(child(team.alice, ttl=10).read(SECRET)).ttl == 3600  # Its token can be renewed.
    team.fake.pipeline.limits.max_lease_ttl_seconds = 600
    assert held(team.alice.read(SECRET)).ttl == 600
    team.server.write("sys/config/control-group", {"max_ttl": 300})
    assert held(team.alice.read(SECRET)).ttl == 300


def test_a_request_expires_with_its_batch_token(team):
    requester = child(team.alice, type="batch", ttl=10)
    assert held(requester.read(SECRET)).ttl == 10

    team.fake.clock.advance(9.5)

    assert held(requester.read(SECRET)).ttl == 1


@pytest.mark.parametrize("is_batch", [True, False])
def test_a_request_is_revoked_with_its_requesters_token(team, is_batch):
    info = held((child(team.alice, type="batch") if is_batch else team.alice).read(SECRET))

    team.alice.write("auth/token/revoke-self")

    assert find_request(team.fake.view(), info.accessor) is None


def test_a_request_is_encrypted_by_its_wrapping_token(team):
    info = held(team.alice.read(SECRET))
    key = blake2b(info.token.encode(), digest_size=32, person=b"conclave-held").digest()

    stored = find_request(team.fake.view(), info.accessor).get("request")

    opened = AESGCM(key).decrypt(stored[1:13], stored[13:], b"held request")
    assert msgpack.decode(opened, type=Request).token == team.alice.token


def test_white_space_makes_no_other_requester():
    hashes = [holding.token_hash(request_for(Operation.READ, SECRET, token=each)) for each in ("a", " a\n", "b")]

    assert hashes[0] == hashes[1] != hashes[2]


@pytest.mark.parametrize(
    ("new", "again"),
    [
        pytest.param(lambda team: team.alice, lambda team, _: team.person("alice", team.server), id="an entity"),
        pytest.param(lambda team: team.alice, lambda _, first: child(first, "create-orphan"), id="its orphan"),
        pytest.param(entityless, lambda _, first: child(child(first)), id="a tree of tokens"),
        pytest.param(lambda team: entityless(team, no_parent=True), lambda _, first: child(first), id="an orphan's"),
        pytest.param(lambda team: entityless(team, type="batch"), lambda _, first: first, id="a batch token"),
    ],
)
def test_each_requester_has_one_limit(team, monkeypatch, new, again):
    monkeypatch.setattr(records, "REQUESTER_REQUESTS_MAX", 1)

    for requester in (entityless(team), entityless(team, type="batch", ttl=60), first := new(team)):
        held(requester.read(SECRET))

    with pytest.raises(TooManyRequests):
        again(team, first).read(SECRET)


def test_a_token_whose_parent_is_gone_counts_for_itself(team):
    record = find_request(team.fake.view(), held(team.alice.read(SECRET)).accessor).token

    assert holding._counted_as(team.fake.view(), structs.replace(record, parent="gone")) == record.name


# -- the release --


def test_a_release_runs_the_stored_request_from_the_unwrappers_address(team):
    team.server.mount("scripted")
    team.guard("scripted/*")
    sent = {"body": b'{"a":1}', "query": {"q": "1"}, "content_type": "a/b", "passed_headers": {"h": ["1"]}}
    sent |= {"approval_reason": "why", "wrap_ttl_seconds": 60, "token": team.alice.token}
    info = team.approved(send(team, "scripted/small", remote_address="10.0.0.1", **sent))
    unwrapper = {"id": "second", "remote_address": "10.0.0.2", "seconds_max": 7}

    send(team, UNWRAP, token=info.token, is_from_proxy=True, wrap_ttl_seconds=99, **unwrapper)

    (ctx,) = team.fake.pipeline.engines["scripted"].calls
    expected = sent | unwrapper | {"is_from_proxy": False, "is_for_leader": True, "approval": info.accessor}
    assert {name: getattr(ctx.request, name) for name in expected} == expected


def test_the_unwrapper_can_have_the_response_wrapped_under_the_path_as_it_was_typed(team):
    team.guard("sys/policies/*")
    info = team.approved(team.alice.read("sys/policies/acl/Common"))

    wrapped = held(send(team, UNWRAP, token=info.token, wrap_ttl_seconds=60))

    assert (wrapped.ttl, wrapped.creation_path) == (60, "sys/policies/acl/Common")


def test_a_request_runs_only_after_its_approval_and_is_then_in_the_history(team):
    response = team.alice.read(SECRET)
    with pytest.raises(InvalidRequest, match="needs further approval"):
        team.unwrap(held(response))

    team.unwrap(info := team.approved(response))

    assert ask(team.bob, "history", info)["status"] == "ran"
    assert isinstance(send(team, operation=Operation.READ, approval=info.accessor, is_for_leader=True), InvalidRequest)


def test_an_approved_write_does_not_run_over_a_later_change(team):
    team.guard("sys/policies/*")
    info = team.approved(team.alice.delete("sys/policies/acl/p"))

    team.policy("p", "# new")

    with pytest.raises(InvalidRequest, match="has changed"):
        team.unwrap(info)
