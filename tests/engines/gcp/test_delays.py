"""A request waits while Google throttles it, or does not show a new object."""

import asyncio

import pytest

from tests.clients import is_done, rejection
from tests.engines.gcp.world import BACKUP, KEYS, ROLESET, ROOT, STATIC
from tests.support.fakes import data_of


@pytest.mark.parametrize("status", [403, 404])
def test_a_roleset_waits_for_its_account_and_key(world, status):
    world.google.lag_seconds, world.google.missing_status = 40, status

    email = world.create("roleset/a", ROLESET)

    assert world.token_owner("roleset/a/token")[0] == email
    assert world.is_idle()
    assert world.made()[:2] == ([email], 1)


def test_a_new_account_gets_its_key_after_denials(world):
    world.google.faults = [("keys:upload", (403, None))] * 9

    email = world.create("roleset/a", ROLESET)

    assert world.made()[:2] == ([email], 1)


@pytest.mark.parametrize("kind", ["static-account", "impersonated-account"])
def test_an_account_that_somebody_has_just_created_is_awaited(world, kind):
    world.google.hide(BACKUP, 30)

    assert world.create(f"{kind}/a", {"service_account_email": BACKUP, "token_scopes": "email"}) == BACKUP


def test_each_service_may_learn_of_a_static_account_later(world):
    world.google.missing_status = 403
    world.google.faults = [(call, lambda: world.google.hide(BACKUP, 3)) for call in ("setIamPolicy", "keys:upload")]

    assert world.create("static-account/a", STATIC) == BACKUP


@pytest.mark.parametrize(
    ("path", "fields", "call", "status", "message"),
    [
        ("static-account/a", STATIC, "GET /iam", 403, "SERVICE_DISABLED"),
        ("roleset/a", ROLESET, "serviceAccounts$", 429, "Maximum number of service accounts on project reached."),
        ("roleset/a", ROLESET, "setIamPolicy", 412, "Users named in the policy do not belong to a permitted customer."),
    ],
)
def test_a_lasting_cause_is_reported_at_once(world, path, fields, call, status, message):
    world.google.faults = [(call, (status, {"error": {"message": message}}))]

    assert message in rejection(world.vault.write(f"gcp/{path}", fields))


@pytest.mark.parametrize("call", ["/token", "serviceAccounts$", "getIamPolicy", "setIamPolicy", "keys:upload"])
def test_a_request_outlasts_long_throttling(world, call):
    world.google.faults = [(call, (429, None, {"Retry-After": "2"}))] * 9

    email = world.create("roleset/a", ROLESET)

    assert world.is_idle()
    assert world.made()[:2] == ([email], 1)


def test_changes_of_one_policy_do_not_conflict_with_each_other(world):
    async def write_all():
        return await asyncio.gather(*(world.vault.fake.write(f"gcp/roleset/r{n}", ROLESET | KEYS) for n in range(10)))

    assert all(map(is_done, world.vault.run(write_all())))

    assert len(world.made()[2][0]["members"]) == sum("setIamPolicy" in each for each in world.google.asked) == 10


def test_overlapping_rotations_of_the_root_key_are_queued(world):
    world.google.lag_seconds = 5

    async def rotate_twice():
        return await asyncio.gather(*(world.vault.fake.write("gcp/config/rotate-root", {}) for _ in range(2)))

    _, last = map(data_of, world.vault.run(rotate_twice()))

    assert world.keys(ROOT) == [last["private_key_id"]]
