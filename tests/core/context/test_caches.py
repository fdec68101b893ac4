"""Caches: a result is kept for as long as the records behind it are the same."""

import itertools
import weakref

import pytest
from msgspec import structs

from conclave.core.context.permissions import acl_of
from conclave.core.policy.store import PolicyStore
from conclave.core.prepared.read_set import ReadSetCheck, WatchedOverlay
from conclave.core.state.view import AREA_TOKENS
from conclave.core.tokens.store import TokenRecord, direct_name_of
from conclave.sdk.engine import Operation, Response
from conclave.storage.state.transaction import Transaction
from conclave.testing.vault import request_for
from tests.clients import auth_of
from tests.support.fakes import FakeVault, on_loop, started_vault

READS_X = 'path "x" { capabilities = ["read"] }'
FEW_AND_MANY = pytest.mark.parametrize("others", [[], [f"p{number}" for number in range(20)]])


@on_loop
async def test_a_route_that_is_asked_for_again_is_worked_out_no_more_until_mounts_change() -> None:
    async with started_vault() as fake:
        request = request_for(Operation.READ, "secret/data/a")
        first, second, third = (fake.pipeline.planner.plan(request, reading(fake)) for _ in range(3))
        assert first == second
        assert second is third

        await fake.delete("sys/mounts/secret")

        assert fake.pipeline.planner.plan(request, reading(fake)).location.mount is None


def reading(fake):
    return fake.vault.view(fake.vault.keys, fake.store.reading())


async def member(fake: FakeVault, *policies: str) -> TokenRecord:
    """Return the token of a new user with these policies, who stands for an entity."""
    await fake.write("sys/auth/up", {"type": "userpass"})
    await fake.write("auth/up/users/ann", {"password": "secret", "token_policies": list(policies)})
    auth = auth_of(await fake.write("auth/up/login/ann", {"password": "secret"}))
    record = fake.view().area(AREA_TOKENS).get(direct_name_of(auth.client_token), TokenRecord)
    assert record is not None
    return record


@on_loop
async def test_a_changed_policy_is_compiled_again_for_those_alone_who_have_it() -> None:
    async with started_vault() as fake:
        record = await member(fake, "own")
        first = acl_of(fake.view(), record)

        await fake.write("sys/policies/acl/other", {"policy": 'path "x" { capabilities = ["read"] }'})
        assert acl_of(fake.view(), record) is first

        await fake.write("sys/policies/acl/own", {"policy": 'path "x" { capabilities = ["read"] }'})
        assert acl_of(fake.view(), record).capabilities("x") == ["read"]


@on_loop
async def test_a_changed_person_is_looked_at_again_and_nobody_else() -> None:
    async with started_vault() as fake:
        record = await member(fake)
        first = acl_of(fake.view(), record)

        await fake.write("identity/entity", {"name": "somebody else"})
        assert acl_of(fake.view(), record) is first

        await fake.write(f"identity/entity/id/{record.entity_id}", {"name": "new"})
        assert acl_of(fake.view(), record).capabilities("identity/entity/name/new") == ["read"]


@FEW_AND_MANY
@on_loop
async def test_only_writers_see_a_change_before_its_commit(others):
    async with started_vault() as fake:
        record = await member(fake, "own", *others)
        fake.replica.holds = True
        view = fake.view()

        def seen(*views):
            return [acl_of(each, record).capabilities("x")[0] for each in views]

        assert seen(reading(fake), view) == ["deny", "deny"]
        PolicyStore.of(view).write("own", READS_X, 0)
        assert seen(view, reading(fake), view, fake.view()) == ["read", "deny", "read", "deny"]
        fake.store.commit(view.transaction, lambda _: None)
        assert seen(fake.view(), reading(fake), fake.view()) == ["read", "deny", "read"]
        fake.overlay.drop_proposed()
        assert seen(fake.view()) == ["deny"]


@FEW_AND_MANY
@on_loop
async def test_a_prepared_write_depends_on_the_policies_behind_cached_permissions(others):
    async with started_vault() as fake:
        record = await member(fake, "own", *others)
        acl_of(reading(fake), record)
        watched, check = WatchedOverlay(fake.overlay), ReadSetCheck(fake.overlay)
        acl_of(fake.vault.view(fake.vault.keys, Transaction(watched, uncommitted=True)), record)
        assert check.holds(watched.read_set, fake.store.writing())

        await fake.write("sys/policies/acl/own", {"policy": READS_X})

        assert not check.holds(watched.read_set, fake.store.writing())


@on_loop
async def test_a_sealed_node_remembers_nothing() -> None:
    async with started_vault() as fake:
        for _ in range(2):
            await fake.read("secret/data/a")
        caches = [weakref.ref(each) for each in fake.vault.serving_keys().barrier.caches.values()]
        assert caches
        assert fake.pipeline.caches.plans

        fake.vault.seal()

        assert not fake.pipeline.caches.plans
        assert not any(each() for each in caches)
        await fake.unseal()
        assert isinstance(await fake.read("sys/mounts"), Response)


@on_loop
async def test_a_path_that_may_lead_into_a_namespace_is_not_cached_by_the_root():
    async with started_vault() as fake:
        for _ in range(3):
            await fake.read("team/kv/name")

        assert not fake.pipeline.caches.plans


@on_loop
async def test_a_new_path_is_planned_as_without_its_neighbours():
    paths = ["secret/data/a", "secret/data/b/", "secret/metadata/a", "secret", "secret/none", "a/b/x", "a/c/x", "a/x"]
    paths += ["sys/leases/renew/x", "sys/leases/renew", "auth/token/lookup", "auth/token/roles/a", "auth/token/roles/b"]
    async with started_vault() as fake:
        await fake.mount("a/b/", "kv")
        await fake.mount("a/c/", "kv")
        planner = fake.pipeline.planner

        for operation, pair in itertools.product(Operation, itertools.permutations(paths, 2)):
            fake.pipeline.caches.plans.clear()
            first, second = (request_for(operation, path) for path in pair)
            planner.plan(first, reading(fake))
            plans = [plan(second, reading(fake)) for plan in (planner._plan_like_another, planner._plan)]

            cached, uncached = (structs.replace(each, rejection=bool(each.rejection)) for each in plans)
            assert cached == uncached
