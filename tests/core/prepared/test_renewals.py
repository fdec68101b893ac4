"""Workers prepare renewals, which never revive a token."""

import pytest

from conclave.core.login.renewal import PREPARED_LIFETIME_NS_MIN
from conclave.core.node.validation import AGE_NS_MAX
from conclave.methods.approle.method import AppRole
from tests.clients import auth_of, rejection
from tests.workers.harness import PREPARED, REDONE, RELAYED, started_worker

RENEW = "auth/token/renew-self"


@pytest.fixture
def worker():
    with started_worker() as started:
        yield started


@pytest.fixture
def auth(worker):
    made = auth_of(worker.main.write("auth/approle/login", worker.approle(token_ttl=100)))
    for _ in range(4):  # The main process starts to watch the cached areas.
        worker.write(RENEW, token=made.client_token)
    return made


def ttl_of(worker, auth):
    return worker.main.data("auth/token/lookup-self", token=auth.client_token)["ttl"]


def test_each_kind_of_renewal_is_prepared(worker, auth):
    worker.write(RENEW, {"increment": 200}, token=auth.client_token)
    assert (ttl_of(worker, auth), worker.sent) == (200, PREPARED)
    worker.write("auth/token/renew", {"increment": 300, "token": auth.client_token})
    assert (ttl_of(worker, auth), worker.sent) == (300, PREPARED)
    worker.write("auth/token/renew-accessor", {"increment": 400, "accessor": auth.accessor})
    assert (ttl_of(worker, auth), worker.sent) == (400, PREPARED)


ENDINGS = {
    "token": lambda main, auth: main.write("auth/token/revoke", {"token": auth.client_token}),
    "prefix": lambda main, _: main.write("sys/leases/revoke-prefix/auth/approle"),
    "mount": lambda main, _: main.delete("sys/auth/approle"),
    "role": lambda main, _: main.delete("auth/approle/role/r"),
    "entity": lambda main, auth: main.write(f"identity/entity/id/{auth.entity_id}", {"disabled": True}),
    "time": lambda main, _: main.fake.clock.advance(101),
}


@pytest.mark.parametrize("end", ENDINGS.values(), ids=ENDINGS)
def test_a_token_that_ends_before_the_commit_is_not_renewed(worker, auth, end):
    worker.hold(RENEW, {"increment": 500}, token=auth.client_token)

    end(worker.main, auth)

    assert rejection(worker.finish())
    assert worker.sent == REDONE


def test_a_token_that_expires_just_after_its_preparation_stays_expired(worker, auth):
    assert AGE_NS_MAX < PREPARED_LIFETIME_NS_MIN
    worker.fake.clock.advance(99.95)
    worker.hold(RENEW, token=auth.client_token)

    worker.fake.clock.advance(0.1)

    assert "permission denied" in rejection(worker.finish())


def test_renewals_under_one_quota_are_no_conflict(worker, auth):
    worker.main.write("sys/quotas/lease-count/q", {"max_leases": 5})
    worker.turn(50)
    worker.hold(RENEW, token=auth.client_token)

    worker.main.write(RENEW, token=worker.main.new_token(ttl="1h").client_token)

    assert (auth_of(worker.finish()).lease_duration, worker.sent) == (100, PREPARED)
    assert worker.main.data("sys/quotas/lease-count/q")["counter"] == 2


def test_the_leader_renews_for_a_method_that_does_not_allow_preparing(worker, auth, monkeypatch):
    monkeypatch.setattr(AppRole, "preparable", frozenset({"login"}))

    assert (auth_of(worker.write(RENEW, token=auth.client_token)).lease_duration, worker.sent) == (100, RELAYED)


@pytest.mark.parametrize("is_login", [False, True])
def test_changes_of_other_entities_and_policies_are_no_conflict(worker, auth, is_login):
    request = ("auth/approle/login", worker.approle()) if is_login else (RENEW,)
    for number in range(2):  # without and with cached results
        worker.hold(*request, token=auth.client_token)

        worker.main.write(f"identity/entity/name/other{number}")
        worker.main.write(f"sys/policies/acl/other{number}", {"policy": 'path "a" { capabilities = ["read"] }'})

        assert (auth_of(worker.finish()).entity_id, worker.sent) == (auth.entity_id, PREPARED)
