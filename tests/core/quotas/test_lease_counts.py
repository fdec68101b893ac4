"""conclave/core/quotas/lease_counts.py, and quotas of roles."""

from collections.abc import Iterator
from random import Random

import pytest

from conclave.core.leases.store import COUNTED_MAX, LeaseKind, LeaseRecord, leases_of
from conclave.core.quotas.lease_counts import LeaseQuota
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import Response
from tests.clients import Client, auth_of, client, is_done, rejection
from tests.support.accounts import Accounts, Outside
from tests.support.fakes import until

QUOTA = "sys/quotas/lease-count/q"
FULL = 'TooManyRequests: request path "auth/robots/login": lease count quota exceeded'


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as vault:
        vault.write("sys/auth/robots", {"type": "approle"})
        for role in ("web", "job"):
            fields = {"role_id": f"{role}-id", "bind_secret_id": False, "secret_id_bound_cidrs": "127.0.0.1/32"}
            vault.write(f"auth/robots/role/{role}", fields | {"token_ttl": 60})
        yield vault


def login(vault: Client, role: str = "web") -> Outcome:
    return vault.write("auth/robots/login", {"role_id": f"{role}-id"}, token="", remote_address="127.0.0.1")


def test_a_full_quota_rejects_logins_until_a_token_is_revoked(vault: Client) -> None:
    first = auth_of(login(vault))
    assert is_done(vault.write(QUOTA, {"path": "auth/robots", "max_leases": 2}))
    auth_of(login(vault))

    assert rejection(login(vault)) == FULL
    assert auth_of(vault.write("auth/token/renew", {"token": first.client_token})).lease_duration == 60
    vault.write("auth/token/revoke", {"token": first.client_token})
    assert vault.data(QUOTA)["counter"] == 1
    assert auth_of(login(vault)).client_token


def test_expiry_makes_room(vault: Client) -> None:
    vault.write(QUOTA, {"max_leases": 1})
    login(vault)

    vault.fake.clock.advance(61)
    vault.run(vault.fake.clean_up())

    assert auth_of(login(vault)).client_token


def test_a_lease_counts_for_its_narrowest_quota_only(vault: Client) -> None:
    login(vault)
    vault.write(QUOTA, {"path": "auth/robots", "max_leases": 1})
    vault.write(f"{QUOTA}-web", {"path": "auth/robots", "role": "Web", "max_leases": 2})

    admitted = [isinstance(login(vault, role), Response) for role in ("web", "web", "job", "job")]
    vault.delete(f"{QUOTA}-web")

    assert admitted == [True, False, True, False]
    assert vault.data(QUOTA)["counter"] == 3


def test_root_tokens_are_free_and_batch_tokens_are_rejected_but_not_counted(vault: Client) -> None:
    batch = {"type": "batch", "policies": ["default"]}
    vault.write(QUOTA, {"max_leases": 1})
    vault.new_token(**batch)
    auth_of(login(vault))

    vault.write("auth/token/revoke", {"token": vault.new_token().client_token})

    assert vault.data(QUOTA)["counter"] == 1
    assert rejection(vault.write("auth/token/create", batch)).endswith("lease count quota exceeded")


def test_a_full_quota_creates_no_account() -> None:
    outside = Outside()
    with client({"accounts": Accounts(outside)}) as vault:
        vault.write("sys/mounts/outside", {"type": "accounts"})
        vault.write("outside/roles/app", {"ttl": 3600})
        vault.write(QUOTA, {"path": "outside/creds/app", "max_leases": 1})
        vault.read("outside/creds/app")

        assert rejection(vault.read("outside/creds/app")).endswith("lease count quota exceeded")
        assert len(outside.accounts) == 1


def test_many_existing_leases_are_counted_in_the_background(vault: Client) -> None:
    for _ in range(2 * COUNTED_MAX + 1):
        login(vault)

    vault.write(QUOTA, {"max_leases": 1000})
    vault.run(until(lambda: leases_of(vault.fake.view()).quotas.cursor is None))

    assert vault.data(QUOTA)["counter"] == 2 * COUNTED_MAX + 1


@pytest.mark.parametrize("seed", range(5))
def test_the_count_is_exact_although_leases_change_while_they_are_counted(vault: Client, seed: int) -> None:
    random, leases, quota = Random(seed), leases_of(vault.fake.view()), LeaseQuota("q", "a/", "", 1000)
    waiting = [LeaseRecord(f"a/b/{number}", LeaseKind.SECRET, 0, random.randint(1, 30)) for number in range(300)]
    live = [waiting.pop() for _ in range(60)]
    for lease in live:
        leases.register(lease)

    leases.quotas.put(quota)
    while leases.count_step(3):
        random.shuffle(live)
        leases.remove(live.pop().id)
        live += [leases.renew(live.pop(), random.randint(1, 30), 0), waiting.pop()]
        leases.register(live[-1])

    assert leases.quotas.count(quota) == 60


def test_a_quota_moves_and_ends_with_its_mount(vault: Client) -> None:
    vault.write(QUOTA, {"path": "auth/robots", "max_leases": 1})

    vault.write("sys/remount", {"from": "auth/robots", "to": "auth/machines"})
    assert vault.data(QUOTA)["path"] == "auth/machines/"
    vault.delete("sys/auth/machines")
    assert rejection(vault.list("sys/quotas/lease-count")) == "NotFound"


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"max_leases": 0}, "'max_leases' is invalid"),
        ({"type": "rate-limit"}, "is not lease-count"),
        ({"path": "nothing/"}, "invalid mount path"),
        ({"path": "secret/" + "x" * 2000}, "1024 bytes"),
        ({"path": "secret/", "role": "web"}, "role-based quotas"),
        ({"path": "auth/robots/login", "role": "web"}, "both a role and a path"),
        ({}, 'exists under the name "q"'),
    ],
)
def test_an_invalid_quota_is_rejected(vault: Client, fields: dict[str, object], message: str) -> None:
    vault.write(QUOTA, {"max_leases": 1})

    assert message in rejection(vault.write(f"{QUOTA}2", {"max_leases": 1} | fields))


def test_the_rate_limit_of_a_role_counts_only_its_logins(vault: Client) -> None:
    vault.write("sys/quotas/rate-limit/web", {"path": "auth/robots", "role": "web", "rate": 1})

    admitted = [isinstance(login(vault, role), Response) for role in ("web", "web", " web", "job", "job")]

    assert admitted == [True, False, False, True, True]
    assert vault.data("auth/robots/role/web", remote_address="127.0.0.1")["token_ttl"] == 60
