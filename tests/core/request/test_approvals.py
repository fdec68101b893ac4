"""Requests that control groups guard, on one node in memory: from storing them to their single release."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec import msgpack

from conclave.cluster.membership.recovery import TERM_STEP
from conclave.core.policy.control_groups import Factor
from conclave.core.request.approvals import records
from conclave.core.request.approvals.records import Approval, Decision, Requester, find_request
from conclave.core.state.clock import note_restore
from conclave.sdk.engine import Context, Engine, Operation, Response, operation
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, TooLarge, TooManyRequests, Unavailable
from conclave.sdk.messages import SnapshotAccess
from conclave.testing.server import Server
from conclave.testing.vault import request_for
from tests.support.approval_team import INBOX, SECRET, UNWRAP, Team, ask, child, held, merge
from tests.support.approvals import guarded_rule

CALLS: list[str] = []


class Outside(Engine):
    """Changes an external system."""

    type = "outside"

    @operation("{result}", update=True)
    async def change(self, ctx: Context, result: str) -> Response:
        """Have an effect, and then fail or succeed."""
        CALLS.append(result)
        await ctx.atomically(lambda step: step.storage.put("last", b""))
        if result == "failure":
            raise Unavailable("the external system has failed")
        return Response({"done": True})


@pytest.fixture
def team() -> Iterator[Team]:
    CALLS.clear()
    with Server(engines=[Outside]) as server:
        yield Team(server)


# -- the release --


def test_early_attempts_reveal_nothing_and_leave_the_request_intact(team: Team) -> None:
    response = team.alice.read(SECRET)
    holder = team.server.with_token(held(response).token)

    for route in ("unwrap", "rewrap", "lookup"):
        with pytest.raises(InvalidRequest, match="wrapping token is not valid"):
            holder.write(f"sys/wrapping/{route}")
    with pytest.raises(PermissionDenied):
        holder.write("cubbyhole/approval", {"a": 1})

    assert "hunter2" not in str(holder.read("cubbyhole/response"))
    assert team.unwrap(team.approved(response)).data["data"] == {"password": "hunter2"}


def test_an_approved_write_runs_once_and_only_at_its_release(team: Team) -> None:
    info = team.approved(team.alice.patch(SECRET, {"data": {"b": 1}}))
    team.server.fail_over()

    assert team.server.read(SECRET).data["metadata"]["version"] == 1
    assert team.successes_of_eight(info) == 1
    assert team.server.read(SECRET).data["metadata"]["version"] == 2


def test_an_approved_listing_is_returned_once(team: Team) -> None:
    assert team.successes_of_eight(team.approved(team.alice.read("secret/metadata", {"list": True}))) == 1


@pytest.mark.parametrize(("result", "successes"), [("success", 1), ("failure", 0)])
def test_an_external_system_is_changed_once(team: Team, result: str, successes: int) -> None:
    team.server.mount("outside")
    team.guard("outside/*")
    info = team.approved(team.alice.write(f"outside/{result}"))

    assert (team.successes_of_eight(info), team.successes_of_eight(info), CALLS) == (successes, 0, [result])


def test_a_token_with_one_use_starts_only_one_of_several_simultaneous_coroutines(team: Team) -> None:
    team.server.mount("outside")
    token = child(team.server, num_uses=1).token

    async def at_once() -> None:
        await asyncio.gather(*(team.fake.write("outside/success", token=token) for _ in range(8)))

    team.server.run(at_once())

    assert CALLS == ["success"]


def test_a_release_that_fails_without_an_effect_keeps_the_approval(team: Team) -> None:
    team.server.write("secret/config", {"cas_required": True})
    info = team.approved(team.alice.write(SECRET, {"data": {}}))
    with pytest.raises(InvalidRequest, match="check-and-set"):
        team.unwrap(info)

    team.server.write("secret/config", {"cas_required": False})

    assert team.unwrap(info).data["version"] == 2


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda team: team.leads("alice"), id="the approver leaves the group"),
        pytest.param(
            lambda team: team.server.write(f"identity/entity/id/{team.ids['bob']}", {"disabled": True}),
            id="the approver is disabled",
        ),
        pytest.param(
            lambda team: team.server.write(f"identity/entity/id/{team.ids['alice']}", {"disabled": True}),
            id="the requester is disabled",
        ),
        pytest.param(lambda team: team.alice.write("auth/token/revoke-self"), id="the token is revoked"),
        pytest.param(
            lambda team: team.server.write("auth/token/revoke-orphan", {"token": team.alice.token}),
            id="it is revoked alone",
        ),
        pytest.param(lambda team: team.guard("other/*"), id="the right is removed"),
        pytest.param(lambda team: team.guard(approvals=2), id="the rule gets stricter"),
        pytest.param(lambda team: team.server.advance(3600), id="it expires"),
        pytest.param(
            lambda team: (team.server.delete("sys/mounts/secret"), team.server.mount("kv-v2", "secret")),
            id="the mount is replaced",
        ),
        pytest.param(
            lambda team: team.server.write("sys/remount", {"from": "secret", "to": "b"}), id="the mount moves"
        ),
        pytest.param(lambda team: merge(team, "alice", "bob"), id="both turn out to be one person"),
        pytest.param(lambda team: restore(team), id="a snapshot is restored"),  # noqa: PLW0108  # It is defined below.
    ],
)
def test_everything_is_checked_again_at_the_release(team: Team, change: Any) -> None:
    info = team.approved(team.alice.read(SECRET))

    change(team)

    with pytest.raises((InvalidRequest, PermissionDenied)):
        team.unwrap(info)


@pytest.mark.parametrize("granted", [["create"], ["create", "update"]])
def test_an_approved_create_overwrites_only_with_the_right_and_the_approvals_of_an_update(
    team: Team, granted: list[str]
) -> None:
    rules = (
        guarded_rule("secret/*", [each], approvals=count, granted=granted)
        for each, count in (("create", 1), ("update", 2))
    )
    team.policy("guard", "".join(rules))
    info = team.approved(team.alice.write("secret/data/new", {"data": {}}))

    team.server.write("secret/data/new", {"data": {}})

    with pytest.raises(PermissionDenied):
        team.unwrap(info)


def restore(team: Team) -> None:
    view = team.fake.view()
    note_restore(view)
    team.server.run(team.fake.commit(view))


def elect(team: Team, terms: int, cluster_id: str = "") -> None:
    async def change() -> None:
        replica = team.fake.replica
        replica.follow(replica.term + terms)
        replica.founded_id = cluster_id or replica.founded_id
        replica.lead()

    team.server.run(change())


@pytest.mark.parametrize(("terms", "cluster_id"), [(TERM_STEP, ""), (0, "after an accepted loss")])
def test_a_recovery_with_lost_writes_ends_the_earlier_requests_only(team: Team, terms: int, cluster_id: str) -> None:
    earlier = team.approved(team.alice.read(SECRET))

    elect(team, terms, cluster_id)
    later = team.approved(team.alice.read(SECRET))
    team.fake.clock.advance(1)
    for _ in range(3):
        elect(team, TERM_STEP // 2)

    assert (team.successes_of_eight(earlier), team.successes_of_eight(later)) == (0, 1)


def test_a_request_runs_once_even_if_its_guard_was_removed(team: Team) -> None:
    info = team.approved(team.alice.read(SECRET))

    team.policy("guard", 'path "secret/*" { capabilities = ["read"] }')

    assert team.successes_of_eight(info) == 1


def test_requested_wrapping_applies_to_the_released_response(team: Team) -> None:
    response = team.server.run(team.fake.read(SECRET, token=team.alice.token, wrap_ttl_seconds=60))
    assert isinstance(response, Response)

    wrapped = held(team.unwrap(team.approved(response)))

    assert (wrapped.ttl, team.unwrap(wrapped).data["data"]) == (60, {"password": "hunter2"})


@pytest.mark.parametrize("fields", [{"type": "batch"}, {"num_uses": 2}])
def test_batch_tokens_and_tokens_with_a_use_limit_can_request(team: Team, fields: dict[str, Any]) -> None:
    assert team.successes_of_eight(team.approved(child(team.alice, **fields).read(SECRET))) == 1


def test_storing_unwrapping_and_running_each_count_as_a_use(team: Team) -> None:
    limited = child(team.alice, num_uses=4)

    limited.write(UNWRAP, {"token": team.approved(limited.read(SECRET)).token})

    with pytest.raises(PermissionDenied, match="no use left"):
        limited.read(SECRET)


# -- approvers --


@pytest.mark.parametrize("routes", [[], ["create"], ["create-orphan"], ["create-orphan", "create-orphan"]])
def test_nobody_approves_the_request_of_a_token_that_they_created(team: Team, routes: list[str]) -> None:
    requester = team.alice
    for route in routes:
        requester = child(requester, route)
    response = requester.read(SECRET)

    with pytest.raises(PermissionDenied, match="token owner cannot be approver"):
        ask(team.alice, "authorize", held(response))

    assert team.unwrap(team.approved(response)).data


@pytest.mark.parametrize("route", ["", "create-orphan"])
def test_a_token_that_the_requester_created_for_another_entity_cannot_approve(team: Team, route: str) -> None:
    requester = child(team.carol, route) if route else team.carol

    with pytest.raises(PermissionDenied, match="token owner"):
        ask(child(team.carol, "create/people", entity_alias="bob"), "authorize", held(requester.read(SECRET)))


def test_self_auth_allowed_gets_a_warning_and_allows_nothing(team: Team) -> None:
    assert "has no effect" in team.guard(more="self_auth_allowed = true").warnings[0]
    with pytest.raises(PermissionDenied, match="token owner"):
        ask(team.alice, "authorize", held(team.alice.read(SECRET)))


def test_outsiders_can_do_nothing_with_a_request(team: Team) -> None:
    info = held(team.alice.read(SECRET))

    assert ask(team.carol, "authorize", info) == {"approved": False}
    for route in ("request", "deny", "withdraw"):
        with pytest.raises(PermissionDenied):
            ask(team.carol, route, info)
    with pytest.raises(PermissionDenied, match="without an entity"):
        ask(team.server, "authorize", info)
    with pytest.raises(NotFound):
        team.carol.list(INBOX)
    assert ask(team.alice, "request", info)["authorizations"] == []


def test_each_person_counts_once(team: Team) -> None:
    team.guard(approvals=2)
    info = held(team.carol.read(SECRET))

    assert ask(team.bob, "authorize", info) == {"approved": False}
    with pytest.raises(InvalidRequest, match="already authorized"):
        ask(child(team.bob), "authorize", info)
    assert ask(team.alice, "authorize", info) == {"approved": True}
    merge(team, "alice", "bob")
    assert ask(team.carol, "request", info)["status"] == "pending"


def test_a_denial_overrides_approvals_and_is_final(team: Team) -> None:
    info = team.approved(team.carol.read(SECRET))

    ask(team.bob, "deny", info, reason="not today")

    assert ask(team.carol, "request", info)["denial"]["reason"] == "not today"
    with pytest.raises(InvalidRequest, match="was denied"):
        ask(team.alice, "authorize", info)
    with pytest.raises(InvalidRequest, match="was denied"):
        team.unwrap(info)


def test_the_inbox_has_the_open_requests_oldest_first(team: Team) -> None:
    first = held(team.alice.read(SECRET))
    team.server.advance(1)
    second = held(team.carol.read(SECRET))
    ask(team.carol, "withdraw", held(team.carol.read(SECRET)))

    assert team.bob.list(INBOX) == team.server.list(INBOX) == [first.accessor, second.accessor]
    assert team.carol.list(INBOX) == [second.accessor]
    assert team.bob.read(INBOX, {"list": True, "limit": 1}).data["keys"] == [min(first.accessor, second.accessor)]


def test_a_guard_on_all_of_sys_leaves_the_routes_of_approvals_usable(team: Team) -> None:
    team.guard("sys/*")
    info = team.approved(team.alice.write("sys/mounts/new", {"type": "kv"}))

    assert team.alice.list(INBOX) == [info.accessor]
    assert ask(team.alice, "request", info)["approved"]
    team.unwrap(info)
    assert "new/" in team.server.read("sys/mounts").data


def test_the_groups_are_those_of_the_requesters_namespace(team: Team) -> None:
    team.server.write("sys/namespaces/app")
    admin = team.server.in_namespace("app")
    admin.mount("kv")
    admin.write("sys/policies/acl/common", {"policy": 'path "sys/control-group/*" { capabilities = ["update"] }'})
    dave = team.person("dave", admin)
    admin.write("identity/group/name/leads", {"member_entity_ids": [team.ids["dave"]]})
    team.guard("app/kv/*")
    response = team.alice.write("app/kv/a", {"b": "c"})

    assert ask(dave, "authorize", held(response)) == {"approved": False}
    assert team.bob.list(INBOX) == team.alice.in_namespace("app").list(INBOX) == [held(response).accessor]
    team.alice.write(UNWRAP, {"token": team.approved(response).token})
    assert admin.read("kv/a").data == {"b": "c"}


@pytest.mark.parametrize(
    "accessor", ["", "x", "a/../b", "x" * 24, "x" * 24 + ".abcdef", "\0" * 24, "x" * 70_000], ids=len
)
@pytest.mark.parametrize("route", ["authorize", "history"])
def test_a_wrong_accessor_is_rejected(team: Team, accessor: str, route: str) -> None:
    with pytest.raises(InvalidRequest, match="accessor"):
        team.bob.write(f"sys/control-group/{route}", {"accessor": accessor})


# -- values --


def test_only_approvers_and_the_requester_see_the_values_of_a_request(team: Team) -> None:
    fields = {"data": {"number": 10**30 + 1}}
    info = held(team.alice.write("secret/data/new", fields))
    onlooker = team.server.with_policy('path "sys/control-group/*" { capabilities = ["update", "sudo"] }')
    clients = team.alice, team.bob, onlooker, child(team.alice, policies=["common"])

    shown = [ask(client, "request", info) for client in clients]

    assert [each["request_data"] for each in shown] == [fields, fields, None, None]
    assert (shown[0]["request_operation"], shown[0]["request_entity"]["ID"]) == ("create", team.ids["alice"])
    assert shown[0]["requester_entity"] == shown[0]["request_entity"]["name"]


def test_each_step_has_an_event_and_audit_records_without_values(team: Team, tmp_path: Path) -> None:
    log = tmp_path / "audit.log"
    team.server.write("sys/audit/file", {"type": "file", "options": {"file_path": str(log)}})
    team.server.record_events()

    info = team.approved(team.alice.write(SECRET, {"data": {"password": "hunter3"}}))
    ask(team.bob, "request", info)
    team.unwrap(info)

    events, last = team.server.take_events(), [json.loads(line) for line in log.read_text().splitlines()[-4:]]
    assert [each.type.partition("/")[2] for each in events] == ["request", "authorize", "release", "data-write"]
    assert [each["request"]["path"] for each in last] == [UNWRAP, SECRET, SECRET, UNWRAP]
    assert last[1]["auth"]["entity_id"] == team.ids["alice"]
    assert "hunter3" not in str(events) + log.read_text()


def test_the_requesters_token_is_not_stored_in_clear(team: Team) -> None:
    info = held(team.alice.read(SECRET))

    stored = find_request(team.fake.view(), info.accessor)

    assert stored is not None
    assert team.alice.token.encode() not in stored.get("request") + stored.get("approval")


@pytest.mark.parametrize(
    ("is_from_proxy", "field", "shows_read"), [(True, "paths", False), (True, "path", True), (False, "paths", True)]
)
def test_vaults_proxy_is_told_that_it_may_not_serve_a_guarded_secret(
    team: Team, field: str, *, is_from_proxy: bool, shows_read: bool
) -> None:
    fields = {field: [SECRET, "cubbyhole/a"]}

    response = team.server.run(
        team.fake.write("sys/capabilities-self", fields, token=team.alice.token, is_from_proxy=is_from_proxy)
    )

    assert isinstance(response, Response)
    assert ["read" in response.data[path] for path in fields[field]] == [shows_read, True]


def test_a_search_does_not_find_a_guarded_secret(team: Team) -> None:
    assert team.alice.read("sys/search", {"query": "password"}).data["results"] == []


@pytest.mark.parametrize(
    ("path", "more"),
    [
        (SECRET, {"is_approval_unwanted": True}),
        (SECRET, {"snapshot": SnapshotAccess("id"), "is_for_leader": True}),
        ("sys/host-info", {}),
    ],
)
def test_a_request_that_cannot_wait_is_denied(team: Team, path: str, more: dict[str, Any]) -> None:
    team.guard(path)

    outcome = team.server._running.send(request_for(Operation.READ, path, token=team.alice.token, **more))

    assert isinstance(outcome, PermissionDenied)
    assert "needs an approval" in outcome.messages[0]


# -- limits --


def test_a_requester_has_a_limit_that_new_tokens_do_not_raise(team: Team) -> None:
    infos = [held(team.alice.read(SECRET)) for _ in range(records.REQUESTER_REQUESTS_MAX)]

    for client in team.alice, child(team.alice), child(team.alice, "create-orphan"):
        with pytest.raises(TooManyRequests, match="requester"):
            client.read(SECRET)
    assert held(team.carol.read(SECRET))
    ask(team.bob, "deny", infos[0])
    assert held(team.alice.read(SECRET))


def test_a_namespace_has_a_limit_until_requests_expire(team: Team, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(records, "NAMESPACE_REQUESTS_MAX", 1)
    info = held(team.alice.read(SECRET))
    stored = find_request(team.fake.view(), info.accessor)
    assert stored is not None

    with pytest.raises(TooManyRequests, match="namespace"):
        team.carol.read(SECRET)
    team.server.advance(3601)

    assert held(team.carol.read(SECRET))
    assert not records.HeldRequest(team.fake.view(), stored.token, stored.approval).get("request")


def test_a_large_request_is_not_stored(team: Team) -> None:
    with pytest.raises(TooLarge):
        team.alice.write(SECRET, {"data": {"a": "x" * records.BODY_BYTES_MAX}})


def test_an_approval_has_this_layout() -> None:
    requester, decision = Requester("n", "h", "d", "e", ("c",)), Decision("e", "d", "r")
    approval = Approval("read", {"q": "1"}, requester, (Factor("f", ("read",), ("g",), 2),), 3, (decision,), decision)
    factor = {"name": "f", "capabilities": ["read"], "group_names": ["g"], "approvals": 2}

    layout = ["read", {"q": "1"}, ["n", "h", "d", "e", ["c"]], [factor], 3, [["e", "d", "r"]], ["e", "d", "r"]]

    assert msgpack.encode(approval) == msgpack.encode([*layout, "", None])


@pytest.mark.parametrize("controlled", [("create", "update"), ("create",)])
def test_an_approved_creation_does_not_overwrite(team: Team, controlled: tuple[str, ...]) -> None:
    team.policy("guard", guarded_rule("secret/*", controlled))
    info = team.approved(team.alice.write("secret/data/new", {"data": {"by": "alice"}}))
    team.server.write("secret/data/new", {"data": {"by": "root"}})

    with pytest.raises(PermissionDenied, match="approved as create, but would now update"):
        team.unwrap(info)
    assert team.server.read("secret/data/new").data["data"] == {"by": "root"}


def test_an_approved_update_does_not_create(team: Team) -> None:
    info = team.approved(team.alice.write(SECRET, {"data": {"by": "alice"}}))
    team.server.delete("secret/metadata/a")

    with pytest.raises(PermissionDenied, match="approved as update, but would now create"):
        team.unwrap(info)
