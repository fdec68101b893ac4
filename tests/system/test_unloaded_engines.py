"""A `deny` holds after a restart, while a built-in engine is still being imported."""

import pytest

from conclave.core.context.permissions import acl_of, find_token
from conclave.core.events.emitting import Event
from conclave.core.routing.engines import Engines
from conclave.sdk.errors import PermissionDenied
from conclave.system.events.access import target_of
from tests.clients import client
from tests.support.fakes import data_of
from tests.support.shop import approval, person, policy_with, reading, rule, token_with


@pytest.fixture
def vault():
    with client() as started:
        yield started


@pytest.fixture
def still_loading(monkeypatch):
    return lambda engine: monkeypatch.setattr(Engines, "is_loading", lambda _, name: name == engine)


@pytest.mark.parametrize(("user", "is_denied"), [("ANN", True), ("BOB", False)])
def test_denied_leases_cannot_be_revoked_in_another_spelling(vault, still_loading, user, is_denied):
    data_of(vault.write("sys/auth/u", {"type": "userpass"}))
    logins = "sys/leases/revoke-prefix/auth/u/login/"
    token = token_with(vault, rule(logins + "*", "update sudo") + rule(logins + "ann", "deny"))
    still_loading("userpass")

    assert isinstance(vault.write(logins + user, token=token), PermissionDenied) is is_denied


@pytest.mark.parametrize(("role", "is_sent"), [("prod", False), ("test", True)])
def test_a_rule_in_another_spelling_hides_an_event(vault, still_loading, role, is_sent):
    data_of(vault.write("sys/mounts/k", {"type": "kubernetes"}))
    token = token_with(vault, rule("k/*", "subscribe", 'subscribe_event_types = ["*"]') + rule("k/creds/PROD", "deny"))
    view, event = reading(vault), Event("lease/revoked", f"k/creds/{role}")
    still_loading("kubernetes")

    assert acl_of(view, find_token(view, token)).may_subscribe(target_of(view, event), event.type) is is_sent


@pytest.mark.parametrize("route", ["name/LEADS", "id/{id}"])
def test_capabilities_follow_other_spellings_and_routes(vault, still_loading, route):
    path = "identity/group/" + route.format(**data_of(vault.write("identity/group/name/leads")))
    token = token_with(vault, rule("identity/*") + rule("identity/group/name/leads", "deny"))
    still_loading("identity")

    assert data_of(vault.write("sys/capabilities-self", {"paths": [path]}, token=token))[path] == ["deny"]


def test_a_requesters_denied_token_sees_no_values(vault, still_loading):
    first = person(vault, policy_with(vault, rule("identity/*", more=approval("update"))), name="ann")
    denied = rule("sys/*") + rule("identity/*") + rule("identity/group/name/OPS", "deny")
    second = person(vault, policy_with(vault, denied), name="ann")
    held = vault.write("identity/group/name/ops", {"metadata": {"a": "b"}}, token=first.client_token).wrap_info
    still_loading("identity")

    shown = data_of(vault.write("sys/control-group/request", {"accessor": held.accessor}, token=second.client_token))

    assert shown["request_data"] is None
