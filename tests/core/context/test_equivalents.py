"""A feature that asks about another request gets the decision that this request would get."""

import pytest
from msgspec import structs

from conclave.core.context.equivalents import capabilities_at, check_guards, is_guarded, judged, permits
from conclave.core.routing.engines import Engines
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import OTHER_ROUTE, PermissionDenied
from tests.support.shop import approval, context, rule, started_shop, token_with

READ, UPDATE, DELETE, LIST = Operation.READ, Operation.UPDATE, Operation.DELETE, Operation.LIST
ALL, BY_ID, BY_NAME = rule("*"), "shop/item/id/1", "shop/item/name/HAT"
NO_HAT = ALL + rule(BY_NAME, "deny")
UNSOLD = rule("*", more='denied_parameters = { is_sold = [true], name = ["Hat"] }')


@pytest.fixture(scope="module")
def vault():
    with started_shop() as started:
        yield started


def asking(vault, policy, *arguments, **more):
    return context(vault, token_with(vault, policy), *arguments, **more)


CASES = {
    "granted": (ALL, READ, BY_ID, {}, True),
    "other operation": (rule("*", "update"), READ, BY_ID, {}, False),
    "other spelling": (NO_HAT, READ, "shop/item/name/Hat", {}, False),
    "other route": (NO_HAT, READ, BY_ID, {}, False),
    "other object": (NO_HAT, READ, "shop/item/id/2", {}, True),
    "name in a field": (NO_HAT, UPDATE, "shop/item", {"id": "1"}, False),
    "name in a rule": (NO_HAT, READ, "shop/item/id/all", {}, False),
    "other listing": (ALL + rule("shop/stock/", "deny"), LIST, "shop/items/", {}, False),
    "without sudo": (ALL, READ, "shop/safe", {}, False),
    "with sudo": (rule("*", "read sudo"), READ, "shop/safe", {}, True),
    "update of old": (rule("*", "update"), UPDATE, "shop/data/old", {}, True),
    "update of new": (rule("*", "update"), UPDATE, "shop/item/name/NEW", {}, False),
    "create of old": (rule("*", "create"), UPDATE, "shop/data/old", {}, False),
    "create of new": (rule("*", "create"), UPDATE, "shop/data/new", {}, True),
    "approval": (rule("*", more=approval("read")), READ, BY_ID, {}, False),
    "allowed value": (UNSOLD, UPDATE, "shop/item", {"is_sold": "0"}, True),
    "denied value": (UNSOLD, UPDATE, "shop/item", {"is_sold": "1"}, False),
    "denied query": (UNSOLD, READ, "shop/item/id/2", {"is_sold": "1"}, False),
    "denied other name": (UNSOLD, UPDATE, "shop/item", {"id": "1", "name": "cap"}, False),
    "path before field": (UNSOLD, UPDATE, BY_ID, {"id": "2", "name": "cap"}, False),
    "included write": (rule("shop/rotate/*"), UPDATE, "shop/rotate/a", {}, False),
}


@pytest.mark.parametrize(("header", "prefix"), [("", ""), ("team/", ""), ("", "team/")])
@pytest.mark.parametrize("case", CASES)
def test_permits_agrees_with_the_request_itself(vault, case, header, prefix):
    policy, operation, path, fields, expected = CASES[case]
    token = token_with(vault, policy.replace('path "', f'path "{header}{prefix}'))
    more = {"token": token, "namespace": header, "is_approval_unwanted": True}

    outcome = vault.ask(operation, prefix + path, fields, query=fields if operation is READ else {}, **more)

    assert isinstance(outcome, Response if expected else PermissionDenied)
    assert permits(context(vault, **more), prefix + path, operation, fields) is expected


def test_root_may_send_everything_and_a_client_without_a_token_nothing(vault):
    assert permits(context(vault, vault.fake.root), "shop/safe", READ)
    assert not permits(context(vault, ""), "shop/data/a", READ)


def test_a_caller_can_demand_sudo(vault):
    assert not permits(asking(vault, ALL), BY_ID, READ, sudo=True)


@pytest.mark.parametrize(("seconds", "expected"), [(0, False), (60, True), (61, False)])
def test_the_other_request_is_wrapped_like_the_clients_own(vault, seconds, expected):
    ctx = asking(vault, rule("*", more="max_wrapping_ttl = 60"), wrap_ttl_seconds=seconds)

    assert permits(ctx, BY_ID, READ) is expected


def test_the_fields_of_the_clients_own_request_do_not_count(vault):
    ctx = asking(vault, UNSOLD, "shop/item", UPDATE, {"is_sold": True}, query={"is_sold": "true"})

    assert permits(ctx, "shop/item", UPDATE)
    assert permits(ctx, "shop/item/id/2", READ)


def test_a_guard_holds_before_its_engine_is_imported(vault, monkeypatch):
    ctx = asking(vault, NO_HAT)
    monkeypatch.setattr(Engines, "is_loading", lambda *_: True)

    assert not permits(ctx, BY_ID, READ)
    assert permits(ctx, "shop/item/id/2", READ)


@pytest.mark.parametrize("path", ["nowhere/a", "shop/unknown", "shop/safe"])
@pytest.mark.parametrize("is_sold", [True, False])
def test_a_request_without_a_handler_is_judged_by_its_path_and_plain_fields(vault, path, is_sold):
    token, fields = token_with(vault, UNSOLD), {"is_sold": is_sold}

    assert permits(context(vault, token), path, UPDATE, fields) is not is_sold
    assert isinstance(vault.write(path, fields, token=token), PermissionDenied) is is_sold


def test_an_unsupported_operation_is_judged_in_the_normal_spelling(vault):
    token = token_with(vault, UNSOLD + rule("team/shop/label/A", "deny"))

    assert not permits(context(vault, token), "team/shop/label/a", UPDATE)
    assert isinstance(vault.write("shop/items", {"is_sold": True}, token=token), PermissionDenied)


def test_the_fields_of_a_read_are_texts(vault):
    _, fields, _ = judged(asking(vault, ALL), "shop/data/a", READ, {"a": True, "b": "text"})

    assert fields == {"a": "true", "b": "text"}


# -- guards --


@pytest.mark.parametrize("path", [BY_ID, BY_NAME])
@pytest.mark.parametrize(
    ("capabilities", "more", "expected"),
    [
        ("deny", "", True),
        ("deny delete", "", True),
        ("read", "", True),
        ("delete", "", False),
        ("read delete", approval("delete"), True),
        ("read delete", approval("read"), False),
    ],
    ids=range(6),
)
def test_an_effect_is_guarded_by_a_rule_that_withholds_it_at_any_route(vault, path, capabilities, more, expected):
    ctx = asking(vault, ALL + rule(path, capabilities, more), "shop/data/a", UPDATE)

    assert is_guarded(ctx, BY_ID, DELETE) is expected


@pytest.mark.parametrize("other", [BY_NAME, "shop/item/id/all"])
def test_a_guard_holds_for_a_listing_that_is_granted_in_another_spelling(vault, other):
    policy = rule("shop/label/A/") + rule(BY_NAME, "deny")

    with pytest.raises(PermissionDenied, match=OTHER_ROUTE):
        check_guards(asking(vault, policy, "shop/label/a", LIST), other, READ)


def test_a_guard_holds_for_an_effect_that_has_only_one_route(vault):
    assert is_guarded(asking(vault, ALL + rule("shop/data/b", "deny")), "shop/data/b", READ)


def test_a_deny_guards_an_effect_even_if_another_rule_for_its_path_grants_it(vault):
    assert is_guarded(asking(vault, NO_HAT + rule(BY_NAME)), BY_ID, READ)


def test_an_effect_needs_no_grant_of_its_own(vault):
    for token in (vault.fake.root, "", token_with(vault, rule("shop/data/a"))):
        check_guards(context(vault, token), BY_ID, READ)


def test_no_rule_guards_anything_from_root(vault):
    vault.write("sys/policies/acl/no-hat", {"policy": NO_HAT})
    ctx = context(vault, vault.fake.root)
    ctx.token_record = structs.replace(ctx.token_record, policies=["no-hat", "root"])

    assert not is_guarded(ctx, BY_ID, READ)


# -- capabilities --


@pytest.mark.parametrize(
    ("policy", "path", "expected"),
    [
        (ALL, BY_ID, "create delete list read update"),
        (NO_HAT, BY_ID, "deny"),
        (NO_HAT + rule("shop/item"), BY_ID, "deny"),
        (NO_HAT, "shop/item/id/all", "deny"),
        (ALL + rule(BY_NAME, "read"), BY_ID, "list read"),
        (ALL + rule(BY_NAME, "create"), BY_ID, "create list"),
        (rule("*", "list") + rule(BY_NAME, "deny"), BY_ID, "list"),
        (ALL + rule("shop/tree/doors/a", "deny"), "shop/door/a", "deny"),
        (rule("shop/sign/*", "update") + rule("shop/creds/a", "read"), "shop/sign/a", "update"),
        (rule("*", "update"), "shop/rotate/new", "deny"),
        (rule("*", "read"), "shop/data/a", "read"),
        (rule("*", "read"), "nowhere/a", "read"),
    ],
    ids=range(12),
)
def test_the_capabilities_of_another_token_lack_what_other_routes_withhold(vault, policy, path, expected):
    acl = asking(vault, policy).acl

    assert capabilities_at(context(vault, vault.fake.root), acl, path, acl.capabilities(path)) == expected.split()


def test_capabilities_wait_for_no_import(vault, monkeypatch):
    vault.run(vault.fake.mount("slow/", "unknown"))
    ctx = asking(vault, ALL)
    monkeypatch.setattr(Engines, "is_loading", lambda *_: True)

    assert capabilities_at(ctx, ctx.acl, "slow/a", ["read"]) == ["read"]


def test_the_permissions_of_root_do_not_depend_on_a_plugin_that_is_loading(vault, monkeypatch):
    vault.run(vault.fake.mount("slower/", "unknown"))
    ctx = context(vault, vault.fake.root)
    monkeypatch.setattr(Engines, "is_loading", lambda *_: True)

    assert permits(ctx, "slower/a", READ)
