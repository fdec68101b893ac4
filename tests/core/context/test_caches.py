"""Caches: what is remembered is what is committed, and the feed alone makes it forgotten."""

import msgspec
import pytest

from conclave.core.context.caches import bounded_put
from conclave.core.state.view import AREA_POLICIES, AREA_TOKENS
from conclave.core.tokens.store import TokenRecord, direct_name_of, name_of
from conclave.sdk.engine import Response
from tests.clients import auth_of
from tests.support.fakes import FakeVault, on_loop, started_vault


def root_record(fake: FakeVault) -> TokenRecord:
    record = fake.view().area(AREA_TOKENS).get(name_of(fake.root), TokenRecord)
    assert record is not None
    return record


@on_loop
async def test_a_route_that_is_asked_for_again_is_worked_out_no_more_until_mounts_change() -> None:
    async with started_vault() as fake:
        await fake.read("secret/data/a")
        assert not fake.pipeline.caches.plans
        await fake.read("secret/data/a")
        remembered = dict(fake.pipeline.caches.plans)
        assert remembered

        await fake.read("secret/data/a")
        assert all(fake.pipeline.caches.plans[key] is plan for key, plan in remembered.items())
        await fake.mount("other/", "kv")

        assert not fake.pipeline.caches.plans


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
        caches, record = fake.pipeline.caches, await member(fake, "own")
        first = caches.acl(fake.view(), record)

        await fake.write("sys/policies/acl/other", {"policy": 'path "x" { capabilities = ["read"] }'})
        assert caches.acl(fake.view(), record) is first

        await fake.write("sys/policies/acl/own", {"policy": 'path "x" { capabilities = ["read"] }'})
        assert caches.acl(fake.view(), record).capabilities("x") == ["read"]


@on_loop
async def test_a_changed_person_is_looked_at_again_and_nobody_else() -> None:
    async with started_vault() as fake:
        caches, record = fake.pipeline.caches, await member(fake)
        first = caches.acl(fake.view(), record)

        await fake.write("identity/entity", {"name": "somebody else"})
        assert caches.acl(fake.view(), record) is first

        await fake.write(f"identity/entity/id/{record.entity_id}", {"name": "new"})
        assert caches.acl(fake.view(), record).capabilities("identity/entity/name/new") == ["read"]


@on_loop
async def test_compiled_policies_have_a_bound_in_rules(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave.core.context.caches.CACHED_RULES_MAX", 30)
    async with started_vault() as fake:
        caches = fake.pipeline.caches
        rules = "\n".join(f'path "x{number}" {{ capabilities = ["read"] }}' for number in range(20))
        for name in ("one", "two"):
            await fake.write(f"sys/policies/acl/{name}", {"policy": rules})
            caches.acl(fake.view(), msgspec.structs.replace(root_record(fake), policies=[name]))

        assert [acl_inputs.policies[0].name for acl_inputs in caches._compiled] == ["two"]


@on_loop
async def test_a_writer_with_a_change_of_its_own_looks_itself() -> None:
    async with started_vault() as fake:
        view = fake.view()
        assert fake.pipeline.caches.usable(view, AREA_POLICIES)

        view.area(AREA_POLICIES).put("x", b"y")

        assert not fake.pipeline.caches.usable(view, AREA_POLICIES)


@on_loop
async def test_a_writer_bypasses_an_area_with_changes_in_flight_and_a_reader_does_not() -> None:
    async with started_vault() as fake:
        assert fake.vault.keys is not None
        fake.replica.holds = True
        view = fake.view()
        view.area(AREA_POLICIES).put("x", b"y")
        fake.store.commit(view.transaction, lambda _: None)
        reading = fake.pipeline.view(fake.store.reading(), fake.vault.keys.barrier, 0)

        assert not fake.pipeline.caches.usable(fake.view(), AREA_POLICIES)
        assert fake.pipeline.caches.usable(fake.view(), AREA_TOKENS)
        assert fake.pipeline.caches.usable(reading, AREA_POLICIES)


@on_loop
async def test_a_full_cache_starts_over() -> None:
    async with started_vault() as fake:
        for number in range(10):
            await fake.read(f"secret/data/{number // 2}")
        count = len(fake.pipeline.caches.plans)
        assert count == 5

        bounded_put(fake.pipeline.caches.plans, "one more", 1, count)

        assert fake.pipeline.caches.plans == {"one more": 1}


@on_loop
async def test_a_sealed_node_remembers_nothing() -> None:
    async with started_vault() as fake:
        caches = fake.pipeline.caches
        for _ in range(2):
            await fake.read("secret/data/a")
        assert caches.plans
        assert caches._tokens
        assert caches._acls

        fake.vault.seal()

        assert not caches.plans
        assert not caches._tokens
        assert not caches._acls
        await fake.unseal()
        assert isinstance(await fake.read("sys/mounts"), Response)
