"""A feature shows or copies nothing that the client could not get with a request of its own."""

import pytest

from conclave.core.routing.engines import Engines
from conclave.sdk.errors import PermissionDenied
from tests.clients import client
from tests.support.fakes import data_of
from tests.support.shop import approval, person, policy_with, rule, token_with
from tests.system.loaded_snapshots import Past, loaded


@pytest.fixture
def vault():
    with client() as started:
        yield started


def test_a_survey_hides_a_denied_group_before_the_identity_engine_is_imported(vault, monkeypatch):
    for name in ("leads", "staff"):
        vault.write(f"identity/group/name/{name}", {"policies": [policy_with(vault, rule("secret/*"))]})
    token = token_with(vault, rule("*") + rule("identity/group/name/leads", "deny"))
    monkeypatch.setattr(Engines, "is_loading", lambda _, name: name == "identity")

    found = data_of(vault.write("sys/policies/access", {"path": "secret/data/a", "operation": "read"}, token=token))

    assert [each["name"] for each in found["holders"]] == ["staff"]


def test_a_wrapped_recovery_does_not_copy_a_secret_that_must_be_read_wrapped(vault):
    vault.write("secret/data/a", {"data": {"a": "b"}})
    policy = rule("*", "create read update recover") + rule("secret/data/a", "read", "min_wrapping_ttl = 1")
    past = Past(vault.fake, vault.run(loaded(vault.fake)).id, token_with(vault, policy))
    request = past.request("PUT", "secret/data/b", recover_source_path="secret/data/a")
    request.wrap_ttl_seconds = 60

    async def recover():
        return await vault.fake.start(request)

    assert isinstance(vault.run(recover()), PermissionDenied)


@pytest.mark.parametrize(("denied", "is_shown"), [("ops", False), ("other", True)])
def test_a_requesters_other_token_sees_no_values_if_another_route_is_denied_to_it(vault, denied, is_shown):
    first = person(vault, policy_with(vault, rule("sys/*", more=approval("update"))), name="ann")
    second = person(vault, policy_with(vault, rule("sys/*") + rule(f"sys/policy/{denied}", "deny")), name="ann")
    held = vault.write("sys/policies/acl/ops", {"policy": rule("a")}, token=first.client_token).wrap_info

    shown = data_of(vault.write("sys/control-group/request", {"accessor": held.accessor}, token=second.client_token))

    assert (shown["request_data"] is not None) is is_shown
