"""A cached token, and the cached namespace of a request, give the same decisions as their records."""

import itertools

import pytest

from conclave.core.request.namespace_routing import locate
from conclave.sdk.engine import Operation, Response
from tests.clients import DEAD_TOKEN, auth_of, rejection
from tests.support.fakes import data_of, request_for
from tests.support.subscriptions import subscribe
from tests.support.teams import token_for
from tests.workers.harness import REDONE, started_worker

SELF = "auth/token/lookup-self"


@pytest.fixture
def worker():
    with started_worker() as started:
        data_of(started.main.write("sys/namespaces/team"))
        yield started


def is_accepted(worker, token, path=SELF):
    """Use a token until both processes have cached it. All decisions must agree."""
    (decision,) = {
        isinstance(each.read(path, token=token), Response) for each in (worker, worker.main) for _ in range(3)
    }
    return decision


def child_of(worker, parent, namespace="", **fields):
    return auth_of(worker.main.write(f"{namespace}auth/token/create", fields, token=parent)).client_token


@pytest.mark.parametrize(
    ("path", "survives"),
    [("auth/token/revoke", False), ("sys/leases/revoke-prefix/auth/token", False), ("auth/token/revoke-orphan", True)],
)
def test_a_token_follows_its_parent_in_the_namespace_above(worker, path, survives):
    parent = token_for(worker.main, "", "*", ttl=100)
    child = child_of(worker, parent, "team/", policies=["default"])
    assert is_accepted(worker, child)

    data_of(worker.main.write(path, {"token": parent}))

    assert is_accepted(worker, child) == survives


@pytest.mark.parametrize(("increment", "survives"), [(10, False), (500, True)])
def test_a_token_expires_with_its_renewed_parent(worker, increment, survives):
    parent = token_for(worker.main, "", "*", ttl=100)
    child = child_of(worker, parent, ttl=1000)
    assert is_accepted(worker, child)
    auth_of(worker.main.write("auth/token/renew", {"token": parent, "increment": increment}))
    assert is_accepted(worker, child)

    worker.fake.clock.advance(200 if survives else 20)

    assert is_accepted(worker, child) == survives


def test_every_use_of_a_token_counts(worker):
    token = worker.main.new_token(num_uses=7).client_token

    outcomes = [each.read(SELF, token=token) for each in (worker, worker.main) * 5]

    assert [isinstance(each, Response) for each in outcomes] == [True] * 7 + [False] * 3


@pytest.mark.parametrize("text", ["chosen", " chosen\n", "chosen".ljust(65)], ids=["exact", "padded", "long"])
def test_a_chosen_token_is_valid_each_time_that_it_is_created(worker, text):
    for _ in range(2):
        assert not is_accepted(worker, text)
        worker.main.new_token(id="chosen")
        assert is_accepted(worker, text)
        data_of(worker.main.write("auth/token/revoke", {"token": "chosen"}))
        worker.main.catch_up()


@pytest.mark.parametrize("depth", [1, 10])  # below and above `REPEATED_READS_MAX`
def test_a_prepared_write_fails_if_an_ancestor_of_its_token_is_revoked(worker, depth):
    token = ancestor = token_for(worker.main, "", "*")
    for _ in range(depth):
        token = child_of(worker, token)
    assert is_accepted(worker, token)
    worker.hold("secret/data/a", {"data": {}}, token=token)

    worker.main.write("auth/token/revoke", {"token": ancestor})

    assert (rejection(worker.finish()), worker.sent) == (DEAD_TOKEN, REDONE)


def test_a_subscription_ends_when_its_token_is_revoked(worker):
    token = worker.main.new_token().client_token
    assert is_accepted(worker, token)
    listener = worker.run(subscribe(worker.fake, token=token))

    worker.main.write("auth/token/revoke", {"token": token})

    assert worker.run(listener.end()) == 403


def test_a_request_selects_the_same_namespace_as_the_table_after_each_change(worker):
    fake, longest = worker.fake, "n" * 128
    paths = ["/".join(each) for each in itertools.product(["team", "app", "", "sys", longest], repeat=3)]
    for change in ("app", longest, "api-lock/lock/app", "api-lock/unlock/app"):
        data_of(worker.main.write(f"team/sys/namespaces/{change}"))
        root = fake.vault.view(fake.vault.keys, fake.store.reading())

        for header, path in itertools.product(["", "team/"], paths):
            routed, view = locate(
                request_for(Operation.READ, path, namespace=header), root, fake.pipeline.planner.places
            )

            assert (view.namespace, routed.path) == root.namespaces.descend(root.namespace, header + path)
