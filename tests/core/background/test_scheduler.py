"""What goes on without a request: leases end on time, what hangs on them is cleared, and it all stops with leadership."""

import pytest

import conclave
from conclave.core.leases.store import leases_of
from conclave.core.request.wrapping import cubbyholes
from conclave.core.seal import rotation
from conclave.core.state.versions import history
from conclave.core.state.view import AREA_PENDING_DELETIONS, AREA_TOKENS
from conclave.core.tokens.cubbyholes import cubbyhole_of
from conclave.core.tokens.store import direct_name_of
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import NotFound, PermissionDenied
from conclave.storage.errors import Corrupt, Full, UnsupportedFormat
from tests.clients import auth_of
from tests.support.fakes import FakeVault, data_of, on_loop, request_for, started_vault, until


async def new_token(fake: FakeVault, *, token: str = "", **fields: object) -> str:
    made = await fake.write("auth/token/create", {"policies": ["root"]} | fields, token=token or fake.root)
    assert isinstance(made, Response)
    assert made.auth is not None
    return made.auth.client_token


def is_idle(fake: FakeVault) -> bool:
    """Whether nothing is due and nothing is left of what ended."""
    view = fake.view()
    ended = view.area(AREA_TOKENS).list("ending")
    return not ended and not view.area(AREA_PENDING_DELETIONS).list()


async def finish(fake: FakeVault) -> None:
    """Do all background work that can be done."""
    while await fake.clean_up():
        pass


@on_loop
async def test_a_lease_ends_without_anybody_asking() -> None:
    async with started_vault() as fake:
        token = await new_token(fake, ttl="30s")
        await fake.write("cubbyhole/mine", {"a": 1}, token=token)
        assert leases_of(fake.view()).next_expiry_ns() is not None

        fake.clock.advance(31)
        fake.vault.background._wake.set()
        await until(lambda: leases_of(fake.view()).next_expiry_ns() is None)
        await until(lambda: is_idle(fake))

        assert isinstance(await fake.read("auth/token/lookup-self", token=token), PermissionDenied)


@pytest.mark.parametrize(
    ("path", "is_own"), [("sys/wrapping/unwrap", True), ("sys/wrapping/unwrap", False), ("sys/wrapping/rewrap", False)]
)
@on_loop
async def test_taking_a_wrapped_response_leaves_no_background_work(path: str, *, is_own: bool) -> None:
    async with started_vault() as fake:
        wrapped = await fake.write("sys/wrapping/wrap", {"a": 1}, wrap_ttl_seconds=3600)
        assert isinstance(wrapped, Response)
        assert wrapped.wrap_info is not None
        token, overlay = wrapped.wrap_info.token, fake.store.overlay
        await finish(fake)
        before = overlay.applied_index

        taken = await (fake.write(path, token=token) if is_own else fake.write(path, {"token": token}))
        await finish(fake)

        assert isinstance(taken, Response)
        assert is_idle(fake)
        assert overlay.applied_index == before + 1
        assert not cubbyholes(fake.view()).exists(f"{cubbyhole_of(wrapped.wrap_info.accessor)}/")


@on_loop
async def test_an_expired_token_is_rejected_before_it_is_cleared() -> None:
    async with started_vault() as fake:
        token = await new_token(fake, ttl="30s")

        fake.clock.advance(31)

        assert isinstance(await fake.read("sys/mounts", token=token), PermissionDenied)


@on_loop
async def test_a_lease_that_ends_earlier_wakes_the_work() -> None:
    async with started_vault() as fake:
        await new_token(fake, ttl="1h")
        await until(lambda: not fake.vault.background._wake.is_set())
        before = fake.vault.background._sleeps_until_ns

        await new_token(fake, ttl="5s")

        await until(lambda: fake.vault.background._sleeps_until_ns < before)


@on_loop
async def test_children_of_an_ended_token_are_cleared_in_bounded_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave.core.leases.revocation.CLEARED_MAX", 3)
    async with started_vault() as fake:
        parent = await new_token(fake)
        for _ in range(10):
            await new_token(fake, token=parent, ttl="1h")

        await fake.write("auth/token/revoke", {"token": parent})
        await until(lambda: is_idle(fake))

        assert leases_of(fake.view()).next_expiry_ns() is None
        assert fake.view().area(AREA_TOKENS).list("child") == []


@on_loop
async def test_what_a_disabled_mount_held_is_emptied() -> None:
    async with started_vault() as fake:
        for number in range(20):
            await fake.write(f"secret/data/{number}", {"data": {}})
        described = data_of(await fake.read("sys/mounts"))["secret/"]
        assert fake.view().mount_storage(described["uuid"]).list()

        await fake.delete("sys/mounts/secret")
        await until(lambda: is_idle(fake))

        assert fake.view().mount_storage(described["uuid"]).list() == []
        assert isinstance(await fake.read("secret/data/1"), NotFound)


@on_loop
async def test_nothing_goes_on_on_a_standby() -> None:
    async with started_vault() as fake:
        token = await new_token(fake, ttl="30s")
        fake.replica.follow()
        fake.clock.advance(31)

        assert not await fake.clean_up()
        assert leases_of(fake.view()).next_expiry_ns() is not None
        assert token


@on_loop
async def test_a_new_leader_goes_on_where_the_old_one_stopped() -> None:
    async with started_vault() as fake:
        await new_token(fake, ttl="30s")
        fake.replica.follow()
        fake.clock.advance(31)

        fake.replica.lead()

        await until(lambda: leases_of(fake.view()).next_expiry_ns() is None)


@on_loop
async def test_a_step_that_cannot_be_committed_is_tried_again() -> None:
    async with started_vault() as fake:
        await new_token(fake, ttl="30s")
        fake.replica.is_overloaded = True
        fake.clock.advance(31)
        fake.vault.background._wake.set()
        await until(lambda: not fake.vault.background._wake.is_set())

        fake.replica.is_overloaded = False

        await until(lambda: leases_of(fake.view()).next_expiry_ns() is None)


@on_loop
async def test_a_lease_that_does_not_open_holds_up_nothing_else() -> None:
    async with started_vault() as fake:
        await new_token(fake, ttl="30s")
        fake.end_work("cleanup")
        view = fake.view()
        (key,) = view.transaction.keys(view.expiry.id)
        sealed = view.transaction.get(key)
        assert sealed is not None
        view.transaction.put(key, sealed[:-1])
        await fake.commit(view)
        fake.clock.advance(31)
        token = await new_token(fake)
        await new_token(fake, token=token)
        await fake.write("auth/token/revoke", {"token": token})
        assert not is_idle(fake)

        while not is_idle(fake):
            assert await fake.clean_up()

        with pytest.raises(Corrupt):
            await fake.clean_up()


@on_loop
async def test_what_is_too_large_for_one_entry_is_cleared_in_smaller_pieces() -> None:
    async with started_vault() as fake:
        await fake.write("sys/auth/up", {"type": "userpass"})
        accessor = data_of(await fake.read("sys/auth"))["up/"]["accessor"]
        for number in range(70):
            entity = data_of(
                await fake.write("identity/entity", {"name": str(number), "metadata": {"a": "x" * 20_000}})
            )
            alias = {"name": str(number), "mount_accessor": accessor, "canonical_id": entity["id"]}
            assert isinstance(await fake.write("identity/entity-alias", alias), Response)
        await fake.delete("sys/auth/up")

        await until(lambda: is_idle(fake))

        assert isinstance(await fake.list("identity/entity-alias/id"), NotFound)


@on_loop
async def test_a_disk_without_room_is_not_tried_record_by_record(monkeypatch: pytest.MonkeyPatch) -> None:
    async with started_vault() as fake:
        fake.end_work("cleanup")
        tokens = [await new_token(fake, ttl="30s") for _ in range(5)]
        fake.clock.advance(31)
        tries: list[object] = []

        def full(*_: object, **__: object) -> None:
            tries.append(tokens)
            raise Full("no room")

        monkeypatch.setattr(fake.store, "commit", full)

        with pytest.raises(Full):
            await finish(fake)

        assert len(tries) <= 2


@on_loop
async def test_an_ended_token_that_does_not_open_holds_up_no_other() -> None:
    async with started_vault() as fake:
        parents = [await new_token(fake) for _ in range(4)]
        for parent in parents:
            await new_token(fake, token=parent)
        fake.end_work("cleanup")
        view = fake.view()
        tokens, first = view.area(AREA_TOKENS), direct_name_of(parents[0])
        tokens.put(tokens.list(f"child/{first}")[0], b"no token")
        await fake.commit(view)
        for parent in parents:
            await fake.write("auth/token/revoke", {"token": parent})

        with pytest.raises(UnsupportedFormat):
            await finish(fake)

        assert fake.view().area(AREA_TOKENS).list("ending") == [first]


@on_loop
async def test_the_keyring_is_rotated_before_a_key_has_sealed_too_much() -> None:
    async with started_vault() as fake:
        assert fake.vault.keys is not None
        fake.vault.keys.barrier.encryption_count = rotation.OPERATIONS_MAX

        assert await fake.clean_up()

        assert fake.vault.keys.barrier.keyring.active == 2
        assert fake.vault.keys.barrier.encryption_count < 10


@on_loop
async def test_the_keyring_is_rotated_by_time_if_that_is_wanted() -> None:
    async with started_vault() as fake:
        assert fake.vault.keys is not None
        await fake.ask(Operation.UPDATE, "sys/rotate/config", {"interval": "24h"})
        assert not await fake.clean_up()

        fake.clock.advance(24 * 3600 + 1)

        assert await fake.clean_up()
        assert fake.vault.keys.barrier.keyring.active == 2


@on_loop
async def test_a_version_is_written_down_the_first_time_that_it_leads() -> None:
    async with started_vault() as fake:
        await until(lambda: bool(history(fake.view())))

        data = data_of(await fake.list("sys/version-history"))

        assert data["keys"] == [conclave.SERVED_VERSION]
        assert data["key_info"][conclave.SERVED_VERSION]["previous_version"] is None
        assert not await fake.clean_up()


@on_loop
async def test_the_count_of_sealed_records_survives_a_change_of_leader() -> None:
    async with started_vault() as fake:
        assert fake.vault.keys is not None
        fake.vault.keys.barrier.encryption_count = rotation.COUNT_STEP + 5
        assert await fake.clean_up()
        fake.replica.follow()
        fake.vault.keys.barrier.encryption_count = 0

        fake.replica.lead()

        assert fake.vault.keys.barrier.encryption_count >= rotation.COUNT_STEP


@on_loop
async def test_slowed_expiry_does_not_hold_back_a_revocation() -> None:
    async with started_vault() as fake:
        fake.end_work("cleanup")
        for _ in range(16):
            await new_token(fake, ttl="30s")
        parent = await new_token(fake)
        await new_token(fake, token=parent)
        await fake.write("auth/token/revoke", {"token": parent})
        fake.clock.advance(31)
        fake.vault.pacer.read_count = 10**18
        fake.vault.background._throttle.caught_up()

        while not is_idle(fake):
            assert await fake.clean_up()

        assert leases_of(fake.view()).next_expiry_ns() is not None


@on_loop
async def test_an_expired_lease_whose_revocation_is_in_flight_causes_no_busy_loop() -> None:
    async with started_vault() as fake:
        token = auth_of(await fake.write("auth/token/create", {"ttl": 5, "policies": ["default"]})).client_token
        fake.replica.holds = True
        revoked = fake.start(request_for(Operation.UPDATE, "auth/token/revoke", {"token": token}, token=fake.root))

        fake.clock.advance(6)
        pause_seconds = fake.vault.background._pause_seconds()
        fake.replica.holds = False
        fake.replica.commit()

        assert (await revoked, pause_seconds > 0) == (Response(), True)
