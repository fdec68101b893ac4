"""The check of a request's token and policies: at its start, in its later steps, and for the audit log."""

import pytest
from msgspec import structs

from conclave.core.context.permissions import find_token
from conclave.core.request.authorization import USES_NOT_COUNTED, NeedsApproval, NeedsLeader
from conclave.core.request.wrapping import NOT_VALID, NOTHING_GIVEN
from conclave.core.state.view import AREA_TOKENS
from conclave.core.tokens.operation_tokens import OPERATION_TOKEN, add_operation_token
from conclave.core.tokens.store import name_of
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import NEEDS_APPROVAL, NEEDS_REASON, OTHER_ROUTE, PermissionDenied
from tests.clients import DEAD_TOKEN, auth_of, client, rejection
from tests.support.fakes import data_of
from tests.support.shop import approval, person, planned, policy_with, reading, rule, started_shop, token_with
from tests.support.teams import SEAL, started_teams, token_for

PATHS = ("secret/data/a", "sys/internal/ui/mounts/secret", "sys/internal/ui/mounts", "sys/internal/help/secret")
READ, UPDATE = Operation.READ, Operation.UPDATE
ALL, SECRET, OUTSIDE = rule("*", "create read update sudo"), "shop/data/a", "198.51.100.1"
GUARDED = rule("*", "create read update list sudo", approval("create read update list"))


@pytest.fixture(scope="module")
def vault():
    with started_shop() as started:
        yield started


@pytest.fixture
def authorizer(vault):
    return vault.fake.pipeline.authorizer


# -- the words of a rejection: only a dead token is called invalid, because Vault's agent then logs in again --


@pytest.mark.parametrize("path", PATHS)
def test_a_revoked_token_is_invalid(path: str) -> None:
    with client() as vault:
        token = vault.new_token().client_token
        vault.write("auth/token/revoke", {"token": token})

        assert rejection(vault.read(path, token=token)) == DEAD_TOKEN
        assert rejection(vault.write("secret/data/a", {"data": {}}, token=token)) == DEAD_TOKEN


def test_a_live_token_without_rights_from_another_address_or_of_a_disabled_entity_is_not_invalid() -> None:
    with client() as vault:
        vault.write("auth/token/roles/bound", {"token_bound_cidrs": "192.0.2.0/24"})
        bound = auth_of(vault.write("auth/token/create/bound", {"policies": ["default"]}))
        vault.write("auth/token/roles/named", {"allowed_entity_aliases": "ann"})
        disabled = auth_of(vault.write("auth/token/create/named", {"policies": ["default"], "entity_alias": "ann"}))
        vault.write(f"identity/entity/id/{disabled.entity_id}", {"disabled": True})

        for auth in (vault.new_token(policies=["default"]), bound, disabled):
            rejected = rejection(vault.read("secret/data/a", token=auth.client_token))
            assert "permission denied" in rejected
            assert "invalid token" not in rejected


@pytest.mark.parametrize("path", PATHS[:2])
def test_a_token_of_another_namespace_is_not_invalid_even_while_that_is_sealed(path: str) -> None:
    with started_teams() as teams:
        teams.create("safe", seal=SEAL)
        token = token_for(teams.vault, "safe/", "*")

        assert "invalid token" not in rejection(teams.vault.read(path, token=token))
        teams.vault.write("sys/namespaces/safe/seal")
        assert rejection(teams.vault.read(path, token=token)) == "PermissionDenied: permission denied"


@pytest.mark.parametrize(
    ("path", "token", "fields", "expected"),
    [
        ("sys/wrapping/unwrap", "unknown", {}, f"InvalidRequest: {NOT_VALID}"),
        ("sys/wrapping/unwrap", "", {}, f"PermissionDenied: {NOTHING_GIVEN}"),
        ("sys/wrapping/unwrap", "", {"token": "a"}, "PermissionDenied: permission denied"),
        (SECRET, "", {}, "PermissionDenied: permission denied"),
        (SECRET, "unknown", {}, DEAD_TOKEN),
    ],
    ids=range(5),
)
def test_a_rejection_tells_which_token_is_missing(vault, path, token, fields, expected):
    assert rejection(vault.write(path, fields, token=token)) == expected


@pytest.mark.parametrize(
    ("path", "is_elsewhere"), [("item/id/1", True), ("item/name/hat", False), ("label/a", False), ("data/a", False)]
)
def test_a_denial_tells_that_another_route_is_guarded_but_not_which(vault, path, is_elsewhere):
    token = token_with(vault, rule("shop/item/*") + rule("shop/item/name/hat", "deny"))

    rejected = rejection(vault.read(f"shop/{path}", token=token))

    assert (OTHER_ROUTE in rejected) is is_elsewhere
    assert "/hat" not in rejected


# -- decisions; tests/core/context/test_equivalents.py has more --


@pytest.mark.parametrize(
    ("namespace", "policy", "path", "wrapping", "expected"),
    [
        ("", rule("a"), "shop/prices", 0, True),
        ("", rule("a"), "team/shop/prices", 0, True),
        ("", rule("shop/*", "deny"), "shop/prices", 0, False),
        ("team/", ALL, "shop/prices", 0, False),
        ("", ALL, "shop/safe", 0, True),
        ("", rule("*"), "shop/safe", 0, False),
        ("", rule("shop/label/A"), "shop/label/a", 0, True),
        ("", rule("a"), "nowhere/a", 0, False),
        ("", rule("a"), "shop/item", 0, False),
        ("", rule("*", more="max_wrapping_ttl = 60"), SECRET, 0, False),
        ("", rule("*", more="max_wrapping_ttl = 60"), SECRET, 60, True),
        ("", rule("*", more="max_wrapping_ttl = 60"), SECRET, 61, False),
    ],
    ids=range(12),
)
def test_policies_judge_what_the_route_declares_and_the_client_asks(vault, namespace, policy, path, wrapping, expected):
    outcome = vault.read(path, token=token_with(vault, policy, namespace), wrap_ttl_seconds=wrapping)

    assert isinstance(outcome, Response if expected else PermissionDenied)


def test_a_token_that_may_only_create_a_secret_cannot_replace_it():
    with client() as vault:
        token = token_with(vault, rule("secret/*", "create"))

        data_of(vault.write("secret/data/a", {"data": {}}, token=token))

        assert isinstance(vault.write("secret/data/a", {"data": {}}, token=token), PermissionDenied)


def test_a_token_of_the_root_namespace_works_there_even_if_it_seems_to_have_a_suffix(vault, authorizer):
    text, view = "chosen." + token_with(vault, ALL, "team/").rpartition(".")[2], vault.fake.view()
    record = structs.replace(find_token(view, vault.fake.root), name=name_of(text))
    view.area(AREA_TOKENS).put(record.name, record)

    assert authorizer.known_token(*planned(vault, text, view=view)) == record


def test_an_open_route_ignores_the_token(vault, authorizer):
    asked = planned(vault, vault.fake.root, "shop/window")

    assert authorizer.authorize(*asked) is None
    assert authorizer.reauthorize(*asked, None) is None
    assert authorizer.known_token(*asked) is None


def test_only_the_leader_creates_a_missing_record(vault, authorizer):
    assert authorizer.authorize(*planned(vault, vault.fake.root, "shop/encrypt/old", UPDATE))
    assert authorizer.authorize(*planned(vault, vault.fake.root, "shop/encrypt/new", UPDATE, view=vault.fake.view()))
    with pytest.raises(NeedsLeader):
        authorizer.authorize(*planned(vault, vault.fake.root, "shop/encrypt/new", UPDATE))


@pytest.mark.parametrize(
    ("kind", "operation", "path", "is_noted"),
    [
        ("service", UPDATE, "team/cubbyhole/a", True),
        ("service", READ, "team/cubbyhole/a", False),
        ("service", UPDATE, "cubbyhole/a", False),
        ("service", UPDATE, "team/shop/data/a", False),
        ("batch", UPDATE, "team/cubbyhole/a", False),
    ],
)
def test_a_cubbyhole_in_a_namespace_below_becomes_a_child_of_its_token(
    vault, authorizer, kind, operation, path, is_noted
):
    token, view = token_with(vault, ALL, type=kind), vault.fake.view()

    record = authorizer.authorize(*planned(vault, token, path, operation, view=view)).record

    assert bool(view.area(AREA_TOKENS).list(f"child/{record.name}/")) is is_noted


def test_a_wrapped_request_without_a_mount_in_a_namespace_below_is_not_found(vault):
    assert "no handler" in rejection(vault.read("team/nowhere/a", wrap_ttl_seconds=60))


# -- uses --


def bound_token(vault, **fields):
    data_of(vault.write("auth/token/roles/bound", {"token_bound_cidrs": "192.0.2.0/24"}))
    fields |= {"policies": [policy_with(vault, rule(SECRET))]}
    return auth_of(vault.write("auth/token/create/bound", fields)).client_token


def test_only_the_leader_counts_a_use(vault, authorizer):
    with pytest.raises(NeedsLeader):
        authorizer.authorize(*planned(vault, token_with(vault, ALL, num_uses=1)))


@pytest.mark.parametrize("path", [SECRET, f"team/{SECRET}"])
def test_the_last_use_ends_a_token(vault, path):
    token = token_with(vault, ALL, num_uses=1)

    data_of(vault.read(path, token=token))

    assert rejection(vault.read(path, token=token)) == DEAD_TOKEN


@pytest.mark.parametrize(
    ("path", "address", "left"), [("shop/safe", "192.0.2.1", 2), (SECRET, OUTSIDE, 3), ("shop/window", "192.0.2.1", 3)]
)
def test_a_rejected_request_counts_only_if_its_token_was_needed_and_usable(vault, authorizer, path, address, left):
    token, view = bound_token(vault, num_uses=3), vault.fake.view()

    authorizer.count_use(*planned(vault, token, path, view=view, remote_address=address))

    assert find_token(view, token).num_uses == left


def test_a_bound_token_works_only_from_its_network_in_each_step(vault, authorizer):
    token = bound_token(vault)
    record = authorizer.authorize(*planned(vault, token, remote_address="192.0.2.1")).record

    assert isinstance(vault.read(SECRET, token=token, remote_address=OUTSIDE), PermissionDenied)
    with pytest.raises(PermissionDenied):
        authorizer.reauthorize(*planned(vault, token, remote_address=OUTSIDE), record)


# -- secondaries --


def test_a_secondary_rejects_a_token_with_a_use_limit_and_counts_nothing(vault, authorizer, monkeypatch):
    token, view = token_with(vault, ALL, num_uses=3), vault.fake.view()
    asked = planned(vault, token, view=view)
    monkeypatch.setattr(vault.fake.pipeline.planner, "is_secondary", True)

    with pytest.raises(PermissionDenied, match=USES_NOT_COUNTED):
        authorizer.authorize(*asked)
    authorizer.count_use(*asked)

    assert find_token(view, token).num_uses == 3


def test_an_operation_token_works_only_on_a_secondary(vault, authorizer, monkeypatch):
    view, path = vault.fake.view(), "sys/storage/raft/configuration"
    add_operation_token(view, "right")
    with pytest.raises(PermissionDenied):
        authorizer.authorize(*planned(vault, "right", path, view=view))

    monkeypatch.setattr(vault.fake.pipeline.planner, "is_secondary", True)

    assert authorizer.authorize(*planned(vault, "right", path, view=view)).record is OPERATION_TOKEN
    with pytest.raises(PermissionDenied):
        authorizer.authorize(*planned(vault, "wrong", path, view=view))


def test_an_operation_token_works_only_for_repairs_on_a_stopped_cluster(vault, authorizer, monkeypatch):
    view, path = vault.fake.view(), "sys/storage/raft/snapshot"
    add_operation_token(view, "right")
    repair, wrong = planned(vault, "right", path, view=view), planned(vault, "wrong", path, view=view)
    secret = planned(vault, "right", view=view)
    with pytest.raises(PermissionDenied):
        authorizer.authorize(*repair)

    monkeypatch.setattr(vault.fake.pipeline.planner, "is_stopped", True)

    assert authorizer.authorize(*repair).record is OPERATION_TOKEN
    for asked in (wrong, secret):
        with pytest.raises(PermissionDenied):
            authorizer.authorize(*asked)


def test_an_operation_token_outlasts_its_promotion(vault, authorizer):
    assert authorizer.reauthorize(*planned(vault, "deleted"), OPERATION_TOKEN) is OPERATION_TOKEN


# -- later steps --


CHANGES = {
    "policy removed": lambda vault, _, policy: vault.delete(f"sys/policies/acl/{policy}"),
    "approval demanded": lambda vault, _, policy: vault.write(f"sys/policies/acl/{policy}", {"policy": GUARDED}),
    "parent revoked": lambda vault, parent, _: vault.write("auth/token/revoke", {"token": parent.client_token}),
    "entity disabled": lambda vault, it, _: vault.write(f"identity/entity/id/{it.entity_id}", {"disabled": True}),
    "expired": lambda vault, *_: vault.fake.clock.advance(60),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize(("num_uses", "path"), [(0, SECRET), (1, SECRET), (1, f"team/{SECRET}")])
def test_a_later_step_is_denied_if_the_permission_has_ended(vault, authorizer, change, num_uses, path):
    policy = policy_with(vault, ALL)
    parent = person(vault, policy)
    token = auth_of(vault.write("auth/token/create", {"num_uses": num_uses, "ttl": 60}, token=parent.client_token))
    view = vault.fake.view()
    record = authorizer.authorize(*planned(vault, token.client_token, path, UPDATE, view=view)).record
    vault.commit(view)
    assert authorizer.reauthorize(*planned(vault, token.client_token, path, UPDATE), record) == record

    CHANGES[change](vault, parent, policy)

    with pytest.raises(PermissionDenied):
        authorizer.reauthorize(*planned(vault, token.client_token, path, UPDATE), record)


def test_a_later_step_is_denied_if_its_own_token_was_revoked(vault, authorizer):
    token = token_with(vault, ALL)
    record = authorizer.reauthorize(*planned(vault, token), None)

    data_of(vault.write("auth/token/revoke", {"token": token}))

    with pytest.raises(PermissionDenied, match="invalid token"):
        authorizer.reauthorize(*planned(vault, token), record)


def test_a_later_step_of_an_approved_request_needs_no_second_approval(vault, authorizer):
    assert authorizer.reauthorize(*planned(vault, token_with(vault, GUARDED), approval="accessor"), None)


# -- approvals --


@pytest.mark.parametrize(
    ("asked", "name", "judged"), [(READ, "new", READ), (UPDATE, "old", UPDATE), (UPDATE, "new", Operation.CREATE)]
)
def test_a_guarded_request_waits_for_an_approval_without_using_its_token(vault, authorizer, asked, name, judged):
    token, view = token_with(vault, GUARDED, num_uses=1), vault.fake.view()

    with pytest.raises(NeedsApproval) as stopped:
        authorizer.authorize(*planned(vault, token, f"shop/data/{name}", asked, view=view))

    need = stopped.value
    assert (need.operation, [each.name for each in need.group.factors]) == (judged, ["f"])
    assert need.token == need.authorized.record == find_token(view, token)
    assert not need.args  # A traceback would show them.


def test_the_routes_of_approvals_need_none(vault, authorizer):
    asked = planned(vault, token_with(vault, GUARDED), "sys/control-group/authorize", UPDATE)

    assert authorizer.reauthorize(*asked, authorizer.authorize(*asked).record)


@pytest.mark.parametrize("place", ["node", "snapshot", "secondary"])
def test_a_guarded_request_that_cannot_wait_is_denied(vault, authorizer, monkeypatch, place):
    plan, request, view = planned(vault, token_with(vault, GUARDED))
    request.snapshot = object() if place == "snapshot" else None
    monkeypatch.setattr(vault.fake.pipeline.planner, "is_secondary", place == "secondary")

    with pytest.raises(PermissionDenied, match="cannot wait"):
        authorizer.authorize(structs.replace(plan, is_local=place == "node"), request, view)


@pytest.mark.parametrize(
    ("required", "reason", "lacks_one"), [("true", "", True), ("true", "a", False), ("false", "", False)]
)
def test_a_client_that_does_not_want_to_wait_learns_what_it_needs(vault, required, reason, lacks_one):
    token = token_with(vault, rule("*", more=approval("read", f"require_reason = {required}")))

    rejected = rejection(vault.read(SECRET, token=token, is_approval_unwanted=True, approval_reason=reason))

    assert rejected.endswith(NEEDS_APPROVAL)
    assert (NEEDS_REASON in rejected) is lacks_one


def approved_before(vault, text):
    """Return the wrapping token of an approved read, whose policy has this text now."""
    policy, lead = policy_with(vault, GUARDED), person(vault, policy_with(vault, ALL))
    data_of(vault.write("identity/group/name/leads", {"member_entity_ids": [lead.entity_id]}))
    held = vault.read("shop/safe", token=person(vault, policy).client_token).wrap_info
    data_of(vault.write("sys/control-group/authorize", {"accessor": held.accessor}, token=lead.client_token))
    data_of(vault.write(f"sys/policies/acl/{policy}", {"policy": text}))
    return held.token


@pytest.mark.parametrize("text", [GUARDED, ALL], ids=["guarded", "no longer guarded"])
def test_an_approval_works_once(vault, text):
    token = approved_before(vault, text)

    data_of(vault.write("sys/wrapping/unwrap", token=token))

    assert NOT_VALID in rejection(vault.write("sys/wrapping/unwrap", token=token))


@pytest.mark.parametrize("text", [GUARDED.replace("leads", "others"), rule("a")], ids=["other group", "no rule"])
def test_an_approval_must_satisfy_the_current_policy(vault, text):
    assert isinstance(vault.write("sys/wrapping/unwrap", token=approved_before(vault, text)), PermissionDenied)


# -- the audit log --


@pytest.mark.parametrize(
    ("asked", "path", "has_token", "shown"),
    [
        (UPDATE, "shop/data/new", True, Operation.CREATE),
        (UPDATE, "shop/data/new", False, UPDATE),
        (UPDATE, "shop/data/old", True, UPDATE),
        (UPDATE, "shop/label/new", True, UPDATE),
        (UPDATE, "nowhere/new", True, UPDATE),
        (READ, "shop/data/new", True, READ),
    ],
)
def test_the_audit_log_calls_a_write_a_create_as_policies_do(vault, authorizer, asked, path, has_token, shown):
    token = vault.fake.root if has_token else ""

    assert authorizer.rejected_subject(*planned(vault, token, path, asked)).operation is shown


def test_the_audit_log_gets_the_route_and_the_policies_of_a_request(vault, authorizer):
    policy, login = policy_with(vault, ALL), person(vault)
    data_of(vault.write(f"identity/entity/id/{login.entity_id}", {"policies": [policy]}))
    asked = planned(vault, login.client_token, f"team/{SECRET}")
    found = authorizer.authorize(*asked)

    permitted, rejected = authorizer.subject(*asked, found, found.record), authorizer.rejected_subject(*asked)

    assert (permitted.policies, permitted.identity_policies) == (("default", policy), (policy,))
    assert (permitted.namespace.path, permitted.mount.path, permitted.clear_keys) == ("team/", "shop/", ("colour",))
    assert (permitted.token, permitted.is_authenticated, permitted.ahead_ns) == (found.record, True, 0)
    assert {each.policy for each in permitted.sources} == {policy}
    assert permitted.session is found.session.shown
    assert rejected == structs.replace(permitted, sources=frozenset())


def test_the_audit_log_reuses_nothing_about_a_token_whose_uses_change(vault, authorizer):
    asked = planned(vault, token_with(vault, ALL, num_uses=3), view=vault.fake.view())
    found = authorizer.authorize(*asked)

    assert authorizer.subject(*asked, found, found.record).session is None


def test_the_audit_log_names_an_authorized_token_from_a_view_that_is_outdated(vault, authorizer):
    asked = planned(vault, token_with(vault, ALL))
    found = authorizer.authorize(*asked)

    subject = authorizer.subject(*asked, found, None)

    assert (subject.token, subject.is_stranger) == (found.record, False)


def test_the_audit_log_reuses_nothing_about_a_rejected_token_whose_uses_change(vault, authorizer):
    assert authorizer.rejected_subject(*planned(vault, token_with(vault, ALL, num_uses=3))).session is None


def test_a_client_is_a_stranger_unless_it_may_use_its_token(vault, authorizer):
    disabled = person(vault)
    data_of(vault.write(f"identity/entity/id/{disabled.entity_id}", {"disabled": True}))
    tokens = ["", "hvs.nobody", disabled.client_token, token_with(vault, ALL)]

    assert [authorizer.rejected_subject(*planned(vault, it)).is_stranger for it in tokens] == [True, True, True, False]


def test_the_audit_log_names_a_token_that_has_left_its_namespace(vault, authorizer):
    token = token_with(vault, ALL, "team/")

    subject = authorizer.rejected_subject(*planned(vault, token))

    assert subject.token == find_token(reading(vault), token)


@pytest.mark.parametrize(
    ("path", "has_version"), [("secret/data/a", True), ("sys/unknown", True), ("nowhere/a", False)]
)
def test_the_audit_log_gets_the_version_of_the_engine(vault, authorizer, path, has_version):
    assert bool(authorizer.rejected_subject(*planned(vault, "", path)).version) is has_version


@pytest.mark.parametrize(("has_token", "expected"), [(True, 5), (False, 0)])
def test_the_audit_log_can_show_the_times_of_a_token_by_the_wall_clock(vault, authorizer, has_token, expected):
    view = vault.fake.view()
    view.ahead_ns = 5

    asked = planned(vault, vault.fake.root if has_token else "", view=view)

    assert authorizer.rejected_subject(*asked).ahead_ns == expected


def test_a_write_that_needs_no_token_is_logged_as_an_update(vault, authorizer):
    plan, request, view = planned(vault, token_with(vault, ALL), "secret/data/new", Operation.UPDATE)

    subject = authorizer.subject(structs.replace(plan, is_authenticated=False), request, view, None, None)

    assert subject.operation is Operation.UPDATE
